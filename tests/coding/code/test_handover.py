"""A task with a repository moves between machines, each with its own home and processes."""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.lifecycle import leases
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.repositories import repo, run_git

__all__ = ["repo"]


class Machine:
    """One peer with its own home, whose agent is a shell script."""

    def __init__(self, base: Path, name: str, script: str = "") -> None:
        self.name = name
        self.home = base / f"of {name}"
        self.agent = base / f"{name}.sh"
        shutil.copytree(base / "home", self.home)
        self.cli = PeerCli(base, {"PEER_HOME": str(self.home), "PEER_NAME": name})
        self.agent.write_text(script)
        self.cli("config", "set", "work.normal", "hand")
        if script:
            self.cli("config", "set", "engines.hand", f"sh {self.agent}")
            self.cli("config", "set", "work.trusted_squads", "dev")

    def list_tasks(self) -> Any:
        return self.cli("task", "list", "--all", "--json").json

    def tick_until(self, condition: Callable[[], bool]) -> None:
        """Tick until a condition holds."""

        def tick_unless_done() -> bool:
            if condition():
                return True
            self.cli("tick")
            return False

        wait_until(tick_unless_done, self.list_tasks, timeout_s=300)


@pytest.mark.slow
def test_another_peer_finishes_the_task_of_a_dead_worker(
    tmp_path: Path, repo: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-1, TEAM-11: after a failed check, the same agent is given the reason."""
    make_network(tmp_path)("squad", "add", "dev", "core", "librarian", "scout")
    core = Machine(tmp_path, "core")
    pid_file = tmp_path / "begun"
    prompts = tmp_path / "prompts"
    assignees = {
        name: Machine(
            tmp_path,
            name,
            f"echo $PPID $$ > {pid_file}.new; mv {pid_file}.new {pid_file}; exec sleep 600",
        )
        for name in ("librarian", "scout")
    }
    for machine in (*assignees.values(), core):
        machine.cli("tick")
    (tmp_path / "notes.txt").write_text("in euros")
    task = core.cli(
        "do",
        "--squad",
        "dev",
        "--repo",
        str(repo),
        "--check",
        "grep right price.txt",
        "--attach",
        str(tmp_path / "notes.txt"),
        "fix the price",
        "--json",
    ).json
    core.tick_until(lambda: core.list_tasks()[0]["state"] == "running")
    dead = assignees.pop(core.list_tasks()[0]["worker"])
    dead.tick_until(pid_file.exists)
    for pid in pid_file.read_text().split():  # The worker and its agent.
        os.kill(int(pid), signal.SIGKILL)
    dead.home.rename(tmp_path / "lost")

    (other,) = assignees.values()
    other.agent.write_text(
        f'printf "%s\\0" "$1" >> {prompts}\ntest -e tried && echo right > price.txt\n'
        "touch tried; cat ../inputs/files/notes.txt"
    )
    core.cli("tick")  # This reads the dead peer's last heartbeat.
    with monkeypatch.context() as patch:
        patch.setattr(leases, "MIN_LEASE_MS", 3)
        patch.setattr(leases, "HEARTBEATS_PER_LEASE", 0)
        for _ in range(4):  # A tick counts for at most a third of a lease.
            run_tick(open_peer(*select_identity(str(core.home), "peers", "core", None)))

    def is_done() -> bool:
        other.cli("tick")
        return bool(core.list_tasks()[0]["state"] == "done")

    core.tick_until(is_done)
    first, second = prompts.read_text().split("\0")[:-1]
    assert "fix the price" in first
    assert "not accepted" in second
    metadata = core.cli("task", "show", task["id"], "--json").json["result_metadata"]
    core.cli("task", "fetch", task["id"], "--branch", "fixed")
    assert run_git(repo, "show", "fixed:price.txt") == "right"
    assert core.list_tasks()[0]["commit"] == run_git(repo, "rev-parse", "fixed")
    assert metadata["by"] == f"{other.name}@lab"
    assert metadata["check"]["status"] == 0
    assert core.list_tasks()[0]["result"] == "in euros"
    assert task["id"] in run_git(repo, "log", "-1", "fixed"), "the commit names the task"
    assert not core.list_tasks()[0]["merged"]
    run_git(repo, "merge", "-q", "fixed")
    core.cli("status", "report")
    assert core.cli("task", "show", task["id"], "--json").json["merged"]


@pytest.mark.slow
def test_rate_limited_peer_hands_its_saved_work_and_notes_to_the_next_worker(
    tmp_path: Path, repo: Path
) -> None:
    """TEAM-11."""
    make_network(tmp_path)("squad", "add", "dev", "core", "librarian", "scout")
    first = Machine(tmp_path, "librarian", "echo half > price.txt; echo usage limit; exit 1")
    second = Machine(tmp_path, "scout", 'echo whole >> price.txt; echo "$1"')
    core = Machine(tmp_path, "core")
    for machine in (first, second, core):
        machine.cli("tick")
    task = core.cli("do", "--squad", "dev", "--repo", str(repo), "fix it").stdout.strip()
    core.cli("task", "tell", task, "in euros")

    def is_done() -> bool:
        first.cli("tick")
        second.cli("tick")
        return bool(core.list_tasks()[0]["state"] == "done")

    core.tick_until(is_done)
    core.cli("task", "fetch", task)
    assert run_git(repo, "show", f"peer/{task[:8]}:price.txt") == "half\nwhole"
    assert "in euros" in core.list_tasks()[0]["result"]
    assert "librarian@lab started this task" in core.list_tasks()[0]["result"]


@pytest.mark.slow
def test_long_remote_result_arrives_complete_checked_and_with_metadata(tmp_path: Path) -> None:
    """TEAM-11: `--wait` syncs by itself."""
    make_network(tmp_path)("squad", "add", "dev", "core", "scout")
    core = Machine(tmp_path, "core")
    scout = Machine(tmp_path, "scout")
    scout.cli("config", "set", "methods.count", "seq 9000")
    check = ("--check", "grep 9000 *")
    argv = ("do", "--squad", "dev", "--on", "scout", "--method", "count", *check, "--key", "k", "x")
    scout.cli("tick")
    core.cli("tick")
    task = core.cli(*argv).stdout.strip()
    scout.tick_until(lambda: any("has ended" in str(row["reason"]) for row in scout.list_tasks()))
    assert core.cli(*argv, "--wait").stdout.endswith("more characters\n")
    content = Path(core.cli("task", "fetch", task).stdout.strip()).read_bytes()
    assert content.decode().split() == [str(number + 1) for number in range(9_000)]
    metadata = core.cli("task", "show", task, "--json").json["result_metadata"]
    assert (metadata["command"], metadata["status"]) == ("count", "0")
