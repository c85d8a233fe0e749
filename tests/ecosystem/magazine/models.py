"""A Wagtail site whose pages, their children and its snippets have ref fields."""

from django.db import models
from modelcluster.fields import ParentalKey
from wagtail.models import DraftStateMixin, Orderable, Page, RevisionMixin
from wagtail.snippets.models import register_snippet

from dref_django.fields import DRefCounterField, DRefField, DRefFlagField


class Story(Page):
    views = DRefCounterField()
    reactions = DRefField(default=dict, type=dict[str, int])
    featured = DRefFlagField()
    seats = DRefCounterField()

    content_panels = [*Page.content_panels, "featured", "seats", "links"]
    preview_modes = []


class Link(Orderable):
    story = ParentalKey(Story, related_name="links")
    label = models.CharField(max_length=50)
    clicks = DRefCounterField()

    panels = ["label", "clicks"]


@register_snippet
class Advert(DraftStateMixin, RevisionMixin, models.Model):
    text = models.CharField(max_length=50)
    shown = DRefCounterField()
    slogan = DRefField(default="")

    panels = ["text", "slogan"]

    def __str__(self):
        return self.text
