"""The settings of a `ModelSite` with django-tenants. Each tenant has the tables of the app `shop`."""

SHARED_APPS = ["django_tenants", "dref_django", "tests.ecosystem.customers"]
SETTINGS = {
    "SHARED_APPS": SHARED_APPS,
    "TENANT_APPS": ["shop"],
    "INSTALLED_APPS": [*SHARED_APPS, "django.contrib.contenttypes", "shop"],
    "DATABASE_ROUTERS": ["django_tenants.routers.TenantSyncRouter"],
    "TENANT_MODEL": "customers.Client",
    "TENANT_DOMAIN_MODEL": "customers.Domain",
    "DREF_FIELD_NAMESPACE": "tests.ecosystem.tenants.namespace",
    "DREF_SHARED_NAMES": [],
}
