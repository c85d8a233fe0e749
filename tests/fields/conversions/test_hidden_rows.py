"""A migration loses no values of rows that row-level security hides from it."""

import secrets
import textwrap

import pytest

from tests.fields.conversions.conversion_steps import COLUMN, COPY, DROP, FINISH, REF, TOOLS
from tests.fields.site import ModelSite
from tests.releases.stores import new_database

pytestmark = pytest.mark.trial

HIDE = "ALTER TABLE shop_article ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
START = textwrap.dedent(TOOLS) + "execute = django.db.connection.cursor().execute\n"


class Owner:
    """Runs programs as the role that owns the tables. Forced row-level security applies to it."""

    def __init__(self, site):
        self.site = site
        self.role = f"owner_{secrets.token_hex(8)}"
        self.administer("CREATE ROLE {0}; GRANT ALL ON SCHEMA public TO {0}")

    def administer(self, statement):
        self.site.run(START + f"execute({statement.format(self.role)!r})")

    def run(self, program):
        database = self.site.settings["DATABASES"]["default"] | {"OPTIONS": {"assume_role": self.role}}
        self.site.run(START + program, DATABASES={"default": database})

    def create(self, models, rows="Article.objects.create(views=900)"):
        self.site.models(models)
        self.run(f'manage("makemigrations shop"), succeeds("migrate"), {rows}, execute({HIDE!r})')


@pytest.fixture
def owner(tmp_path, redis_server, postgres_server):
    site = ModelSite(tmp_path, redis_server.url)
    with new_database(postgres_server.url) as database:
        site.settings["DATABASES"] = {"default": database}
        owner = Owner(site)
        yield owner
        owner.administer("DROP OWNED BY {0} CASCADE; DROP ROLE {0}")


def test_conversion_stops_until_the_role_sees_all_rows(owner):
    owner.create(COLUMN)
    owner.site.models(REF)
    for operations in (DROP, f"{COPY}, {FINISH}, {DROP}"):
        owner.site.migration("shop.0002", "shop.0001_initial", operations, atomic=False)
        owner.run('refused("migrate", "BYPASSRLS")')
    owner.administer("ALTER ROLE {0} BYPASSRLS")
    owner.run('succeeds("migrate"); assert Article.objects.get().views.get() == 900')
    owner.administer("ALTER ROLE {0} NOBYPASSRLS")
    owner.run('refused("migrate shop 0001", "BYPASSRLS")')


def test_migration_may_lift_the_security_itself(owner):
    owner.create(COLUMN)
    owner.site.models(REF)
    convert = f"{COPY}, {FINISH}, {DROP}"
    owner.site.migration("shop.0002", "shop.0001_initial", f'RunSQL("SELECT 1"), {convert}', atomic=False)
    owner.run('refused("migrate", "BYPASSRLS")')
    lift = 'RunSQL("ALTER TABLE shop_article NO FORCE ROW LEVEL SECURITY")'
    owner.site.migration("shop.0002", "shop.0001_initial", f"{lift}, {convert}", atomic=False)
    owner.run('succeeds("migrate"); assert Article.objects.get().views.get() == 900')


def test_new_database_has_no_rows_to_hide(owner):
    owner.create(COLUMN, rows="None")
    owner.site.models(REF)
    owner.site.migration("shop.0002", "shop.0001_initial", f"{COPY}, {FINISH}, {DROP}", atomic=False)
    owner.run('succeeds("migrate")')


def test_hidden_rows_keep_their_values_in_a_rename(owner):
    owner.create(REF)
    owner.site.models(REF.replace("views", "hits"))
    owner.run('refused("migrate", "RenameRefField")')
    owner.site.migration("shop.0002", "shop.0001_initial", 'RenameRefField("Article", "views", "hits")')
    owner.run('succeeds("migrate"); assert Article.hits.at(1).get() == 900')
