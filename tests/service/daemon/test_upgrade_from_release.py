"""Update a checkout of release 0.6.0, whose modules have since moved, while it is in use."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.platform.programs import require_program
from tests.conftest import PACKAGES
from tests.support.bots.telegram import TelegramServer
from tests.support.peer_cli import ROOT, PeerCli
from tests.support.polling import wait_until
from tests.support.processes import list_tagged_processes, read_arguments
from tests.support.releases.programs import ReleasedCli, export_release
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]

# The first turn lasts until the file `continue` exists.
CLERK = """\
if ! test -e second; then
  touch started; until test -e continue; do sleep 0.1; done; echo after the upgrade
else
  echo at once
fi
"""


@pytest.fixture
def tools(tmp_path: Path) -> FakeSchedulerTools:
    tools = FakeSchedulerTools(tmp_path / "tools")
    tools.uninstall("systemctl")
    tools.uninstall("launchctl")
    return tools


@pytest.fixture
def peer(tmp_path: Path, tools: FakeSchedulerTools) -> Iterator[ReleasedCli]:
    export_release("0.6", tmp_path / "checkout")
    variables = tools.environment | {"LOGNAME": "kay"}
    variables["PATH"] += os.pathsep + os.path.dirname(require_program("sleep"))
    (tools.base / "account/.claude").mkdir(parents=True)
    cli = ReleasedCli(tmp_path, variables, source=tmp_path / "checkout")
    cli("init", str(cli.share), "--no-passphrase", "--every", "never")
    yield cli
    cli("uninstall", "--yes")


def list_sources(root: Path) -> set[Path]:
    paths = (path for package in PACKAGES for path in (root / package).rglob("*"))
    return {path.relative_to(root) for path in paths if path.is_file() and path.suffix != ".pyc"}


def update_checkout(checkout: Path) -> None:
    """Change the files as `git pull` does, which keeps the unchanged ones and `__pycache__`."""
    old, new = list_sources(checkout), list_sources(ROOT)
    changes = {name: (ROOT / name).read_bytes() for name in sorted(new)}
    for name in old:
        if (checkout / name).read_bytes() == changes.get(name):
            del changes[name]
    for name in old - (new - changes.keys()):
        (checkout / name).unlink()
    for name, content in changes.items():
        (checkout / name).parent.mkdir(parents=True, exist_ok=True)
        (checkout / name).write_bytes(content)


def list_modules(peer: PeerCli) -> list[str]:
    """Return the modules that the checkout's processes run."""
    launcher = str(peer.base / "checkout/peer/kernel/base/launcher.py")
    commands = map(read_arguments, list_tagged_processes())
    return [words[words.index(launcher) + 1] for words in commands if launcher in words]


def run_installed(command: str, tools: FakeSchedulerTools, stdin: str = "") -> str:
    environment = {"HOME": tools.environment["HOME"]}
    return subprocess.check_output(
        ["/bin/sh", "-c", command], env=environment, input=stdin, text=True
    )


def test_service_chat_turn_job_and_hooks_survive_the_update_of_a_checkout(
    peer: ReleasedCli, tools: FakeSchedulerTools
) -> None:
    """FORMAT-181, FORMAT-192."""
    clerk = peer.base / "clerk"
    clerk.mkdir()
    (clerk / "turn.sh").write_text(CLERK)
    peer("agent", "add", "clerk", "clerk", "--run", "sh turn.sh", "--yes")
    hooks_file = tools.base / "account/.claude/settings.json"
    with TelegramServer() as phone:
        for name, value in phone.write_settings(peer.base).items():
            peer("config", "set", name, value)
        assert peer("setup", "--yes", "--json").json["agents"] == ["claude"]
        installed = (tools.crontab, hooks_file.read_text())
        phone.type("/ask clerk A slow matter?")
        wait_until((clerk / "started").exists)
        assert "peer.extensions.chat" in list_modules(peer)

        update_checkout(peer.source)
        wait_until(lambda: "peer.extensions.chat" not in list_modules(peer))
        (clerk / "continue").touch()
        phone.wait_for("was upgraded")
        phone.wait_for("after the upgrade")
        (clerk / "second").touch()
        phone.type("/ask clerk And now?")
        phone.wait_for("at once")
        assert sum("after the upgrade" in text for text in phone.texts) == 1

        assert "peer.interfaces.chat" in list_modules(peer)
        run_installed((tools.crontab or "").splitlines()[1].split(" ", 5)[5], tools)
        assert not (peer.home / "schedule.log").read_text()
        hooks = json.loads(hooks_file.read_text())["hooks"]
        assert "kay" in run_installed(hooks["SessionStart"][0]["hooks"][0]["command"], tools, "{}")
        checks = peer("doctor", "--json").json["checks"]
        assert {"schedule", "connect claude"} <= {row["check"] for row in checks}
        assert (tools.crontab, hooks_file.read_text()) == installed
        peer("uninstall", "--yes")
        wait_until(lambda: not list_modules(peer))
