"""The first articles are about tea."""

from typing import Any

from django.db import migrations

TITLES = (
    "How hot for green tea?",
    "First flush in Darjeeling",
    "Caring for an iron teapot",
    "Matcha without lumps",
    "A morning in Assam",
    "Cold brew overnight",
    "Does the water matter?",
    "Storing tea for a year",
)


def write(apps: Any, schema_editor: Any) -> None:
    articles = apps.get_model("example_project", "Article").objects.using(schema_editor.connection.alias)
    for pk, title in enumerate(TITLES, 1):
        articles.filter(pk=pk).update(title=title)


class Migration(migrations.Migration):
    dependencies = [("example_project", "0003_order")]
    operations = [migrations.RunPython(write, migrations.RunPython.noop)]
