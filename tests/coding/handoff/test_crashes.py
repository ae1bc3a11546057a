"""Kill `peer handoff` and `peer handoff back` before each durable write and each git command.

After every kill, the user repeats the command. The agent is a script, and runs without a sandbox.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from peer.coding.handoff import prepare
from peer.coding.handoff.source import HandoffSource
from peer.coding.tasks.storage.options import SourceSession, TaskOrigin
from peer.engines.interface.conversation import Conversation, ConversationEntry
from tests.crash.processes import Job, Strace, run_in_fork
from tests.support.harness.in_process import run_command
from tests.support.repositories import FINISH
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.parametrize("syscall", ["fdatasync", "rename", "vfork"]),
]

DECISION = "Round half to even."
HAND_OFF = "handoff scout --engine hand --yes"
TAKE_BACK = "handoff back --yes"


class RoundTrip:
    """A handoff from core to scout, in which each command is a process of its own."""

    def __init__(self, shop: RepositoryPeer, scratch: Path) -> None:
        self.shop = shop
        self._scratch = scratch

    def run(self, command: str, name: str = "core") -> Any:
        """Run a command successfully, and return its JSON document if it prints one."""
        result = run_in_fork(self._make_job(command, name))
        assert result.output, result
        return json.loads(result.output["stdout"]) if "--json" in command else None

    def finish_task(self) -> None:
        """Let scout do the task, without any further help from core."""
        self.run("tick", "scout")
        self.run("work", "scout")
        assert [task["state"] for task in self.run("task list --all --json", "scout")] == ["done"]

    def kill_everywhere(self, command: str, syscall: str) -> Iterator[None]:
        """Yield after a kill at each occurrence of a system call, each from the current state."""
        cli = self.shop.cli
        strace = Strace(self._scratch, cli.home, cli.share)
        if strace.unavailable_reason:
            pytest.skip(strace.unavailable_reason)
        saved = shutil.copytree(cli.base, self._scratch / "saved", symlinks=True)
        for number in count(1):
            injection = f"{syscall}:signal=KILL:when={number}"
            if not strace.run(self._make_job(command, "core"), injection).killed:
                assert number > 1
                return
            print(injection)
            yield
            shutil.rmtree(cli.base)
            shutil.copytree(saved, cli.base, symlinks=True)

    def read_repository(self) -> dict[str, bytes]:
        """Return all files of the user's repository, including those in `.git`."""
        paths = filter(Path.is_file, self.shop.repo.rglob("*"))
        return {str(path.relative_to(self.shop.repo)): path.read_bytes() for path in paths}

    def _make_job(self, command: str, name: str) -> Job:
        def job(report: Any) -> None:
            environment = self.shop.cli.environment | {"PEER_NAME": name}
            code, stdout, stderr = run_command(command.split(), b"", environment, self.shop.repo)
            assert code == 0, stderr
            report(stdout=stdout.decode())

        return job


@pytest.fixture
def trip(
    squad: RemoteSquad, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> RoundTrip:
    shop = squad.shop
    for peer in (squad.submitter, squad.coordinator, squad.worker):
        peer.home.close()
    source = HandoffSource(str(shop.repo), SourceSession(0, "codex", "thread"))
    conversation = Conversation([ConversationEntry("user", DECISION)])
    monkeypatch.setattr(prepare, "select_source", lambda *_: source)
    monkeypatch.setattr(prepare, "export_conversation", lambda *_: conversation)
    monkeypatch.setattr(TaskOrigin, "requires_sandbox", False)
    (shop.repo / "draft").write_text("1\n2\n3\n")
    shop.script.write_text(
        f'printf "%s\\0" "$1" >>{shop.prompts}; echo 4 >>draft; mv price.txt cost.txt; {FINISH}'
    )
    return RoundTrip(shop, tmp_path_factory.mktemp("kills"))


def test_killed_handoff_is_delivered_once_when_repeated(trip: RoundTrip, syscall: str) -> None:
    before = trip.read_repository()
    for _ in trip.kill_everywhere(HAND_OFF, syscall):
        trip.run(HAND_OFF)
        trip.finish_task()
        assert [DECISION in prompt for prompt in trip.shop.list_prompts()] == [True]
        assert trip.read_repository() == before


def test_killed_return_changes_every_file_or_none(trip: RoundTrip, syscall: str) -> None:
    trip.run(HAND_OFF)
    trip.finish_task()
    (trip.shop.repo / "draft").write_text("0\n1\n2\n3\n")
    before = trip.read_repository()
    after = before | {"draft": b"0\n1\n2\n3\n4\n"}
    after["cost.txt"] = after.pop("price.txt")
    for _ in trip.kill_everywhere(TAKE_BACK, syscall):
        assert trip.read_repository() in (before, after)
        trip.run(TAKE_BACK)
        assert trip.read_repository() == after
        assert not trip.run("task list --json")
