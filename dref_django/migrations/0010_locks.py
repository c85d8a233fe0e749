"""Adds the admin's entry of locks. No table or permission changes."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0009_settings_and_flags")]

    operations = [
        migrations.CreateModel(
            name="RefLock",
            fields=[],
            options={"verbose_name": "lock", "proxy": True, "default_permissions": ()},
            bases=("dref_django.ref",),
        ),
    ]
