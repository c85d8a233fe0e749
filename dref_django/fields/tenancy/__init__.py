"""Ref fields under django-tenants. Begin with `tenants.py`."""
