"""What projects and packages do with a field.

Each use takes a saved row and its value, and returns what a user sees. The row is shared, so a use changes only a twin.
"""

import json
import re
from copy import copy
from functools import partial
from io import StringIO

from django import forms
from django.contrib import admin
from django.contrib.admin.templatetags.admin_list import results
from django.contrib.auth.models import User
from django.core import serializers as dumps
from django.core.management import call_command
from django.template import Context, Template
from django.test import RequestFactory
from django.utils.html import strip_tags
from import_export.resources import modelresource_factory
from ninja.orm import create_schema, register_field
from rest_framework import serializers
from rest_framework.renderers import JSONRenderer
from tablib import Dataset

from dref_django.fields.admin import DRefAdminMixin


def stored(row):
    return row._meta.get_field("value").value_from_object(type(row).objects.get(pk=row.pk))


def twin(row):
    """Another row with the same value."""
    return type(row).objects.create(value=stored(row))


# --- Python and templates ---------------------------------------------------------------------------------------------

PYTHON = {
    "str()": lambda row, value: str(row.value),
    "f-string": lambda row, value: f"{row.value}",
    "bool()": lambda row, value: bool(row.value),
    "== its value": lambda row, value: row.value == value,
    "== another row's": lambda row, value: row.value == twin(row).value,
    '== ""': lambda row, value: row.value == "",
    "== None": lambda row, value: row.value == None,  # noqa: E711
    "is None": lambda row, value: row.value is None,
    "isinstance()": lambda row, value: isinstance(row.value, type(value)),
    "key of a dict": lambda row, value: {value: "found"}.get(row.value),
    "json.dumps()": lambda row, value: json.dumps(row.value),
    "json.dumps(default=str)": lambda row, value: json.dumps(row.value, default=str),
    "get_FOO_display()": lambda row, value: str(row.get_value_display()),
    "model_to_dict()": lambda row, value: forms.model_to_dict(row, ["value"]),
    "full_clean()": lambda row, value: row.full_clean(),
    "copy()": lambda row, value: str(copy(row).value) == str(row.value),
}

FILTERS = """
    add:1 capfirst center:5 cut:"a" date:"Y" default:"x" default_if_none:"x" divisibleby:7 escape escapejs
    filesizeformat first floatformat:1 join:"," json_script last length linebreaksbr lower make_list pluralize pprint
    safe slice:":1" slugify stringformat:"s" title truncatechars:2 unordered_list urlencode wordcount yesno
"""
TEMPLATES = [
    "{{ row.value }}",
    *(f"{{{{ row.value|{name} }}}}" for name in FILTERS.split()),
    *(
        f"{{% if {condition} %}}yes{{% endif %}}"
        for condition in ("row.value", "row.value == value", "row.value is None", "row.value > 0", "'a' in row.value")
    ),
    "{% for item in row.value %}{{ item }}{% empty %}none{% endfor %}",
    "{% firstof row.value 'x' %}",
    "{% with other=row.value %}{{ other|yesno }}{% endwith %}",
    "{% widthratio row.value 10 100 %}",
    "{% regroup rows by value as groups %}{{ groups|length }} {{ groups.0.grouper }}",
]


def render(source, row, value):
    return Template(source).render(Context({"row": row, "rows": [row, copy(row)], "value": value}))


# --- forms and the admin ----------------------------------------------------------------------------------------------


def form_class(row):
    return forms.modelform_factory(type(row), fields=["value"])


def input_of(row):
    """What a browser sends for the form, if the user changes nothing."""
    field = form_class(row)(instance=row)["value"]
    text = "" if field.value() is None else str(field.value())
    if field.widget_type == "checkbox" and not field.value():
        return {"initial-value": text}
    return {"value": text, "initial-value": text}


def last_choice(row):
    return str(row._meta.get_field("value").choices[-1][0])


def submit(row, data):
    form = form_class(row)(data, instance=row)
    return stored(form.save()) if form.is_valid() else rejected(form.errors)


def cleaned(row, data):
    form = form_class(row)(data, instance=row)
    return form.cleaned_data["value"] if form.is_valid() else rejected(form.errors)


class Rejected(Exception):
    """The user was shown a validation error."""


def rejected(errors):
    raise Rejected(errors)


