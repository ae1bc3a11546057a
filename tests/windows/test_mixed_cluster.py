"""A cluster of one peer on Linux and one on Windows.

These tests run on Linux, and start the Windows peer in the lab that $WINDOWS_LAB names.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.support.repositories import run_git

LAB = os.path.abspath(os.environ["WINDOWS_LAB"]) if "WINDOWS_LAB" in os.environ else ""
TEXT = "café is open 😀"
_ENGINE = """
import sys
assert "caf\\u00e9" in sys.argv[-1]
with open("systems.txt", "a") as file:
    print(sys.platform, file=file)
print("Done.")
"""

pytestmark = [
    pytest.mark.integration,
    pytest.mark.posix,
    pytest.mark.skipif(not LAB, reason="run by `make windows`"),
]


@dataclass
class Machine:
    """One machine, whose peer is named after its `sys.platform`.

    Attributes:
        name: The peer's name.
        launcher: The command that starts a program on this machine.
        python: Its Python executable.
        drive: Its path to the directory that both machines share.
    """

    name: str
    launcher: Sequence[str]
    python: str
    drive: str

    def run(self, *command: str) -> str:
        environment = {**os.environ, "WINDOWS_LAB": LAB, "PEER_HOME": f"{self.drive}/{self.name}"}
        result = subprocess.run(
            [*self.launcher, *command], env=environment, input=b"", capture_output=True
        )
        assert result.returncode == 0, (self.name, command, result.stdout, result.stderr)
        return result.stdout.decode()

    def run_peer(self, *arguments: str) -> Any:
        return json.loads(self.run(self.python, "-m", "peer", *arguments, "--json"))

    def locate_share(self, backend: str) -> str:
        path = f"{self.drive}/net"
        return path if backend == "folder" else f"file:///{path.lstrip('/')}.git"


@pytest.fixture
def drive() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir=Path(LAB, "x"), ignore_cleanup_errors=True) as directory:
        yield Path(directory).resolve()


@pytest.fixture(params=["folder", "git"])
def machines(request: pytest.FixtureRequest, drive: Path) -> tuple[Machine, Machine]:
    linux = Machine("linux", (), sys.executable, str(drive))
    launcher = (str(Path(__file__).with_name("lab.sh")), "run")
    windows = Machine("win32", launcher, "python", f"X:/{drive.name}")
    run_git(drive, "init", "--bare", "net.git")
    share = windows.locate_share(request.param)
    windows.run_peer("init", share, "--as", windows.name, "--no-passphrase", "--every=never")
    code = windows.run_peer("member", "invite", linux.name)["code"]
    linux.run_peer("join", linux.locate_share(request.param), "--code", code, "--every=never")
    for machine in (windows, linux, windows):
        machine.run_peer("tick")
    return linux, windows


def test_encrypted_message_and_attachment_arrive_intact_in_each_direction(
    machines: tuple[Machine, Machine], drive: Path
) -> None:
    content = bytes(range(256)) * 1_000 + b"\r\n"
    (drive / "menü.bin").write_bytes(content)
    for sender, recipient in (machines, machines[::-1]):
        path = f"{sender.drive}/menü.bin"
        sender.run_peer("send", recipient.name, TEXT, "--attach", path)
        recipient.run_peer("tick")
        [received] = [message for message in recipient.run_peer("inbox") if message["text"] == TEXT]
        (drive / f"from-{sender.name}").mkdir()
        recipient.run_peer(
            "message", "show", received["id"], "--save", f"{recipient.drive}/from-{sender.name}"
        )
        assert (drive / f"from-{sender.name}" / "menü.bin").read_bytes() == content


@pytest.mark.extensions("coding")
def test_repository_task_is_completed_and_merged_in_each_direction(
    machines: tuple[Machine, Machine], drive: Path
) -> None:
    (drive / "engine.py").write_text(_ENGINE)
    linux, windows = machines
    windows.run_peer("squad", "add", "dev", linux.name, windows.name)
    windows.run_peer("config", "set", "work.worker", "yes")
    for machine in machines:
        engine = f'"{machine.python}" "{machine.drive}/engine.py"'
        machine.run_peer("config", "set", "engines.append", engine)
        machine.run_peer("config", "set", "work.normal", "append")
        machine.run_peer("tick")
    linux.run_peer("tick")  # This reads the heartbeat in which Windows offers to work.

    for submitter, worker in (machines, machines[::-1]):
        repository = f"{submitter.drive}/shop-{submitter.name}"
        file = drive / f"shop-{submitter.name}" / "systems.txt"
        newline = "\r\n" if submitter is windows else "\n"
        submitter.run("git", "init", repository)
        file.write_text("start\n", newline=newline)
        git = ("git", "-C", repository)
        submitter.run(*git, "config", "user.name", "kay")
        submitter.run(*git, "config", "user.email", "kay@example.org")
        submitter.run(*git, "add", ".")
        submitter.run(*git, "commit", "-m", "Start")

        task = submitter.run_peer("do", "--on", worker.name, "--repo", repository, TEXT)
        for _ in range(30):
            worker.run_peer("tick")
            submitter.run_peer("tick")
            task = submitter.run_peer("task", "show", task["id"])
            if task["state"] in ("done", "failed"):
                break
        assert task["state"] == "done", json.dumps(task)
        with chdir(file.parent):
            submitter.run_peer("task", "accept", task["id"])
            submitter.run_peer("task", "merge")
        assert file.read_text() == f"start\n{worker.name}\n"
