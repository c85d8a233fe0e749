"""The shop's models. The values of their ref fields are stored in the backend, not in the database."""

from typing import ClassVar

from django.db import models
from django.utils import timezone

from dref_django.fields import DRefCounterField, DRefFlagField, DRefManager


class Article(models.Model):
    title = models.CharField(max_length=200)
    views = DRefCounterField(name="demo.article.{pk}.views")
    score = DRefCounterField(name="demo.article.{pk}.score", mirror=True)
    featured = DRefFlagField(name="demo.article.{pk}.featured")

    objects = DRefManager()

    def __str__(self) -> str:
        return self.title


class Item(models.TextChoices):
    ASSAM = "Assam, 250 g", "Assam"
    DARJEELING = "Darjeeling, 250 g", "Darjeeling"
    SENCHA = "Sencha, 100 g", "Sencha"
    MATCHA = "Matcha, 40 g", "Matcha"
    TEAPOT = "Iron teapot", "Iron teapot"
    TASTING_BOX = "Tasting box", "Tasting box"


class Product(models.Model):
    """Stock must agree with the orders, so it is a column. Likes come fast and agree with nothing: a ref field."""

    item = models.CharField(max_length=60, choices=Item, unique=True)
    stock = models.PositiveIntegerField()
    likes = DRefCounterField(name="demo.product.{pk}.likes")

    objects: ClassVar[models.Manager[Product]] = models.Manager()

    def __str__(self) -> str:
        return Item(self.item).label


class Delivery(models.Model):
    arrived = models.DateTimeField(default=timezone.now)
    item = models.CharField(max_length=60)
    pieces = models.PositiveIntegerField()

    objects: ClassVar[models.Manager[Delivery]] = models.Manager()

    def __str__(self) -> str:
        return f"{self.pieces} pieces of {Item(self.item).label}"


class Order(models.Model):
    class Status(models.TextChoices):
        PAID = "paid"
        SHIPPED = "shipped"

    placed = models.DateTimeField(default=timezone.now, db_index=True)
    customer = models.CharField(max_length=60)
    product = models.ForeignKey(Product, models.PROTECT, null=True, editable=False, related_name="orders")
    item = models.CharField(max_length=60)
    total = models.DecimalField(max_digits=8, decimal_places=2)
    status = models.CharField(max_length=10, choices=Status, default=Status.PAID)
    key = models.UUIDField(null=True, unique=True, editable=False)
    """The idempotency key of the form that has placed it."""

    objects: ClassVar[models.Manager[Order]] = models.Manager()

    def __str__(self) -> str:
        return f"Order {self.pk}"
