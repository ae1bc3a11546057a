"""A task with a repository goes from machine to machine: each has a home and processes."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.core.context import open_peer
from peer.storage.paths import select_identity
from peer.tasks import dispatch
from peer.tick.phases import run_tick
from tests.support.peer_cli import PeerCli, make_network

_ME = ("-c", "user.name=Me", "-c", "user.email=me@example.org")


def git(folder: Path, *words: str) -> str:
    ran = subprocess.run(["git", *_ME, *words], cwd=folder, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


class Machine:
    """One peer with a home of its own, and an agent that is a shell script."""

    def __init__(self, base: Path, name: str, script: str = "") -> None:
        self.name = name
        self.home = base / f"of {name}"
        self.agent = base / f"{name}.sh"
        shutil.copytree(base / "home", self.home)
        self.typed = PeerCli(base, {"PEER_HOME": str(self.home), "PEER_NAME": name})
        self.agent.write_text(script)
        self.typed("config", "set", "work.normal", "hand")
        if script:
            self.typed("config", "set", "engines.hand", f"sh {self.agent}")
            self.typed("config", "set", "work.full", "dev")

    def tasks(self) -> Any:
        return self.typed("tasks", "--all", "--json").json

    def until(self, is_so: Callable[[], bool]) -> None:
        """Tick until something is so."""
        end = time.monotonic() + 300
        while not is_so():
            assert time.monotonic() < end, json.dumps(self.tasks())
            self.typed("tick")
            time.sleep(0.2)


@pytest.fixture
def repo(tmp_path: Path) -> Path:
    made = tmp_path / "shop"
    made.mkdir()
    git(made, "init", "-q", "-b", "main")
    (made / "price.txt").write_text("wrong\n")
    git(made, "add", ".")
    git(made, "commit", "-qm", "begun")
    return made


@pytest.mark.slow
def test_another_machine_finishes_what_a_dead_one_had(
    tmp_path: Path, repo: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-10, TEAM-11, TEAM-12: and where the check refuses it, the same agent hears why."""
    make_network(tmp_path)("squad", "add", "dev", "core", "librarian", "scout")
    core = Machine(tmp_path, "core")
    begun = tmp_path / "begun"
    prompts = tmp_path / "prompts"
    others = {
        name: Machine(
            tmp_path, name, f"echo $PPID $$ > {begun}.new; mv {begun}.new {begun}; exec sleep 600"
        )
        for name in ("librarian", "scout")
    }
    for one in (*others.values(), core):
        one.typed("tick")
    (tmp_path / "notes.txt").write_text("in euros")
    task = core.typed(
        "do",
        "--squad",
        "dev",
        "--repo",
        str(repo),
        "--check",
        "grep right price.txt",
        "--attach",
        str(tmp_path / "notes.txt"),
        "mend the price",
        "--json",
    ).json
    core.until(lambda: core.tasks()[0]["state"] == "running")
    dead = others.pop(core.tasks()[0]["agent"].partition("@")[0])
    dead.until(begun.exists)
    for pid in begun.read_text().split():  # its worker, and its agent
        os.kill(int(pid), signal.SIGKILL)
    dead.home.rename(tmp_path / "lost")

    (other,) = others.values()
    other.agent.write_text(
        f'printf "%s\\0" "$1" >> {prompts}\ntest -e tried && echo right > price.txt\n'
        "touch tried; cat ../files/notes.txt"
    )
    core.typed("tick")  # which reads its last heartbeat
    with monkeypatch.context() as soon:
        soon.setattr(dispatch, "LEASE_MS_MIN", 0)
        soon.setattr(dispatch, "LEASE_BEATS", 0)
        run_tick(open_peer(*select_identity(str(core.home), "peers", "core", None)))

    def is_done() -> bool:
        other.typed("tick")
        return bool(core.tasks()[0]["state"] == "done")

    core.until(is_done)
    first, second = prompts.read_text().split("\0")[:-1]
    assert "mend the price" in first
    assert "not accepted" in second
    shown = core.typed("task", "show", task["id"]).stdout
    made = core.typed("task", "show", task["id"], "--json").json["made"]
    core.typed("task", "fetch", task["id"], "--branch", "mended")
    assert git(repo, "show", "mended:price.txt") == "right"
    assert made["commit"] == git(repo, "rev-parse", "mended")
    assert made["by"] == f"{other.name}@lab"
    assert made["check"]["status"] == 0
    assert core.tasks()[0]["result"] == "in euros"
    assert made["message"] in shown
    assert task["id"] in git(repo, "log", "-1", "mended"), "a commit names the wish"
    assert "merged" not in made
    git(repo, "merge", "-q", "mended")
    assert "merged     main" in core.typed("task", "show", task["id"]).stdout


@pytest.mark.slow
def test_who_reaches_its_limit_passes_on_notes_and_branch(tmp_path: Path, repo: Path) -> None:
    """TEAM-12, TEAM-13."""
    make_network(tmp_path)("squad", "add", "dev", "core", "librarian", "scout")
    first = Machine(tmp_path, "librarian", "echo half > price.txt; echo usage limit; exit 1")
    second = Machine(tmp_path, "scout", 'echo whole >> price.txt; echo "$1"')
    core = Machine(tmp_path, "core")
    for one in (first, second, core):
        one.typed("tick")
    task = core.typed("do", "--squad", "dev", "--repo", str(repo), "mend it").stdout.strip()
    core.typed("task", "tell", task, "in euros")

    def is_done() -> bool:
        first.typed("tick")
        second.typed("tick")
        return bool(core.tasks()[0]["state"] == "done")

    core.until(is_done)
    assert git(repo, "show", f"peer/{task[:8]}:price.txt") == "half\nwhole"
    assert "in euros" in core.tasks()[0]["result"]
    assert r"librarian\@lab began this" in core.tasks()[0]["result"]


@pytest.mark.slow
def test_who_waits_gets_a_long_result_whole_checked_and_with_its_proof(tmp_path: Path) -> None:
    """TEAM-11, TEAM-14: though nobody else ticks for it."""
    make_network(tmp_path)
    core = Machine(tmp_path, "core")
    scout = Machine(tmp_path, "scout")
    scout.typed("config", "set", "methods.count", "seq 9000")
    check = ("--check", "grep 9000 *")
    words = ("do", "--on", "scout", "--method", "count", *check, "--key", "k", "x")
    task = core.typed(*words).stdout.strip()
    scout.until(lambda: [one["state"] for one in scout.tasks()] == ["done"])
    assert core.typed(*words, "--wait").stdout.endswith("characters more\n")
    whole = Path(core.typed("task", "fetch", task).stdout.strip()).read_bytes()
    assert whole.decode() == scout.tasks()[0]["result"]
    made = core.typed("task", "show", task, "--json").json["made"]
    assert (made["command"], made["status"]) == ("count", "0")
    assert made["sha256"] == [hashlib.sha256(whole).hexdigest()]
