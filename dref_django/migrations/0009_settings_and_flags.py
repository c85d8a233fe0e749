"""Adds the admin's entries of settings and flags, with their permissions. No table changes."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("dref_django", "0008_logs_and_limits")]

    operations = [
        migrations.CreateModel(
            name="RefSettings",
            fields=[],
            options={
                "verbose_name": "setting",
                "verbose_name_plural": "settings",
                "permissions": (("view_setting", "Can view settings"), ("change_setting", "Can change settings")),
                "proxy": True,
                "default_permissions": (),
            },
            bases=("dref_django.ref",),
        ),
        migrations.CreateModel(
            name="RefFlag",
            fields=[],
            options={
                "verbose_name": "flag",
                "verbose_name_plural": "flags",
                "permissions": (("view_flag", "Can view flags"), ("change_flag", "Can change flags")),
                "proxy": True,
                "default_permissions": (),
            },
            bases=("dref_django.ref",),
        ),
    ]
