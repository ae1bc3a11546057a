"""Tests of the act that this extension adds to `peer demo`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli


@pytest.mark.costly
def test_demo_without_git_creates_nothing(tmp_path: Path) -> None:
    PeerCli(tmp_path)("demo", str(tmp_path / "demo"), env={"PATH": str(tmp_path)}, code=1)
    assert not (tmp_path / "demo").exists()
