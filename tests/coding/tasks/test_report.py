"""Tests of `peer status report`, printed in a terminal and posted to a URL."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from tests.support.peer_cli import make_network, run_on_terminal
from tests.support.polling import wait_until
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer


@pytest.mark.integration
def test_steward_report_covers_own_tasks_and_fits_80_columns(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.add_steward_mailbox()
    with open_local_peer(cli, "kay") as kay:
        for number in range(10):
            submit.add_task(kay, f"echo {number} " + "many words " * 30)
        task = submit.add_task(kay, "echo look", options=TaskOptions(review=True))
        run_slot(kay, 0, make_task_runner(0))
    output = run_on_terminal(cli, ["status", "report"], 80)
    assert "10 tasks done.\n1 item needs your attention." in output
    assert "and 2 more: `peer task list --all`" in output
    assert f"`peer task accept {task.id[:8]}`" in output
    assert max(map(len, output.splitlines())) <= 80
    assert "no tasks done" in cli("status", "report", "--as", "scout").stdout
    cli("status", "report", "--hours", "nan", "--as", "kay", code=2)


@pytest.mark.integration
@pytest.mark.parametrize("command", ["status report", "task list"])
def test_remote_result_is_shown_without_a_tick(tmp_path: Path, command: str) -> None:
    cli = make_network(tmp_path)
    cli("squad", "add", "dev", "core", "scout")
    cli.tick_all()
    task_id = cli("do", "--on", "scout", "echo copper", "--as", "core", "--json").json["id"]
    cli("task", "tell", task_id, "hurry", "--as", "core")

    def is_done() -> bool:
        cli("tick", "--as", "scout")
        cli("work", "--as", "scout")
        if command == "status report":
            return bool(cli("status", "report", "--as", "core", "--json").json["done"])
        return not cli("task", "list", "--as", "core", "--json").json

    wait_until(is_done)
    notes = cli("task", "show", task_id, "--as", "core", "--json").json["notes"]
    assert all(note["delivered"] is None for note in notes)
    cli.share.rename(tmp_path / "unmounted")
    reason = cli("status", "report", "--as", "core", "--json").json["outdated"]
    assert reason in cli(*command.split(), "--as", "core").stdout.splitlines()[0]  # PROGRESS-1
    assert cli("task", "list", "--as", "core", "--json").stderr


@pytest.mark.costly
def test_task_that_failed_with_its_dependency_is_reported(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    with open_local_peer(cli, "core") as core:
        first = submit.add_task(core, "sleep 9 minutes")
        second = submit.add_task(core, "echo tin", after=[first.id])
    cli("task", "cancel", first.id)
    rows = cli("status", "report", "--json").json["open"]
    assert [(row["id"], row["state"]) for row in rows] == [(second.id, "failed")]
    assert f"peer task retry {second.id[:8]}" not in cli("task", "show", second.id).stdout
