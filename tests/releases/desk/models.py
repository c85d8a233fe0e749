from django.db import models

from dref_django import track
from dref_django.fields import DRefCounterField, DRefField


class Note(models.Model):
    owner = models.CharField(max_length=20)

    def __str__(self):
        return self.owner


class Vote(models.Model):
    voter = models.CharField(max_length=20, unique=True)

    def __str__(self):
        return self.voter


class Item(models.Model):
    stock = DRefCounterField(mirror=True)
    remark = DRefField(default="", blank=True)

    def __str__(self):
        return f"item {self.pk}"


track(Note, live=["owner"])
