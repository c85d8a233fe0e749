"""An order, and every way in which its rows can change."""

from django.db import models


class Named(models.Model):
    name = models.CharField(max_length=40, default="")

    class Meta:
        abstract = True

    def __str__(self):
        return self.name


class Customer(Named):
    pass


class Courier(Named):
    pass


class Label(Named):
    pass


def nobody():
    return None


class Order(Named):
    customer = models.ForeignKey(Customer, models.CASCADE, null=True, related_name="orders")
    courier = models.ForeignKey(Courier, models.SET_NULL, null=True, related_name="+")
    deputy = models.ForeignKey(Courier, models.SET(nobody), null=True, related_name="+")
    labels = models.ManyToManyField(Label, related_name="orders")


class OpenOrder(Order):
    class Meta:
        proxy = True


class GiftOrder(Order):
    greeting = models.CharField(max_length=40, default="")
