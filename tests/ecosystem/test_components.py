"""Live tags in django-components. It patches Django's templates, so it gets its own process."""

import json

from tests.support.processes import run_python


def test_cache_tag_in_a_component_stores_no_address_or_token():
    output = run_python("import tests.ecosystem.components_site", silent=False)
    first, second = json.loads(output.splitlines()[-1])
    assert first.count("/invitation/s3cret/") == first.count("data-right") == 1  # the tag outside the cache
    assert "s3cret" not in second
    assert second.count("data-right") == 1
    assert "rendering 0" in second