FORMS = {
    "form: initial": lambda row, value: form_class(row)(instance=row)["value"].initial,
    "form: sent unchanged": lambda row, value: submit(twin(row), input_of(row)),
    "form: has_changed()": lambda row, value: form_class(row)(input_of(row), instance=row).has_changed(),
    "form: new row": lambda row, value: submit(type(row)(), input_of(row)),
    "form: another choice": lambda row, value: submit(twin(row), input_of(row) | {"value": last_choice(row)}),
    "form: emptied": lambda row, value: cleaned(row, input_of(row) | {"value": ""}),
    "form: in a test": lambda row, value: submit(twin(row), {"value": input_of(row).get("value", "")}),
    "form: left out": lambda row, value: submit(twin(row), {}),
    "plain form: initial": lambda row, value: forms.CharField().widget.format_value(row.value),
    "plain form: has_changed()": lambda row, value: forms.CharField().has_changed(row.value, str(value or "")),
}


class WithMixin(DRefAdminMixin, admin.ModelAdmin):
    pass


class WithOwnFields(WithMixin):
    def get_readonly_fields(self, request, obj=None):
        return ["value"]


def admin_of(base, row):
    options = {"list_display": ["value"], "list_display_links": None, "actions": None, "readonly_fields": ["value"]}
    request = RequestFactory().get("/", {"id": row.pk})
    request.user = User(is_superuser=True)
    return type("Admin", (base,), options)(type(row), admin.AdminSite()), request


def as_seen(html):
    return strip_tags(re.sub(r'<img [^>]*alt="(\w+)"[^>]*>', r"icon \1", html))


def admin_list(base, row, value):
    model_admin, request = admin_of(base, row)
    [[cell]] = results(model_admin.changelist_view(request).context_data["cl"])
    return as_seen(cell)


def admin_read_only(base, row, value):
    model_admin, request = admin_of(base, row)
    [[[field]]] = model_admin.change_view(request, str(row.pk)).context_data["adminform"]
    return as_seen(field.contents())


ADMIN = {
    "admin: list": partial(admin_list, admin.ModelAdmin),
    "admin: read-only": partial(admin_read_only, admin.ModelAdmin),
    "admin with the mixin: list": partial(admin_list, WithMixin),
    "admin with the mixin: read-only": partial(admin_read_only, WithMixin),
    "admin with the mixin: get_readonly_fields()": partial(admin_read_only, WithOwnFields),
}


# --- dumps and other packages -----------------------------------------------------------------------------------------


def dump_and_load(format_, row, value):
    row = twin(row)
    text = StringIO()
    call_command("dumpdata", row._meta.label, pks=str(row.pk), format=format_, stdout=text)
    type(row).objects.filter(pk=row.pk).delete()
    [loaded] = dumps.deserialize(format_, text.getvalue())
    loaded.save()
    return stored(row)


def serializer_of(row, declared=None, **options):
    meta = type("Meta", (), {"model": type(row), "fields": ["value"]})
    members = {"Meta": meta} if declared is None else {"Meta": meta, "value": declared()}
    return type("Serializer", (serializers.ModelSerializer,), members)(row, **options)


def rest_get(declared, row, value):
    return json.loads(JSONRenderer().render(serializer_of(row, declared).data))


def rest_write(row, value):
    serializer = serializer_of(row, data={"value": json.loads(json.dumps(value, default=str))})
    return stored(serializer.save()) if serializer.is_valid() else rejected(serializer.errors)


def ninja_get(row, value):
    register_field("DRefField", dict)  # as in the guide
    return create_schema(type(row), fields=["value"]).from_orm(row).model_dump()


def export(row, value):
    return modelresource_factory(type(row))().export([row])


def export_and_import(row, value):
    row = twin(row)
    dataset = Dataset().load(export(row, value).csv, "csv")
    type(row).objects.filter(pk=row.pk).delete()
    modelresource_factory(type(row))().import_data(dataset, raise_errors=True)
    return stored(row)


CHOICES = [("", "Not set"), ("a", "Alpha"), (0, "Low")]
PACKAGES = {
    **{f"dumpdata: {name}": partial(dump_and_load, name) for name in ("json", "jsonl", "xml", "yaml")},
    "serialize()": lambda row, value: json.loads(dumps.serialize("json", [row]))[0]["fields"],
    "REST framework: GET": partial(rest_get, None),
    "REST framework: PUT unchanged": lambda row, value: rest_write(twin(row), value),
    "REST framework: POST": lambda row, value: rest_write(type(row)(), value),
    "REST framework: own ChoiceField": partial(rest_get, partial(serializers.ChoiceField, CHOICES)),
    **{
        f"REST framework: own {name}": partial(rest_get, getattr(serializers, name))
        for name in ("BooleanField", "CharField", "IntegerField", "JSONField", "ReadOnlyField")
    },
    "django-ninja: ModelSchema": ninja_get,
    "django-import-export: export": lambda row, value: export(row, value)["value"],
    "django-import-export: import": export_and_import,
}

USES = PYTHON | {source: partial(render, source) for source in TEMPLATES} | FORMS | ADMIN | PACKAGES
