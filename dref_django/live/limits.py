from dref_django.core.deprecation import compat

compat("modules").forward(__name__)
