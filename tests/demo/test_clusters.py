"""The demo of three clusters tells what really happened."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.cli import main

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("nats", [False, True])
def test_three_clusters_help_each_other_and_a_lie_stays_at_home(
    tmp_path: Path, nats: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["demo", str(tmp_path / "demo"), "--clusters", "3", *["--nats"] * nats]) == 0
    told = capsys.readouterr().out
    lines = told.splitlines()
    assert ("nats-server -c" in told) == nats
    answered = told.index("finds its answer")
    lie = told.index("A lie")
    bridge = told.index("dies")
    assert "    ada@lab: The seal of pump 7" in told[answered:lie]
    assert "none of 4 know it" in told[lie:bridge]
    assert "all of 3 know it, over reserve@port" in told[bridge:]
    assert max(map(len, lines[: lines.index("Where to look next")])) <= 80
