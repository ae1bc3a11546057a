"""Tests that `peer demo` and `peer simulate` leave the user's own home alone."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.engines.environment import load_connection, record_user_environment
from tests.support.agent_machines import create_laptop


@pytest.mark.parametrize("arguments", [("demo", "."), ("simulate", "empty.toml")])
def test_shells_proxy_does_not_reach_the_background_work_of_the_home(
    arguments: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    with laptop.open("kay") as peer:
        record_user_environment(peer)
    (laptop.base / "empty.toml").touch()
    shell = {"TERM": "xterm", "ALL_PROXY": "http://127.0.0.1:9"}

    laptop(*arguments, env=shell, code=2)  # The invalid input spares the test a whole run.
    assert load_connection(str(laptop.home)).get("ALL_PROXY") != shell["ALL_PROXY"]

    laptop("inbox", env=shell)
    assert load_connection(str(laptop.home))["ALL_PROXY"] == shell["ALL_PROXY"]
