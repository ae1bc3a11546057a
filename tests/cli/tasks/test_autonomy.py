"""`peer autonomy`, with real workers and an engine that reports no cost."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.tick.phases import run_tick
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks.cli import add_script_engine, open_local_peer

pytestmark = pytest.mark.integration


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    network = make_network(tmp_path)
    network.env["PEER_NAME"] = "core"
    return network


def list_missing(status: dict[str, Any]) -> set[str]:
    return {requirement["name"] for requirement in status["missing"]} - {"sandbox"}


def test_engine_with_a_visible_login_counts_as_missing_until_the_owner_accepts_it(
    cli: PeerCli,
) -> None:
    add_script_engine(cli, "mine", "true")
    cli("config", "set", "work.secrets", "HOME")
    environment = {"PEER_WORK_SANDBOX": "on"}
    assert "engine" in list_missing(cli("autonomy", "show", "--json", env=environment).json)
    cli("config", "set", "work.expose_login", "mine")
    assert "engine" not in list_missing(cli("autonomy", "show", "--json", env=environment).json)


def test_on_lists_missing_prerequisites_and_off_keeps_the_budget(cli: PeerCli) -> None:
    assert cli("autonomy", "show", "--json").json["enabled"] is False
    cli("config", "set", "work.normal", "absent")
    status = cli("autonomy", "on", "--budget", "2.5", "--json").json
    assert (status["enabled"], status["budget"]) == (True, 2.5)
    assert list_missing(status) == {"engine", "goal", "schedule"}
    add_script_engine(cli, "mine", "true")
    cli("charter", "goal", "add", "shop", "Open the shop", env={"PEER_NAME": "kay"})
    assert list_missing(cli("autonomy", "show", "--json").json) == {"schedule"}
    assert cli("autonomy", "off", "--json").json["enabled"] is False
    with Peer.open(home=str(cli.home), name="core") as core:
        assert not core.autonomy().enabled
        assert core.enable_autonomy().budget == 2.5


@pytest.mark.parametrize(
    "options",
    [("--budget", "0"), ("--budget", "-1"), ("--budget", "nan"), ("--repo", "nowhere")],
    ids=" ".join,
)
def test_invalid_option_leaves_autonomy_off(cli: PeerCli, options: tuple[str, str]) -> None:
    cli("autonomy", "on", *options, code=2)
    assert cli("autonomy", "show", "--json").json["enabled"] is False


def test_agent_cannot_turn_autonomy_on_or_raise_the_budget(cli: PeerCli) -> None:
    """AUTONOMY-1."""
    agent = {"PEER_AGENT": "core"}
    cli("autonomy", "on", env=agent, code=6)
    cli("config", "set", "brain.every", "1", env=agent, code=6)
    cli("config", "set", "answer.with", "claude", env=agent, code=6)  # This is an alias.
    assert cli("autonomy", "show", "--json", env=agent).json["enabled"] is False
    cli("autonomy", "on", "--budget", "1")
    cli("autonomy", "on", "--budget", "99", env=agent, code=6)
    assert cli("autonomy", "show", "--json").json["budget"] == 1


def test_engine_that_reports_no_cost_uses_up_the_budget(cli: PeerCli) -> None:
    """AUTONOMY-2."""
    cli("charter", "goal", "add", "shop", "Open the shop", env={"PEER_NAME": "kay"})
    add_script_engine(cli, "mine", "echo no plan")
    cli("autonomy", "on", "--budget", "0.25")
    with open_local_peer(cli, "core") as core:
        for _ in range(4):
            run_tick(core)
            run_slot(core, 0, make_task_runner(0))
    status = cli("autonomy", "show", "--json").json
    assert [(run["kind"], run["cost"]) for run in status["runs"]] == [("plan", 0.1)] * 2
    assert status["spent"] == 0.2
    assert status["runs"][0]["id"][:8] in cli("autonomy", "show").stdout


def test_idle_tick_loads_neither_pydantic_nor_the_open_questions(cli: PeerCli) -> None:
    cli("knowledge", "ask", "Why do the valves fail?", "--as", "scout")
    cli("autonomy", "on")
    cli("config", "set", "answer.max_per_day", "0")
    cli.tick_all(4)
    cli("tick")  # It reads the other peers' last heartbeats.
    cli.warm = False
    imports = cli("tick", env={"PYTHONPROFILEIMPORTTIME": "1"}).stderr
    assert "pydantic" not in imports
    assert "peer.tick.questions" not in imports
