"""The command that the refusal of an agent suggests to its user."""

from __future__ import annotations

from pathlib import Path

from tests.support import peer_cli


def test_refusal_of_an_agent_keeps_the_option_for_a_pull_request(tmp_path: Path) -> None:
    peer = peer_cli.make_network(tmp_path)
    assert "--pr" in peer("task", "merge", "--pr", env={"PEER_AGENT": "core"}, code=6).stderr
