from django.db import models

from dref_django import DRefCounterField


class Product(models.Model):
    likes = DRefCounterField(mirror=True)

    def __str__(self):
        return f"product {self.pk}"
