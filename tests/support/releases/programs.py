"""Run a real release, from this repository's history."""

from __future__ import annotations

import io
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.peer_cli import ROOT, Argument, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import list_tagged_processes, read_arguments

# Unlike its hash, the subject of a release's commit survives a rewrite of the history.
SUBJECTS = {
    "0.4": "docs: record the full CI run and the last benchmarks of 0.4.0",
    "0.5": "docs: record the final checks of 0.5.0",
    "0.6": "docs: record the last run of all checks",
    "0.7": "docs: record the service's memory and the last checks under Python 3.14",
}
ANY_PEER = {"PEER_NAME": ""}


@dataclass
class ReleasedCli(PeerCli):
    """A `PeerCli` that runs the code in the directory `source`."""

    warm: bool = False
    source: Path = Path()

    def build_argv(self, *args: Argument) -> list[Argument]:
        [launcher] = [
            path
            for name in ("kernel/base", "core")
            if (path := self.source / "peer" / name / "launcher.py").exists()
        ]
        return [sys.executable, "-EP", str(launcher), "peer", *args]


def export_release(release: str, target: Path) -> None:
    """Extract a release's packages into a directory. Only a copy without git skips the test."""
    subject = SUBJECTS[release]
    if not (ROOT / ".git").exists():
        pytest.skip("needs the repository's history")
    search = ["git", "log", "--format=%H", f"--grep=^{subject}$"]
    commits = subprocess.check_output(search, cwd=ROOT, text=True).split()
    assert commits, f"the history lacks the commit {subject!r}; run `git fetch --unshallow`"
    command = ["git", "archive", "--format=zip", "-0", commits[-1], "peer", "protocol", "registry"]
    zipfile.ZipFile(io.BytesIO(subprocess.check_output(command, cwd=ROOT))).extractall(target)


def wait_for_processes(cli: PeerCli) -> None:
    """Wait until the turns, workers and ticks that a home's commands have started are gone."""
    home = str(cli.home)
    wait_until(
        lambda: all(
            home not in " ".join(read_arguments(process)) for process in list_tagged_processes()
        ),
        timeout_s=100,
        interval_s=0.2,
    )


def settle(cli: PeerCli) -> None:
    """Tick every peer of a home, and wait for the work that this starts."""
    cli("tick", "--all", env=ANY_PEER)
    wait_for_processes(cli)
