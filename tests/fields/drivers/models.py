"""The models of the site in `program.py`."""

from django.db import models

from dref_django import track
from dref_django.fields import DRefCounterField


class Product(models.Model):
    state = models.CharField(max_length=20, default="for sale")
    stock = DRefCounterField()

    def __str__(self):
        return self.state


class Note(models.Model):
    """A model without ref fields, whose rows Django deletes with the queryset's own statement."""

    text = models.CharField(max_length=20)

    def __str__(self):
        return self.text


# Before django-mysql adds its execute wrapper, so that ours sees the rewritten statements.
changes = track(Note)
