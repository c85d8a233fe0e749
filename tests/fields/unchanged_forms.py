"""Builds the data that a browser sends back from an unchanged form."""

from django import forms


def shown(form: forms.BaseForm) -> dict[str, str]:
    """What a browser sends back from the form unchanged."""
    data: dict[str, str] = {}
    for bound in form:
        for name, value in ((bound.html_name, bound.value()), (bound.html_initial_name, bound.value())):
            if bound.field.__class__.__name__ == "FlagFormField" and name == bound.html_name:
                data |= {name: "on"} if value else {}
            else:
                data[name] = "" if value is None else str(value)
    return data
