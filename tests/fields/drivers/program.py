"""Runs a function of `scenarios.py` in a site of its own, and prints its result as JSON."""

import json
import sys
from contextlib import closing

import django
from django.conf import settings
from django.db import connection

from tests.support.proxy import TcpProxy


def use_pymysql():
    import pymysql

    pymysql.version_info = (2, 2, 1, "final", 0)  # as projects do, because Django 6 requires this of mysqlclient
    pymysql.install_as_MySQLdb()


def main(scenario, driver, database):
    if driver == "pymysql":
        use_pymysql()
    apps = ["django.contrib.auth", "django.contrib.contenttypes", "dref_django", "tests.fields.drivers"]
    if driver == "django-mysql":
        apps.append("django_mysql")
    settings.configure(
        SECRET_KEY="only-for-tests",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF="dref_django.urls",
        INSTALLED_APPS=apps,
        DATABASES={"default": json.loads(database)},
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        DJANGO_MYSQL_REWRITE_QUERIES=True,
        DREF_BACKEND="memory",
        DREF_POLICY="tests.fields.drivers.scenarios.QueryingPolicy",
    )
    django.setup()
    from tests.fields.drivers import models, scenarios

    with TcpProxy("127.0.0.1", connection.settings_dict["PORT"]) as proxy, closing(connection):
        connection.settings_dict["PORT"] = proxy.port
        with connection.schema_editor() as editor:
            editor.create_model(models.Product)
            editor.create_model(models.Note)
        json.dump(getattr(scenarios, scenario)(proxy), sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
