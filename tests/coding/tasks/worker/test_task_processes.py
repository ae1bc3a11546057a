"""A task's descendants end after `task cancel`, a halt or the death of its worker."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from peer.platform.processes import (
    KILL,
    is_process_running,
    read_command_line,
    signal_process,
)
from peer.platform.programs import find_program
from tests.support.polling import wait_until
from tests.support.portable_account import PortableAccount, open_account

pytestmark = pytest.mark.slow
WITHOUT_PROC = ("unshare", "-rm", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh")


def kill_workers(account: PortableAccount) -> None:
    workers = [pid for pid in account.list_pids() if "work" in read_command_line(pid)]
    assert workers
    for pid in workers:
        signal_process(pid, KILL)
    wait_until(lambda: not any(map(is_process_running, workers)))


@pytest.mark.parametrize("is_halt", [False, True])
def test_stop_and_halt_end_a_descendant_without_the_task_id(tmp_path: Path, is_halt: bool) -> None:
    with open_account(tmp_path) as account:
        task_id = account.start_job()
        ((pid, _),) = account.list_job_runs()
        assert is_process_running(pid)
        account(*(["halt"] if is_halt else ["task", "cancel", task_id]))
        wait_until(lambda: not is_process_running(pid))


def test_task_of_a_killed_worker_runs_again_but_never_twice_at_once(tmp_path: Path) -> None:
    with open_account(tmp_path) as account:
        account.start_job()
        kill_workers(account)
        account("tick")
        wait_until(lambda: len(account.list_job_runs()) == 2)
        assert [is_alone for _, is_alone in account.list_job_runs()] == [True, True]


@pytest.mark.posix
def test_halt_ends_the_program_of_a_killed_worker_without_a_process_table(tmp_path: Path) -> None:
    if not find_program("unshare") or subprocess.run([*WITHOUT_PROC, "true"]).returncode:
        pytest.skip("needs a mount namespace")
    with open_account(tmp_path, WITHOUT_PROC) as account:
        account.start_job()
        ((pid, _),) = account.list_job_runs()
        kill_workers(account)
        assert is_process_running(pid)
        account("halt")
        account("tick")
        wait_until(lambda: not is_process_running(pid))
