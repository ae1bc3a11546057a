"""Run the real release 0.5.0, from this repository's history, and have it write a used network."""

from __future__ import annotations

import io
import json
import shutil
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.bots.telegram import TelegramServer
from tests.support.peer_cli import ROOT, Argument, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import list_tagged_processes, read_arguments

# Unlike its hash, the subject of the release's commit survives a rewrite of the history.
SUBJECT = "docs: record the final checks of 0.5.0"
ANY_PEER = {"PEER_NAME": ""}
CHARTER = """\
[[policy]]
effect = "send"
kind = "alert"
verdict = "approve"
"""
FAKE_CLAUDE = """\
#!/bin/sh
case "$*" in *--version*) echo 2.1.200; exit ;; auth*) echo '{"loggedIn":true}'; exit ;; esac
echo '{"type":"result","result":"Done.","total_cost_usd":1.25}'
"""
# Both versions run this. The file `crash` makes it kill its turn's process.
CLERK = """\
import os, signal
from datetime import timedelta
from pathlib import Path

def turn(turn):
    texts = [message.text for message in turn.messages]
    if "price?" in texts:
        turn.ask("kay", "count?")
    elif "tomorrow?" in texts or "remind" in texts:
        turn.finish("Later.", follow_up=timedelta(days=1))
    elif "propose" in texts:
        turn.propose("AGENTS.md", "Be brief.")
    elif "delegate" in texts:
        from peer.extensions.tasks.turns.tasks import add_task
        add_task(turn.peer.local, "Count the valves.", risky=True)
    elif "poison" in texts:
        os.kill(os.getppid(), signal.SIGKILL)
    elif "refund?" in texts:
        turn.send("kay", "refunding")
        turn.share("Refunds take a week.")
        if Path("crash").exists():
            Path("crash").unlink()
            os.kill(os.getppid(), signal.SIGKILL)
        return "refunded"
    else:
        return "got " + " ".join(texts)
"""


@dataclass
class ReleasedCli(PeerCli):
    """A `PeerCli` that runs the code in the directory `source`."""

    warm: bool = False
    source: Path = Path()

    def build_argv(self, *args: Argument) -> list[Argument]:
        launcher = self.source / "peer/kernel/base/launcher.py"
        return [sys.executable, "-EP", str(launcher), "peer", *args]


def export_release(target: Path) -> None:
    """Extract the packages of release 0.5.0 into a directory."""
    export_commit(SUBJECT, target)
    assert 'VERSION = "0.5.0"' in (target / "peer/kernel/base/version.py").read_text()


def export_commit(subject: str, target: Path) -> None:
    """Extract a commit's packages into a directory. Only a copy without git skips the test."""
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


def write_network(laptop: PeerCli, server: PeerCli, telegram: TelegramServer) -> list[Any]:
    """Create an encrypted network with agents, a link, a chat, tasks, and mail in every state.

    The laptop has the steward kay with the chat, a bridge, and the member pia of the cluster below.
    The server, which is also kay's, has the peer core with the agents.

    Returns:
        The updates of the chat that were handled last, which Telegram may deliver again.
    """
    share, plant = str(laptop.share), str(laptop.base / "plant")
    options = ("--no-passphrase", "--every", "never")
    laptop("init", share, "--cluster", "lab", *options)
    code = laptop("member", "invite", "core", "--mine", "--json").json["code"]
    server("join", share, "--code", code, "--every", "never")
    laptop("init", plant, "--cluster", "plant.lab", *options, "--as", "pia")
    laptop("network", "link", "add", plant)
    laptop("config", "schedule", "never")
    shutil.rmtree(next(laptop.home.glob("stewards/pia.*")))  # Signing then needs no `--as`.
    laptop("knowledge", "add", "Valves stick in frost.", "--everywhere", "--as", "pia")
    (laptop.base / "charter.toml").write_text(CHARTER)
    laptop("charter", "sign", "charter.toml")
    (token := laptop.base / "token").write_text(telegram.account.token)
    token.chmod(0o600)
    with (laptop.get_peer_dir("kay") / "settings.toml").open("a") as file:
        file.write(f'[telegram]\nchat = "7"\ntoken = "{token}"\nurl = "{telegram.account.url}"\n')
    settle(laptop)
    _add_agents(laptop, server)
    laptop("send", "clerk", "poison")
    for _ in range(3):
        settle(server)
    for text in ("notified?", "price?", "tomorrow?", "remind", "delegate"):
        laptop("send", "clerk", text, "--kind", "question" if "?" in text else "note")
        settle(server)
    server("send", "stock", "held", "--kind", "alert", code=6)
    telegram.type("echo from the chat")
    updates = [*telegram.updates]
    settle(laptop)
    laptop("send", "clerk", "refund?", "--kind", "question")
    settle(server)
    laptop("send", "clerk", "in the folder?", "--kind", "question")
    unmounted = laptop.share.rename(laptop.base / "unmounted")
    laptop("send", "core", "undelivered")
    unmounted.rename(laptop.share)
    return updates


def _add_agents(laptop: PeerCli, server: PeerCli) -> None:
    """Add an agent for each runner."""
    servers = {"mcpServers": {"ledger": {"command": "cat"}}}
    for name, text in {
        "clerk/agent.py": CLERK,
        "clerk/crash": "",
        "stock/agent.toml": "# Another program's file.",
        "writer/.mcp.json": json.dumps(servers),
    }.items():
        (server.base / name).parent.mkdir(exist_ok=True)
        (server.base / name).write_text(text)
    for name, options in {
        "clerk": ("--python", "agent.py:turn"),
        "stock": ("--run", "echo counted", "--every", "12h"),
        "writer": ("--engine", "claude", "--mcp", "ledger", "--no-sandbox", "--every", "never"),
    }.items():
        output = server.run(["agent", "add", name, name, *options, "--yes", "--json"])
        assert output.exit_code in (0, 6), output
        laptop(*output.json["admit_command"].split()[1:])
    server("config", "schedule", "never")
