"""Fills a site's servers with articles and flags."""

from io import StringIO

from benchmarks.whole_site import articles

from . import configure


def fill() -> None:
    from django.core.management import call_command
    from django.db import connection

    kind = configure()
    from .models import Article
    from .views import FLAGS

    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Article)
    Article._default_manager.bulk_create(Article(pk=pk, title="News", views=1) for pk in articles.KEYS)
    if kind.store == "column":
        from waffle.models import Switch

        Switch.objects.bulk_create(Switch(name=name, active=True) for name in FLAGS)
    else:
        from dref_django import Flag

        for name in FLAGS:
            Flag(name).set(True)
    if kind.mirror:
        call_command("dref", "mirror", "--once", stdout=StringIO())


if __name__ == "__main__":
    fill()
