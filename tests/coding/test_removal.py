"""A home that the coding tools have used, after `peer/coding` is deleted and when it is back."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.home.version import PEER_COMMAND
from peer.platform.programs import require_program
from tests.support.harness.removal import install_only
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.releases.programs import settle, wait_for_processes
from tests.support.repositories import run_git
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]

CLERK = """\
def turn(turn):
    texts = [message.text for message in turn.messages]
    if "delegate" in texts:
        from peer.coding.tasks.turns.tasks import add_task
        add_task(turn.peer.local, "echo counted", risky=True)
    elif texts:
        return "got " + " ".join(texts)
    else:
        turn.send("kay", "my task has ended")
"""


@pytest.fixture
def kay(tmp_path: Path) -> Iterator[PeerCli]:
    """Yield a home with settings of the coding tools, to which Claude Code is connected."""
    variables = FakeSchedulerTools(tmp_path / "tools").environment | {"PEER_SESSIONS_WAKE": "no"}
    variables["PATH"] += os.pathsep + os.path.dirname(require_program("git"))
    cli = PeerCli(tmp_path, variables)
    cli("init", str(cli.share), "--as", "kay", "--no-passphrase", "--every", "never")
    cli("connect", "claude", "--every", "never")
    cli("config", "set", "sessions.publish", "no")
    cli("config", "set", "methods.count", "wc -w")
    yield cli
    cli("uninstall", "--yes")


def list_tasks(cli: PeerCli) -> dict[str, str]:
    return {task["id"]: task["state"] for task in cli("task", "list", "--all", "--json").json}


def read_mail(cli: PeerCli) -> list[str]:
    settle(cli)
    return [message["text"] for message in cli("inbox", "--json").json]


def read_hooks(cli: PeerCli) -> dict[str, Any]:
    path = Path(cli.env["HOME"], ".claude/settings.json")
    return dict(json.loads(path.read_text()).get("hooks", {})) if path.exists() else {}


def run_hook(cli: PeerCli, event: str, **payload: object) -> tuple[int, str]:
    """Run an installed hook with the copy of the package, and return its exit code and output."""
    launcher = cli.base / "installation/peer/kernel/base/launcher.py"
    command = read_hooks(cli)[event][0]["hooks"][0]["command"]
    assert PEER_COMMAND[-2] in command
    process = subprocess.run(
        ["/bin/sh", "-c", command.replace(PEER_COMMAND[-2], str(launcher))],
        input=json.dumps(payload),
        env=cli.environment | {"CLAUDECODE": "1"},
        capture_output=True,
        text=True,
    )
    return process.returncode, process.stdout + process.stderr


def test_used_home_works_with_one_warning_and_loses_nothing(kay: PeerCli) -> None:
    """FORMAT-190."""
    (kay.base / "clerk").mkdir()
    (kay.base / "clerk/agent.py").write_text(CLERK)
    run_git(kay.base, "init", "shop")
    kay("agent", "add", "clerk", "clerk", "--python", "agent.py:turn", "--repo", "shop", "--yes")
    kay("config", "set", "sessions.publish", "no", "--as", "clerk")
    kay("do", "echo done", "--wait")
    kay("send", "clerk", "delegate")
    wait_until(lambda: read_mail(kay) is not None and len(list_tasks(kay)) == 2)
    [approval] = kay("approve", "--json").json
    tasks = list_tasks(kay)
    wait_for_processes(kay)

    alone = install_only([], kay)
    assert "settings" not in alone("send", "clerk", "hello", "--kind", "question").stderr
    wait_until(lambda: "got hello" in read_mail(alone))
    tick = alone("tick", "--scheduled")
    assert (tick.stdout, tick.stderr) == ("", "")
    items = alone("status", "--json").json["action_items"]
    warnings = [(item["kind"], item["subject"]) for item in items if item["severity"] == "warn"]
    assert warnings == [("ignored_settings", "methods sessions")]
    checks = alone("doctor", "--json").json["checks"]
    assert [row["severity"] for row in checks if "[sessions]" in row["text"]] == ["warn"]
    assert alone("config", "show").stderr.count("[sessions]") == 1
    alone("config", "set", "run.poll_s", "5")
    alone("agent", "add", "clerk", "--budget", "2", "--yes")
    for command in ("agent list", "agent show clerk", "agent log clerk", "member repair"):
        alone(*command.split())
    assert [each["id"] for each in alone("approve", "--json").json] == [approval["id"]]
    alone("approve", approval["id"])
    settle(alone)

    assert list_tasks(kay).keys() == tasks.keys()
    values = {row["name"]: row["value"] for row in kay("config", "show", "--json").json}
    assert (values["sessions.publish"], values["methods.count"]) == ("no", "wc -w")
    assert "repos" in (kay.base / "clerk/agent.toml").read_text()
    wait_until(lambda: "my task has ended" in read_mail(kay))
    assert set(list_tasks(kay).values()) == {"done"}


def test_hooks_enforce_only_halts_and_the_closed_home_until_they_are_uninstalled(
    kay: PeerCli,
) -> None:
    """FORMAT-191."""
    alone = install_only([], kay)
    call = {"tool_name": "Bash", "tool_input": {"command": "ls"}}
    for event in read_hooks(kay):
        assert run_hook(alone, event, **call) == (0, "")
    theft = {"tool_name": "Read", "tool_input": {"file_path": str(kay.get_peer_dir("kay") / "key")}}
    denials = [run_hook(alone, "PreToolUse", **theft)]
    alone("halt")
    denials.append(run_hook(alone, "PreToolUse", **call))
    for code, text in denials:
        assert (code, json.loads(text)["hookSpecificOutput"]["permissionDecision"]) == (0, "deny")
    alone("uninstall", "--yes")
    assert not read_hooks(kay)
    alone("uninstall", "--purge", "--yes")
    assert not (kay.home / "connections").exists()
