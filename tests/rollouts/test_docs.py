"""What the documentation says about rollouts runs."""

import re

import psycopg

from dref_django import Flag
from dref_django.testing import isolate
from tests.support.examples import ROOT, run_examples
from tests.support.servers import HasUrl


def test_every_example_runs() -> None:
    with isolate():
        assert run_examples("docs/guide/rollouts.md")
    with isolate():
        assert run_examples("docs/reference/rollouts.md")


def test_sql_chooses_the_same_users(postgres_server: HasUrl) -> None:
    query = re.findall(
        r"```sql\n(SELECT id FROM auth_user.*?)```", (ROOT / "docs/internals/format.md").read_text(), re.DOTALL
    )[0]
    with psycopg.connect(postgres_server.url) as connection:
        connection.execute("CREATE TEMPORARY TABLE auth_user AS SELECT generate_series(1, 2000) AS id")
        chosen = {row[0] for row in connection.execute(query).fetchall()}
    with isolate():
        checkout = Flag("new-checkout")
        checkout.roll_out(percent=10)
        assert chosen == {pk for pk in range(1, 2001) if checkout.on(pk)}
