"""Homes that the real version 0.2.0 has filled keep their content and their tasks."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import homes
from tests.support.polling import wait_until
from tests.support.tasks.git_repositories import run_git
from tests.support.upgrade_team import Machine, Team, assert_mail_is_exchanged, tick_machines

pytestmark = [pytest.mark.slow, pytest.mark.posix]

# Commits one migration, then dies after the first statement of the next.
KILLED_MIGRATION = """
import itertools, os, signal, sys
from peer.storage import database

def split_and_die(lines, split=database._split_statements, calls=itertools.count()):
    is_second = next(calls)
    for statement in split(lines):
        yield statement
        if is_second:
            os.kill(os.getpid(), signal.SIGKILL)

database._split_statements = split_and_die
database.Database(sys.argv[1])
"""
AGENT = """#!/bin/sh
case "$(cat) $*" in *SLOWLY*) touch {base}/started; read line < {base}/gate ;; esac
echo work >> result.txt
echo finished
"""


def read_content(machine: Machine) -> dict[str, Any]:
    """Return the output that both versions must agree on."""
    network = machine.query("network show")
    return {
        "inbox": machine.query("inbox --all --offline"),
        "outbox": [(message["id"], message["state"]) for message in machine.query("outbox")],
        "feed": machine.query("feed"),
        "knowledge": [
            (claim["id"], claim["text"], claim["certainty"])
            for claim in machine.query("knowledge list shop")
        ],
        "network": [network[name] for name in ("root", "members", "goals", "halts")],
    }


def test_content_survives_an_upgrade_that_is_killed_in_each_migration(team: Team) -> None:
    core = team.core
    scout = team.scout
    (team.base / "plan.txt").write_text("the plan")
    [read_id] = scout.query("send core first")["ids"]
    [encrypted_id] = scout.query("send core second --encrypt --attach plan.txt")["ids"]
    [insight_id] = scout.query("share 'The shop uses port 81' --topic shop")["ids"]
    team.kay.execute("goal add ship 'Ship it'")
    team.kay.execute("halt scout --because maintenance")
    tick_machines(core)
    core.execute(f"read {read_id}")
    core.execute(f"knowledge endorse {insight_id}")
    core.execute("recall port")  # This builds the old search index.
    core.share.rename(team.base / "unmounted")
    [queued_id] = core.query("send kay queued --attach plan.txt")["ids"]
    (team.base / "unmounted").rename(core.share)
    before = read_content(core)
    assert [message["read"] for message in before["inbox"]] == [True, False]
    assert before["outbox"] == [(queued_id, "queued")]

    command = [sys.executable, "-c", KILLED_MIGRATION, str(core.get_peer_dir("core") / "home.db")]
    kills = 0
    while subprocess.run(command).returncode == -signal.SIGKILL:
        kills += 1
    assert kills > 1
    core.execute("status", code=1)  # Version 0.2 refuses the migrated home.
    core.upgrade()

    assert read_content(core) == before
    assert insight_id in core.execute("recall port --json").stdout
    [saved] = core.query(f"save {encrypted_id}")["saved"]
    assert Path(saved["path"]).read_text() == "the plan"
    tick_machines(core)
    assert queued_id in [message["id"] for message in team.kay.query("inbox")]


def test_every_old_setting_keeps_its_value(team: Team) -> None:
    core = team.core
    before = {row["name"]: row["value"] for row in core.query("config show")}
    lines = [f"{name} = {json.dumps(value)}\n" for name, value in before.items()]
    (core.get_peer_dir("core") / "settings.toml").write_text("".join(lines))
    core.upgrade()
    after = {row["name"]: row["value"] for row in core.query("config show")}
    assert {name: after[name] for name in before} == before


def test_old_export_is_imported(team: Team) -> None:
    team.core.execute("export core.export")
    team.core.home.rename(team.base / "old machine")
    team.core.upgrade()
    team.core.execute("import core.export")
    assert_mail_is_exchanged(team.core, team.scout)


def test_local_tasks_continue_and_the_old_worker_starts_no_other(team: Team) -> None:
    core = team.core
    repo = team.base / "shop"
    run_git(team.base, "init", "-q", "shop")
    run_git(repo, "commit", "--allow-empty", "-qm", "start")
    run_git(repo, "config", "user.name", "kay")
    run_git(repo, "config", "user.email", "kay@example.org")
    agent = team.base / "agent"
    agent.write_text(AGENT.format(base=team.base))
    agent.chmod(0o755)
    os.mkfifo(team.base / "gate")
    core.execute(f"config set engines.script {agent}")
    core.env |= {"PEER_WORK_NORMAL": "script", "PEER_WORK_SLOTS": "1"}
    in_review = core.query("do paint --repo shop --review")["id"]
    running = core.query("do SLOWLY --repo shop")["id"]
    wait_until((team.base / "started").exists)
    try:
        queued = core.query("do polish --repo shop")["id"]
        core.upgrade()
        assert core.query(f"task show {queued}")["state"] == "open"
    finally:
        (team.base / "gate").write_text("continue\n")
    core.wait_for_state(running, "done")
    assert run_git(repo, "show", f"peer/{running[:8]}:result.txt") == "work"
    assert f"peer/{running[:8]}" in core.execute(f"task diff {running}", code=3).stderr
    assert f"peer/{running[:8]}" in core.execute(f"task merge {running}", code=2).stderr

    core.execute(f"task accept {in_review}")
    for task_id in (in_review, queued):
        core.wait_for_state(task_id, "done")
    assert not run_git(repo, "branch", "--list", f"peer/{queued[:8]}"), "version 0.2 ran it"
    core.execute("task merge")
    assert (repo / "result.txt").read_text().startswith("work")


def test_remote_task_fails_and_its_retry_waits_for_the_workers_upgrade(team: Team) -> None:
    kay = team.kay
    task_id = kay.query("do hello --method echo --on core")["id"]
    kay.upgrade()
    tick_machines(kay)
    assert kay.query(f"task show {task_id}")["state"] == "failed"
    kay.execute(f"task retry {task_id}")
    task = kay.query(f"task show {task_id}")
    assert task["state"] == "waiting"
    assert "core runs version 0.2" in task["reason"]
    team.core.upgrade()
    tick_machines(team.core)
    kay.wait_for_state(task_id, "done", team.core)


@pytest.mark.parametrize("stated_version", [None, 1])
def test_repair_keeps_the_tasks_of_a_home_that_is_too_damaged_to_upgrade(
    team: Team, stated_version: int | None
) -> None:
    kay = team.kay
    task_id = kay.query("do hello --method echo --on core")["id"]
    garbled_id = kay.query("do garbled --method echo --on core")["id"]
    with homes.open_database(kay.get_peer_dir("kay") / "home.db") as connection:
        homes.garble_task(connection, garbled_id)
        if stated_version:
            connection.execute(f"PRAGMA user_version = {stated_version}")
    kay.upgrade()
    kay.execute("tasks", code=1)
    kay.execute("repair")
    [task] = kay.query("tasks --all")
    assert task["id"] == task_id
    if not stated_version:
        assert task["state"] == "failed", "the migration ends remote tasks"
