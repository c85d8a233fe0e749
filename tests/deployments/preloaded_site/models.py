from django.db import models

from dref_django.fields import DRefCounterField


class Product(models.Model):  # noqa: DJ008 -- never shown
    likes = DRefCounterField(mirror=True)
