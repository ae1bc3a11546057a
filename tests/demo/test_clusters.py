"""Test of the three-cluster gossip demo."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.cli import main

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("nats", [False, True])
def test_cluster_demo_forwards_answer_blocks_disputed_insight_and_fails_over(
    tmp_path: Path, nats: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["demo", str(tmp_path / "demo"), "--clusters", "3", *["--nats"] * nats]) == 0
    output = capsys.readouterr().out
    lines = output.splitlines()
    assert ("nats-server -c" in output) == nats
    answered = output.index("A question is answered")
    disputed = output.index("A disputed insight")
    bridge = output.index("A bridge fails")
    assert "    ada@lab: The seal of pump 7" in output[answered:disputed]
    assert "none of 4 received it" in output[disputed:bridge]
    assert "all 3 received it, via reserve@port" in output[bridge:]
    assert max(map(len, lines[: lines.index("Commands to try next")])) <= 80
