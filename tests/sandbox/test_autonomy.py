"""A steward's goal ends as code, with real ticks, workers and sandboxes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.tasks.autonomy import WAIT, plan_task
from tests.support.tasks.cli import add_script_engine
from tests.support.tasks.git_repositories import repo, run_git

pytestmark = pytest.mark.integration

__all__ = ["repo"]

PLANNER = f"""case $1 in
    *Corrected*) echo '{json.dumps(WAIT)}' ;;
    *) echo '{json.dumps(plan_task("Correct the price", peer="scout"))}' ;;
esac"""


def test_goal_ends_as_code_from_another_peer_whose_unreported_cost_is_charged(
    account: PeerCli, repo: Path
) -> None:
    """AUTONOMY-2."""
    steward = {"PEER_NAME": "kay"}
    account("squad", "add", "dev", "core", "scout", env=steward)
    account("charter", "goal", "add", "shop", "Open the shop", env=steward)
    account.env["PEER_NAME"] = "scout"
    add_script_engine(account, "coder", "echo right > price.txt; echo Corrected.")
    account.env["PEER_NAME"] = "core"
    add_script_engine(account, "planner", PLANNER)
    account("autonomy", "on", "--repo", str(repo))

    def has_finished() -> bool:
        account("tick", "--as", "scout")
        account("tick")
        runs = account("autonomy", "show", "--json").json["runs"]
        return [run["state"] for run in runs] == ["done"] * 3

    wait_until(has_finished)
    plan, goal, _ = account("autonomy", "show", "--json").json["runs"]
    assert (plan["kind"], goal["kind"], goal["worker"]) == ("plan", "goal", "scout")
    assert goal["cost"] >= 0.1
    assert "estimated" in account("task", "show", goal["id"]).stdout
    assert (repo / "price.txt").read_text() == "wrong\n"
    run_git(repo, "config", "user.name", "Kay")
    run_git(repo, "config", "user.email", "kay@example.org")
    account("task", "accept", goal["id"])
    account("task", "merge", goal["id"])
    assert (repo / "price.txt").read_text() == "right\n"
