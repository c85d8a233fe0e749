"""MySQL databases that are named only in option files are told apart."""

import pytest

from tests.fields.site import ModelSite

pytestmark = [pytest.mark.trial, pytest.mark.only_mysql]


@pytest.fixture
def site(tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    site.models("class Product(models.Model):\n    stock = DRefCounterField()")
    site.run('manage("makemigrations shop")')
    return site


def through_file(site, name):
    """Returns DATABASES for the site's database `name`. Each database has its option file at the same path."""
    given = site.database(name)
    lines = "[client]\n  database = {NAME}\n# a note\n  user={USER}\nhost = '{HOST}'\nport = {PORT}\n".format(**given)
    (site.folder / "my.cnf").write_text(lines)
    return {"default": {"ENGINE": given["ENGINE"], "OPTIONS": {"read_default_file": str(site.folder / "my.cnf")}}}


def test_new_row_of_a_second_database_leaves_the_live_values(site):
    site.run('manage("migrate"), Product.objects.create(stock=500)', DATABASES=through_file(site, "live"))
    site.run('manage("migrate"), Product.objects.create()', DATABASES=through_file(site, "scratch"))
    program = """
        assert Product.objects.get().stock.get() == 500
        assert "dref.W122" not in (said := manage("dref doctor")) and "dref.E128" not in said, said
    """
    site.run(program, DATABASES=through_file(site, "live"))


def test_name_in_an_included_file_must_be_in_the_settings_too(site):
    databases = through_file(site, "live")
    (site.folder / "my.cnf").rename(site.folder / "other.cnf")
    (site.folder / "my.cnf").write_text(f"!include {site.folder / 'other.cnf'}\n")
    program = """
        manage("migrate"), Product.objects.create(stock=500)
        assert "FAILED" in (said := manage("check")) and "dref.E128" in said, said
    """
    site.run(program, DATABASES=databases)
    databases["default"]["NAME"] = site.database("live")["NAME"]
    program = """
        assert "FAILED" not in manage("check") + manage("dref adopt")
        assert "dref.W122" not in manage("dref doctor")
    """
    site.run(program, DATABASES=databases)
