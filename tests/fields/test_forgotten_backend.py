"""A command that lacks the setting DREF_BACKEND does not pass off defaults as the site's values."""

import pytest

from tests.fields.site import ModelSite


@pytest.mark.trial
def test_dump_and_flusher_stop(tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    site.models("class Order(models.Model):\n    stock = DRefCounterField(mirror=True)")
    site.run("""
        manage("makemigrations shop"), manage("migrate"), Order.objects.create().stock.set(40)
        manage("dref mirror --once")
    """)
    program = """
        for command in ("dumpdata shop", "dref mirror", "dref mirror --once --missing reset"):
            assert "FAILED" in (said := manage(command)) and "DREF_BACKEND is not set" in said, said
        assert Order.objects.get().stock_mirror == 40
    """
    site.run(program, DREF_BACKENDS=None)
    site.run('assert "FAILED" not in manage("dumpdata shop")', DREF_BACKENDS={"default": "memory"})
