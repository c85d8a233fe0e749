# ruff: noqa: DJ008

from django.db import models

from dref_django import DRefCounterField, track


class Article(models.Model):
    title = models.CharField(max_length=20)
    views = DRefCounterField()


class Product(models.Model):
    sales = DRefCounterField(mirror=True)


articles_changed = track(Article, live=["title"])
