"""`peer status spend` and the cluster's budget, with three homes and a stand-in for Claude Code."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from tests.support.governance.two_homes import TwoHomeNetwork
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.repositories import run_git

pytestmark = pytest.mark.integration

RESULT = {
    "type": "result",
    "result": "done",
    "total_cost_usd": 1.5,
    "usage": {"input_tokens": 1_000},
}


def install_engine(cli: PeerCli) -> None:
    """Let a peer's tasks be run by a program that reports a cost of $1.50."""
    program = cli.base / "bin" / "claude"
    if not program.exists():
        program.parent.mkdir()
        program.write_text(
            f"#!/bin/sh\nread -r prompt\ntouch work-$$\necho '{json.dumps(RESULT)}'\n"
        )
        program.chmod(0o755)
    cli.env["PATH"] = f"{program.parent}:{cli.environment['PATH']}"
    cli("config", "set", "work.normal", "claude:sonnet")
    cli("config", "set", "work.sandbox", "off")


@pytest.fixture
def team(tmp_path: Path) -> tuple[PeerCli, PeerCli, PeerCli]:
    """Return the CLIs of the steward kay and of core and scout, each with its own home."""
    network = TwoHomeNetwork(tmp_path)
    scout = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "scouts")})
    scout("join", str(network.share), "--name", "scout")
    network.kay(
        "member", "admit", "scout", "--fingerprint", scout("status", "--json").json["fingerprint"]
    )
    for name in ("core", "scout"):
        network.kay("squad", "add", "dev", name)
    for cli in (scout, network.core):
        install_engine(cli)
    for cli in (scout, network.core, network.kay):
        cli("tick")
    return network.kay, network.core, scout


def get_costs(cli: PeerCli, by: str) -> dict[str, float]:
    return {
        row[by]: row["cost"] for row in cli("status", "spend", "--by", by, "--json").json["groups"]
    }


def show_task(cli: PeerCli, task_id: str) -> Any:
    return cli("task", "show", task_id, "--json").json


def test_steward_sees_the_local_and_remote_tasks_of_other_homes(
    team: tuple[PeerCli, PeerCli, PeerCli], tmp_path: Path
) -> None:
    kay, core, scout = team
    repository = tmp_path / "shop"
    repository.mkdir()
    run_git(repository, "init", "-q")
    run_git(repository, "commit", "-q", "--allow-empty", "-m", "start")
    core("do", "--wait", "write the guide", "--label", "docs", "--repo", str(repository))
    task_id = core("do", "port it", "--on", "scout", "--repo", str(repository)).stdout.strip()

    def is_done() -> bool:
        scout("tick")
        core("tick")
        return bool(show_task(core, task_id)["state"] == "done")

    wait_until(is_done)
    scout("do", "--wait", "plan the merger", "--label", "merger", "--private")
    scout("tick")
    assert get_costs(kay, "peer") == {"core@lab": 1.5, "scout@lab": 3}
    assert get_costs(kay, "project") == get_costs(core, "project") == {"shop": 3, "(private)": 1.5}
    assert get_costs(kay, "label") == {"docs": 1.5, "(none)": 1.5, "(private)": 1.5}
    assert get_costs(kay, "model") == {"claude sonnet": 4.5}
    printed = kay("status", "spend", "--by", "peer", "--json").json
    with Peer.open(home=kay.env["PEER_HOME"], name="kay") as peer:
        assert peer.spending(by="peer")["groups"] == printed["groups"]
    assert all(
        len(line) <= 80 for line in kay("status", "spend", "--by", "peer").stdout.splitlines()
    )


def test_peers_of_one_home_are_counted_once(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    install_engine(cli)
    cli("do", "--wait", "write the guide")
    cli.env["PEER_NAME"] = "scout"
    assert get_costs(cli, "peer") == {"core@lab": 1.5}
    cli.tick_all(2)
    assert get_costs(cli, "peer") == {"core@lab": 1.5}
