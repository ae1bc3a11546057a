"""The goals that `peer task announce` names."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.integration
def test_work_announcement_is_flagged_if_goals_exist_and_it_names_none_or_an_unknown_one(
    peer: PeerCli,
) -> None:
    """GOAL-1: the flag is shown to the author, in the feed and in other peers' items."""
    free = peer("task", "announce", "--as", "core", "anything", "--json").json
    assert free["goal_warning"] is None
    peer("charter", "goal", "add", "clean", "Clean up.")
    peer.tick_all()
    serving = peer("task", "announce", "--as", "core", "I clean", "--goal", "clean", "--json").json
    assert (serving["goal_warning"], serving["state"]) == (None, "delivered")
    result = peer("task", "announce", "--as", "core", "I draw", "--json")
    assert result.json["goal_warning"] == "no-goal"
    assert "--goal: clean" in result.stderr
    assert (
        peer("task", "announce", "--as", "core", "x", "--goal", "no", "--json").json["goal_warning"]
        == "no-goal"
    )
    both = ("--goal", "no", "--goal", "clean", "--json")
    assert (
        peer("task", "announce", "--as", "core", "y", *both).json["goal_warning"] == "unknown-goal"
    )
    peer("task", "announce", "--as", "core", "z", "--goal", "No!", code=2)
    many = [arg for number in range(17) for arg in ("--goal", f"g{number}")]
    peer("task", "announce", "--as", "core", "z", *many, code=2)
    peer.tick_all()
    rows = {row["text"]: row for row in peer("knowledge", "feed", "--as", "scout", "--json").json}
    assert (rows["I clean"]["goals"], rows["I clean"]["goal_warning"]) == (["clean"], None)
    assert (rows["I draw"]["goals"], rows["I draw"]["goal_warning"]) == ([], "no-goal")
    assert rows["y"]["goal_warning"] == "unknown-goal"
    text = peer("knowledge", "feed", "--as", "scout").stdout
    assert "for goal clean)" in text
    assert "serves no goal)" in text
    assert "names an unknown goal" in text
    items = {
        row["subject"]: row for row in peer("status", "attention", "--as", "scout", "--json").json
    }
    assert "I draw" in items[rows["I draw"]["id"]]["text"]
    assert rows["I clean"]["id"] not in items
