"""Recovery from a stolen home, while the thief can still push to the git remote."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.home.clock import SystemClock
from peer.home.git_remote.mirror import RemoteMirror
from soma_registry.git.share import GitShare
from soma_registry.git.url import DEFAULT_REF
from tests.support.git_team import GitTeam, list_texts, make_machine, team
from tests.support.servers.git_servers import https_server

__all__ = ["https_server", "team"]


@pytest.mark.slow
@pytest.mark.parametrize("sabotage", ["rewind", "delete", ".git", "NETWORK.json", "orders"])
def test_reset_ends_thiefs_member_and_task_despite_sabotage(
    team: GitTeam, tmp_path: Path, https_server, sabotage: str
) -> None:
    """AUTH-30, GIT-10, TEAM-37."""
    kay = team.kay
    scout = team.scout
    stick = str(tmp_path / "stick")
    kay("steward", "offline", stick)
    kay("squad", "add", "dev", "kay", "scout")
    team.tick()
    thief = make_machine(tmp_path / "thief")
    shutil.copytree(kay.home, thief.home)
    thief("member", "invite", "mallory")
    task = thief("do", "120", "--method", "sleep", "--on", "scout", "--json").json["id"]
    scout("tick")
    assert scout("task", "show", task, "--json").json["state"] in ("open", "running")
    before = https_server.run_git("rev-parse", DEFAULT_REF).decode().strip()
    if sabotage == "delete":
        https_server.run_git("update-ref", "-d", DEFAULT_REF)
    elif sabotage != "rewind":
        share = GitShare(RemoteMirror(team.url, tmp_path / "attacker"), SystemClock())
        share.remove_many("", [sabotage])
        share.write(sabotage, b"{}")

    reset = ("steward", "reset", "--root-key", stick)
    kay(*reset, "--confirm", kay(*reset, code=6).stderr.split()[-1])
    if sabotage == "rewind":
        https_server.run_git("update-ref", DEFAULT_REF, before)
    elif sabotage != "orders":
        kay("member", "repair", "--remote")
    kay.run(["tick"])  # This may notice the thief's copy of the peer, and pause.
    kay("member", "repair")
    kay("join", "--rekey", "--compromised")
    kay("member", "admit", "kay", "--compromised")
    kay("tick")
    kay("send", "scout", "recovered")
    scout("tick")

    members = scout("network", "show", "--json").json["members"]
    assert {member["name"] for member in members} == {"scout"}
    assert scout("task", "show", task, "--json").json["state"] == "cancelled"
    assert "recovered" in list_texts(scout)
