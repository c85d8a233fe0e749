"""The article, whose counter is a column or a ref field."""

from typing import Any, Final

from django.conf import settings
from django.db import models

KIND: Final = settings.SITE_KIND  # type: ignore[misc]  # mypy reads another project's settings

if KIND.store == "column":
    views_field: Any = models.BigIntegerField(default=0)
else:
    from dref_django.fields import DRefCounterField

    views_field = DRefCounterField(mirror=KIND.mirror)


class Article(models.Model):
    title = models.CharField(max_length=200)
    views = views_field

    def __str__(self) -> str:
        return self.title
