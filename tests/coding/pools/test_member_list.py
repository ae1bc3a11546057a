"""Pools in the list of members."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.web_client import (
    make_dashboard_network,
)


@pytest.mark.integration
def test_pool_appears_in_the_list_of_members(tmp_path: Path) -> None:
    cli = make_dashboard_network(tmp_path)
    cli("member", "invite", "burst", "--workers", "2")
    cli("tick", "--as", "kay")
    assert cli("member", "list", "--as", "kay", "--json").json[-1]["pool"]["size"] == 2
