"""Rows of one tenant."""

from django.db import models

from dref_django.fields import DRefCounterField


class Article(models.Model):
    title = models.CharField(max_length=100)
    score = DRefCounterField(mirror=True)

    def __str__(self) -> str:
        return self.title
