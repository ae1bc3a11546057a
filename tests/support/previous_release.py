"""Run the real release 0.4.0, from this repository's history, and have it write a used network."""

from __future__ import annotations

import io
import shutil
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.peer_cli import ROOT, Argument, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import list_tagged_processes, read_arguments

COMMIT = "e84f3f314d83c0878c6379ad3e6cf440e7f0fb3d"
ANY_PEER = {"PEER_NAME": ""}
CHARTER = """\
[[goals]]
id = "prices"
text = "Track prices."

[[policy]]
effect = "send"
kind = "question"
verdict = "approve"
"""
FAKE_CLAUDE = """\
#!/bin/sh
case "$*" in *--version*) echo 2.1.200; exit ;; auth*) echo '{"loggedIn":true}'; exit ;; esac
echo line >> work.txt
echo '{"type":"result","result":"Done.","total_cost_usd":1.25}'
"""
SETTINGS = """
[work]
shell = "yes"  # For the nightly script.
worker = "yes"
full = "dev"

[memory]
semantic = "no"

[ping]
timeout_s = 7
"""


@dataclass
class ReleasedCli(PeerCli):
    """A `PeerCli` that runs the code in the directory `source`."""

    warm: bool = False
    source: Path = Path()

    def build_argv(self, *args: Argument) -> list[Argument]:
        return [sys.executable, "-EP", str(self.source / "peer/core/launcher.py"), "peer", *args]


def export_release(target: Path) -> None:
    """Extract the release's packages into a directory, or skip the test without the history."""
    command = ["git", "archive", "--format=zip", "-0", COMMIT, "peer", "protocol", "registry"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"needs release 0.4.0 (commit {COMMIT[:9]}); run `git fetch --unshallow`")
    zipfile.ZipFile(io.BytesIO(archive.stdout)).extractall(target)


def wait_for_processes(cli: PeerCli) -> None:
    """Wait until the workers and ticks that a home's commands have started are gone."""
    home = str(cli.home)
    wait_until(
        lambda: all(
            home not in " ".join(read_arguments(process)) for process in list_tagged_processes()
        )
    )


def finish_task(laptop: PeerCli) -> str:
    """Have a task add a line to `work.txt` in the repository `shop`, and return its id."""
    options = ("--on", "kay", "--repo", "shop", "--engine", "claude", "--check", "test -d .")
    task_id: str = laptop("do", *options, "--wait", "--json", "Add a line.").json["id"]
    wait_for_processes(laptop)
    return task_id


def write_network(laptop: PeerCli, server: PeerCli) -> None:
    """Create an encrypted network with a link, mail in every state, knowledge and a merged task.

    The laptop has the steward kay with a mailbox, the halted peer scout, a bridge, and
    the member pia of the linked cluster. The server has the peer core.
    """
    share = str(laptop.share)
    laptop("init", share, "--cluster", "lab", "--no-passphrase", "--every", "never")
    laptop("join", share, "--name", "scout")
    laptop("member", "admit", "scout")
    fingerprint = server("join", share, "--name", "core", "--json").json["fingerprint"]
    laptop("member", "admit", "core", "--fingerprint", fingerprint)
    plant = str(laptop.base / "plant")
    laptop(
        "init", plant, "--cluster", "plant", "--no-passphrase", "--every", "never", "--as", "pia"
    )
    laptop("network", "link", "add", plant)
    shutil.rmtree(next(laptop.home.glob("stewards/pia.*")))  # Signing then needs no `--as`.
    (laptop.base / "charter.toml").write_text(CHARTER)
    laptop("charter", "sign", "charter.toml")
    laptop("halt", "scout")
    folder = laptop.get_peer_dir("kay")
    with (folder / "settings.toml").open("a") as file:
        file.write(SETTINGS)
    (folder / "brain/skills/sort").mkdir(parents=True)
    (folder / "brain/skills/sort/SKILL.md").write_text("Sort.")

    server("tick")
    (server.base / "prices.txt").write_text("14 euros")
    server("send", "kay", "unread", "--attach", "prices.txt")
    server("send", "scout", "held", "--kind", "question", code=6)
    server("knowledge", "add", "Valves stick in frost.", "--topic", "valves")
    laptop("tick", "--all", env=ANY_PEER)
    [hit] = laptop("knowledge", "search", "valves", "--json").json["hits"]
    laptop("knowledge", "endorse", hit["id"])

    script = (
        "git init shop && cd shop && git config user.name kay && git config user.email k@localhost"
        " && git commit --allow-empty -m Start"
    )
    subprocess.run(["sh", "-c", script], cwd=laptop.base, check=True, capture_output=True)
    finish_task(laptop)
    laptop("task", "merge")
    wait_for_processes(laptop)

    server("send", "kay", "in the folder")
    unmounted = laptop.share.rename(laptop.base / "unmounted")
    laptop("send", "core", "undelivered")
    unmounted.rename(laptop.share)
