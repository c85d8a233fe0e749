"""Models without tables: they only carry the permissions that the live pages and the admin ask for."""

from typing import TYPE_CHECKING

from django.db import models
from django.utils.translation import pgettext_lazy

if TYPE_CHECKING:
    _Manager = models.Manager["Ref"]
else:
    _Manager = models.Manager


class NoRows(_Manager):
    """A manager that is always empty, so that commands that read all models (`dumpdata`) query no missing table."""

    def get_queryset(self) -> models.QuerySet[Ref]:
        return super().get_queryset().none()


class Ref(models.Model):
    """A model without a table, which only carries the permissions for refs and locks."""

    objects = NoRows()

    class Meta:
        managed = False
        base_manager_name = "objects"
        default_permissions = ()
        permissions = (
            ("view_ref", "Can watch refs and locks"),
            ("change_ref", "Can change refs"),
            ("delete_ref", "Can delete refs"),
            ("break_lock", "Can break locks"),
        )
        verbose_name = "distributed ref"

    def __str__(self) -> str:
        return "distributed refs"


class RefSettings(Ref):
    """A proxy model that provides the entry "Settings" on the admin's index, and its permissions."""

    class Meta:
        proxy = True
        default_permissions = ()
        permissions = (("view_setting", "Can view settings"), ("change_setting", "Can change settings"))
        verbose_name = pgettext_lazy("dref", "setting")
        verbose_name_plural = pgettext_lazy("dref", "settings")


class RefFlag(Ref):
    """A proxy model that provides the entry "Flags" on the admin's index, and its permissions."""

    class Meta:
        proxy = True
        default_permissions = ()
        permissions = (("view_flag", "Can view flags"), ("change_flag", "Can change flags"))
        verbose_name = pgettext_lazy("dref", "flag")
        verbose_name_plural = pgettext_lazy("dref", "flags")


class RefLock(Ref):
    """A proxy model that provides the entry "Locks" on the admin's index. It uses the permissions of `Ref`."""

    class Meta:
        proxy = True
        default_permissions = ()
        verbose_name = "lock"
