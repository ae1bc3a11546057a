"""A first-time user who runs tasks on one machine meets only what they need."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.first_user import Screen
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git

pytestmark = pytest.mark.integration


def test_no_output_about_tasks_names_stewards_roots_rosters_or_baselines(tmp_path: Path) -> None:
    repo = tmp_path / "shop"
    repo.mkdir()
    run_git(repo, "init", "-q", "-b", "main")
    run_git(repo, "config", "user.name", "Kay")
    run_git(repo, "config", "user.email", "kay@example.org")
    (repo / ".peer.toml").write_text('check = "grep -q right price.txt"\n')
    (repo / "price.txt").write_text("wrong\n")
    run_git(repo, "add", ".")
    run_git(repo, "commit", "-qm", "start")
    (tmp_path / "agent.sh").write_text(
        "echo right > price.txt; date +%N >> notes.txt; echo Done.\n"
    )
    screen = Screen(PeerCli(repo, {"PEER_HOME": str(tmp_path / "home"), "LOGNAME": "kay"}))
    screen("init", str(tmp_path / "net"), "--no-passphrase", "--every", "never")
    screen.cli("config", "set", "engines.hand", f"sh {tmp_path / 'agent.sh'}")

    def look(task_id: str) -> None:
        for line in ("task list", f"task show {task_id}", f"task log {task_id}"):
            screen(*line.split(), code=None)
        for line in ("status", "status report", "status attention"):
            screen(*line.split())
        screen.browse("kay", f"/tasks/{task_id}")

    do = ("do", "--engine", "hand", "--wait", "--timeout", "60")
    assert screen(*do, "Fix the price.", code=None).exit_code, "the user's commit fails its check"
    [task] = screen.cli("task", "list", "--json").json
    look(task["id"])
    screen("task", "merge", code=None)
    screen("task", "retry", task["id"], "--start-anyway")
    screen("task", "wait", task["id"], "--timeout", "60", code=None)
    look(task["id"])
    screen("task", "merge")
    assert (repo / "price.txt").read_text() == "right\n"
    screen(*do, "Add a note.", code=None)
    screen("halt")
    screen("do", "--engine", "hand", "Add another note.")
    assert not screen.findings, "\n".join(screen.findings)
