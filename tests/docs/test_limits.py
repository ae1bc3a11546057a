"""The page of limits has the values in the code, and forgets none."""

from __future__ import annotations

import pytest

from tests.docs import limits
from tests.docs.pages import ROOT

pytestmark = pytest.mark.integration


@pytest.mark.extensions("coding", "a2a")
def test_page_of_limits_is_up_to_date() -> None:
    committed = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
    assert committed == limits.render_page(), "run `make reference`"


def test_every_limit_is_stated_or_declared_internal() -> None:
    assert list(limits.list_unstated_limits()) == [], (
        "give each a row in tests/docs/limits/page.md.in, or else add it to internal.txt there"
    )
