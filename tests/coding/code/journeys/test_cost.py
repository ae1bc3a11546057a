"""A task starts few processes. Hundreds of tests run tasks, so this bounds their cost too."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

import pytest

from tests.journeys.team import Account
from tests.support.polling import wait_until

pytestmark = [pytest.mark.posix, pytest.mark.integration]

MAX_GIT_STARTS = 119


def test_trivial_task_starts_git_fewer_than_120_times_until_it_is_merged(
    laptop: Account, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop.install_agent("echo 12 > price.txt; echo fixed")
    laptop.create_repository()
    log = tmp_path / "git.log"
    wrapper = tmp_path / "bin" / "git"
    wrapper.parent.mkdir()
    git = shlex.quote(str(shutil.which("git")))
    wrapper.write_text(f'#!/bin/sh\necho "$1 $5" >> {shlex.quote(str(log))}\nexec {git} "$@"\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{wrapper.parent}{os.pathsep}{os.environ['PATH']}")
    laptop.warm = False  # Warm commands often share a process, and so its cache of git's answers.

    task_id = laptop.submit("Fix the price.", "--repo", ".", "--wait")
    assert laptop("task", "merge", "--json").json["merged"] == [task_id]
    # The worker's last use of git follows the deletion of the task's checkout.
    wait_until(lambda: "gc" in log.read_text().split())

    commands = [line.split()[0] for line in log.read_text().splitlines()]
    assert {"snapshot", "merge"} <= set(commands)
    assert len(commands) <= MAX_GIT_STARTS, log.read_text()
