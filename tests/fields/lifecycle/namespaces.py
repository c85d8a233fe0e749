"""A `DREF_FIELD_NAMESPACE` that two databases share."""


def shared(model, alias):
    return "" if alias in ("default", "pg") else alias
