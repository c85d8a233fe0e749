"""The files of docs/guide/rows.md work in a new project, and so does a live column in a list of the admin."""

import re

import pytest
from django.core.management import call_command

from tests.support.examples import ROOT
from tests.support.processes import run_python

PROJECT = """
import os, sys
from django.core.management import call_command
os.chdir(%r)
sys.path.insert(0, os.getcwd())
os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
import django
django.setup()
from django.contrib.auth.models import User
from django.template.loader import render_to_string
from django.test import Client
from desk.models import Ticket

call_command("migrate", run_syncdb=True, skip_checks=False, verbosity=0)
Ticket.objects.create(status="in-progress", result={"message": "Printing"})
client = Client(SERVER_NAME="localhost")
client.force_login(User.objects.create_superuser("ann"))
print(render_to_string("rows.html", {"tickets": Ticket.objects.all()}))
print(client.get("/admin/desk/ticket/").text)
"""
SETTINGS = """
INSTALLED_APPS += ["dref_django", "desk"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DREF_BACKEND = "memory"
DREF_POLICY = "dref_django.live.policy.AsRendered"
"""
ADMIN = """# desk/admin.py
from django.contrib import admin
from django.template import Context, Template

from .models import Ticket


@admin.register(Ticket)
class TicketAdmin(admin.ModelAdmin):
    def get_list_display(self, request):
        cell = Template("{% load dref %}{% dref ticket.status %}")

        @admin.display(description="status", ordering="status")
        def live_status(ticket):
            return cell.render(Context({"ticket": ticket, "request": request}))

        return ["title", live_status]

    def get_sortable_by(self, request):
        return None  # every column that has an ordering, including live_status
"""
CHANGE_LIST = """{# desk/templates/admin/desk/ticket/change_list.html #}
{% extends "admin/change_list.html" %}
{% load dref %}
{% block extrahead %}{{ block.super }}{% dref_script %}{% endblock %}
"""


@pytest.mark.trial
def test_row_and_change_list(tmp_path):
    call_command("startproject", "mysite", str(tmp_path))
    with (tmp_path / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    examples = re.findall(r"```\w+\n(.*?)```", (ROOT / "docs/guide/rows.md").read_text(), re.DOTALL)
    for code in [*examples, ADMIN, CHANGE_LIST]:
        named = re.match(r"\{?# (\S+)", code)
        file = tmp_path / (named[1] if named else "desk/templates/rows.html")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(code)

    row, change_list = run_python(PROJECT % str(tmp_path)).split("<!DOCTYPE")
    for expected in ('class="badge bg-info"', "Unassigned", ">Printing<"):
        assert expected in row
    for expected in ('dref.column:desk.ticket.1.status" data-right=', "dref.js", "sortable column-live_status"):
        assert expected in change_list
