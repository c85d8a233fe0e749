"""The data that a browser submits for a form."""

from django.http import HttpResponse

from tests.admin.forms import Form


def untouched(form):
    """Returns the data of a form or formset in which the user has changed nothing."""
    return Form(HttpResponse(f"<form novalidate>{form}</form>")).data
