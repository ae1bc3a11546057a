"""A fault of the machine costs a task with a repository neither an attempt nor its work."""

from __future__ import annotations

import errno
import os
from contextlib import AbstractContextManager, ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

import pytest

from peer.coding.code.workspace import worktree
from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.progress.assess import assess_progress
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.worker import fault_handling
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HomeError
from tests.support.homes import tasks as homes
from tests.support.tasks.faults import assert_unharmed, fake_disks
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["fake_disks", "shop", "squad"]

CHANGE = "echo 12 >cost; echo ok"


def locate_filler(peer: LocalPeer) -> Path:
    return Path(peer.folder or "", "disk-filler")


@pytest.mark.integration
def test_result_waits_for_space_on_the_coordinator(squad: RemoteSquad) -> None:
    """FAULT-1."""
    task = squad.submit(CHANGE)
    squad.step(squad.coordinator, squad.worker)
    locate_filler(squad.coordinator).touch()
    squad.step(squad.coordinator)
    waiting = homes.get_task(squad.coordinator, task.id)
    progress = assess_progress(squad.coordinator, waiting)
    assert (waiting.state, progress.state, progress.machine) == ("merging", "stalled", "scout")
    locate_filler(squad.coordinator).unlink()
    squad.run_night(task)
    assert_unharmed(squad.submitter, task, squad.coordinator)
    assert squad.shop.list_outcomes(task) == ["landed"]


def fail_once(module: Any, name: str, errors: dict[str, int]) -> AbstractContextManager[object]:
    """Make a function fail with its code in `errors`, which the failure removes."""
    original = getattr(module, name)

    def call(*arguments: Any) -> Any:
        if code := errors.pop(name, 0):
            raise HomeError("cannot write") from OSError(code, os.strerror(code))
        return original(*arguments)

    return patch.object(module, name, call)


@pytest.mark.integration
def test_agent_runs_once_despite_a_failed_system_call_in_each_step(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """FAULT-1."""
    task = squad.submit(f"echo run >>{tmp_path}/runs; {CHANGE}")
    errors = {
        "create_checkout": errno.EAGAIN,
        "take_snapshot": errno.EDQUOT,
        "_pack_result": errno.EIO,
        "import_result": errno.EROFS,
        "store_attachments": errno.ENOSPC,
    }
    with ExitStack() as patches, patch.object(fault_handling, "sleep_ms", Mock()):
        for name in errors:
            module = worktree if name in ("create_checkout", "take_snapshot") else artifacts
            patches.enter_context(fail_once(module, name, errors))
        squad.run_night(task)
    assert not errors
    assert (tmp_path / "runs").read_text() == "run\n"
    assert squad.shop.reload(task).failed_attempts == 0


@pytest.mark.integration
@pytest.mark.parametrize("stage", ["baseline", "agent", "check"])
def test_command_that_fails_on_a_full_disk_waits_for_the_repair(
    shop: RepositoryPeer, tmp_path: Path, stage: str
) -> None:
    """FAULT-1."""
    filler = locate_filler(shop.peer)
    fail = f"if mkdir {tmp_path}/once; then touch {filler}; fi; test ! -e {filler} || exit 1"
    check = {"baseline": fail, "agent": "true", "check": f"test -e cost || exit 0; {fail}"}[stage]
    shop.commit_files({".peer.toml": f"check = '{check}'"})
    task = shop.add_task()
    shop.run_merge_queues()
    shop.run_agents(f"{fail}; {CHANGE}" if stage == "agent" else CHANGE)
    shop.run_merge_queues()
    assert assess_progress(shop.peer, shop.reload(task)).state == "stalled"
    filler.unlink()
    assert not faults.review_fault(shop.peer)
    shop.run_until_idle(CHANGE)
    assert_unharmed(shop.peer, task, shop.peer)
    assert len(shop.list_prompts()) == 1 + (stage == "agent")


@pytest.mark.integration
def test_broken_git_is_a_fault_until_it_works_again(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_merge_queues()
    with patch("peer.coding.tasks.git.command.find_program", return_value=None):
        shop.run_agents(CHANGE)
        assert faults.review_fault(shop.peer) == faults.BROKEN_GIT
    assert not faults.review_fault(shop.peer)
    shop.run_until_idle(CHANGE)
    assert_unharmed(shop.peer, task, shop.peer)


@pytest.mark.integration
def test_agent_that_only_claims_a_full_disk_loses_its_attempt(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle("echo 'fatal: write: No space left on device'; exit 1")
    assert shop.reload(task).failed_attempts


@pytest.mark.integration
def test_task_fails_when_disks_fill_wherever_it_runs(squad: RemoteSquad) -> None:
    """LIMIT-1."""
    task = squad.submit("touch ../../../disk-filler; exit 1", on="")
    for _ in range(3):
        squad.step(squad.coordinator, squad.worker)
        locate_filler(squad.coordinator).unlink(missing_ok=True)
        locate_filler(squad.worker).unlink(missing_ok=True)
    squad.run_night(task, state="failed")
    assert squad.shop.reload(task).reason_code == "limit_exceeded"


@pytest.mark.integration
def test_fault_that_an_agent_outlasts_is_reported(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle(f"touch {locate_filler(shop.peer)}; {CHANGE}")
    locate_filler(shop.peer).unlink()
    shop.run_merge_queues()
    assert_unharmed(shop.peer, task, shop.peer)


@pytest.mark.integration
def test_hostile_files_that_imitate_a_fault_do_not_repeat_forever(shop: RepositoryPeer) -> None:
    """Git's messages quote file names, which can end like the message for a full disk."""
    task = shop.add_task()
    shop.run_merge_queues()
    error = HomeError("cannot save")
    error.__cause__ = OSError(errno.ENOSPC, "")
    with (
        patch.object(worktree, "take_snapshot", side_effect=[*[error] * 200, SystemExit]),
        patch.object(fault_handling, "_wait_for_repair", return_value=True),
    ):
        for _ in range(4):
            shop.run_agents(CHANGE)
            if shop.reload(task).failed_attempts:
                break
            homes.end_backoff(shop.peer, task, shop.peer.clock.wall_ms())
    assert shop.reload(task).failed_attempts
