"""The checks of a drafted plan run in the real sandbox."""

from __future__ import annotations

import shlex

import pytest

from tests.engines.sandbox.support import wait_for_workers
from tests.support.peer_cli import PeerCli
from tests.support.tasks.cli import add_script_engine

pytestmark = pytest.mark.integration


def test_planned_check_is_confined_although_the_sandbox_is_turned_off(account: PeerCli) -> None:
    """PLAN-3."""
    target = account.base / "user/escaped"
    plan = f'[[task]]\nname = "a"\ntext = "Do it"\ncheck = "touch {target}; echo checked"'
    add_script_engine(account, "hand", f"echo {shlex.quote(plan)}")
    account.env["PEER_WORK_SANDBOX"] = "off"
    draft = account("task", "plan", "Add codes", "--wait", "--json").json
    [task_id] = account("task", "accept", draft["id"], "--json").json["planned_tasks"]
    task = wait_for_workers(
        account,
        lambda: account("task", "show", task_id, "--json").json,
        lambda task: task["state"] == "done",
    )
    assert "checked" in task["check"]["output"]
    assert not target.exists()
