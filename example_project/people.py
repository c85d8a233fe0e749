"""Sets up the database of a demo: its tables, and staff whose password everybody knows.

Only `example_project.demo` and compose.yaml create these users. Both serve on 127.0.0.1 alone.
"""

import os
import sys
from typing import Final

SUPERUSER: Final = "admin"
RIGHTS: Final = {"viewer": "view_ref", "changer": "change_ref", "breaker": "break_lock"}
"""Staff who may do just that."""
OWNER: Final = "owner"
"""May change settings and flags, and nothing else."""
PASSWORD: Final = "demo"


def create() -> None:
    """Creates the users that are missing. An existing user keeps its password and permissions."""
    from django.contrib.auth.hashers import make_password
    from django.contrib.auth.models import Permission, User

    staff = {"password": make_password(PASSWORD), "is_staff": True}
    User.objects.get_or_create(username=SUPERUSER, defaults={**staff, "is_superuser": True})
    permissions = Permission.objects.filter(content_type__app_label="dref_django")
    codenames = {name: [right] for name, right in RIGHTS.items()} | {OWNER: ["change_setting", "change_flag"]}
    for name, granted in codenames.items():
        user, is_new = User.objects.get_or_create(username=name, defaults=staff)
        if is_new:
            user.user_permissions.set([permissions.get(codename=codename) for codename in granted])


def main() -> None:
    import django
    from django.core.management import call_command

    django.setup()
    call_command("migrate", verbosity=0)
    create()


if __name__ == "__main__":
    if "DREF_DEMO_SECRET" not in os.environ:
        sys.exit("These users are for the demo: python -m example_project.demo")
    main()
