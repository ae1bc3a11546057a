"""Start a child as the root of its own process tree, and end that tree later.

On Windows, a tree is a Job Object, which ends with the process that started it. Windows cannot ask
a program without a window to exit, so both signals end the tree at once.

Elsewhere, a tree is a process group, which outlives its parent. It can be recorded in an empty
file named `PREFIX.PID:START`, which the tree inherits open and locked. The data is in the name
because the tree cannot change that. PIDs are reused, so `find_recorded_groups` requires evidence
that a group is still the recorded one.
"""

from __future__ import annotations

import glob
import os
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NoReturn, cast
from weakref import WeakKeyDictionary

from peer.platform.locks import is_locked, try_lock
from peer.platform.processes import (
    describe_process,
    is_process_running,
    list_open_files,
    list_pids,
)
from peer.platform.shell import CMD_OPTIONS

if TYPE_CHECKING:
    from peer.platform.forking import SpareProcess

CAN_LEAVE_PROCESS_TREE = sys.platform != "win32"
CAN_INHERIT_LOCKS = sys.platform != "win32"

if sys.platform == "win32":
    import ctypes

    from peer.platform.job_objects import CREATE_SUSPENDED, JobObject

    # Without these `creationflags`, each child of a process without a console opens a window.
    NO_WINDOW = 0 if ctypes.windll.kernel32.GetConsoleCP() else subprocess.CREATE_NO_WINDOW
    _DETACHED = subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP
    _jobs: WeakKeyDictionary[subprocess.Popen[bytes], JobObject] = WeakKeyDictionary()
else:
    NO_WINDOW = 0
_spares: list[SpareProcess] = []  # This process's child that waits for its command, if it has one.


class GroupRecord:
    """The record of a process group that is about to start. Close it after the start.

    Attributes:
        descriptor: The locked file for the group to inherit, or None if nothing is recorded.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self.descriptor = _create_record(prefix) if prefix and CAN_INHERIT_LOCKS else None

    def set_leader(self, pid: int) -> None:
        """Name the record after the group's first process."""
        if self.descriptor is not None:
            with suppress(OSError):
                os.rename(self._prefix, f"{self._prefix}.{describe_process(pid)}")

    def close(self) -> None:
        """Leave the record to its group, or delete it if none has started."""
        if self.descriptor is not None:
            os.close(self.descriptor)
            with suppress(OSError):
                os.unlink(self._prefix)


def get_detached_options() -> dict[str, Any]:
    """Return the `Popen` options that separate a child from the terminal and its Ctrl-C."""
    if sys.platform == "win32":
        return {"creationflags": _DETACHED}
    else:
        return {"start_new_session": True}


def get_process_group_options() -> dict[str, Any]:
    """Return the `Popen` options for a child that shares the terminal, but not its Ctrl-C."""
    if sys.platform == "win32":
        return {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP | NO_WINDOW}
    else:
        return {"process_group": 0}


def keep_spare(spare: SpareProcess) -> None:
    """Let `start_process_tree` use a forked child for the first command that the child can run."""
    _spares[:] = [spare]


def discard_spare() -> None:
    """End the child of `keep_spare`, unless it has been used."""
    while _spares:
        _spares.pop().discard()


def _start_spare(
    command: Sequence[str], inherited: Sequence[int], options: Mapping[str, Any]
) -> subprocess.Popen[bytes] | None:
    has_pipes = all(options.get(name) == subprocess.PIPE for name in ("stdin", "stdout", "stderr"))
    if _spares and has_pipes and list(command[: len(_spares[0].command)]) == _spares[0].command:
        spare = _spares.pop()
        with suppress(OSError):  # It was killed while it waited.
            spare.start(command, options["cwd"], options["env"], inherited)
            return cast("subprocess.Popen[bytes]", spare)
    return None


def start_process_tree(
    command: Sequence[str], *, lock_fd: int | None = None, record_prefix: str = "", **options: Any
) -> subprocess.Popen[bytes]:
    """Start a detached child that `signal_process_tree` can end with all of its descendants.

    Args:
        command: A result of `resolve_command`.
        lock_fd: The descriptor of a lock for the child to inherit, if `CAN_INHERIT_LOCKS`.
        record_prefix: The start of the path at which the process group is recorded, if any.
        options: Further options of `Popen`.

    Raises:
        OSError: The program cannot be started.
    """
    if sys.platform == "win32":
        job = JobObject()
        flags = _DETACHED | CREATE_SUSPENDED
        process = subprocess.Popen(format_windows_command(command), creationflags=flags, **options)
        try:
            job.adopt_process(process.pid)
        except OSError:
            with process:
                process.kill()
            raise
        _jobs[process] = job
        return process
    else:
        with closing(GroupRecord(record_prefix)) as record:
            inherited = [fd for fd in (lock_fd, record.descriptor) if fd is not None]
            process = _start_spare(command, inherited, options) or subprocess.Popen(
                command, start_new_session=True, pass_fds=inherited, **options
            )
            record.set_leader(process.pid)
        return process


@contextmanager
def tie_process_tree(root_pid: int) -> Iterator[None]:
    """End a tree from `start_process_tree` at once if this process is killed within the block.

    Raises:
        OSError: The shell that waits for this process cannot be started.
    """
    if sys.platform == "win32":
        yield  # The tree's job object ends with this process.
    else:
        # Nothing is ever written to the pipe, so `read` returns when this process has died.
        script = 'read -r line; kill -s TERM -- "-$0" && sleep 2 && kill -s KILL -- "-$0"'
        with subprocess.Popen(
            ["/bin/sh", "-c", script, str(root_pid)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={"PATH": os.defpath},
            start_new_session=True,
        ) as guard:
            try:
                yield
            finally:
                guard.kill()


def format_windows_command(command: Sequence[str]) -> str:
    """Return a Windows command line. A script for cmd.exe keeps its quotes unescaped."""
    if tuple(command[1:-1]) == CMD_OPTIONS:
        return f'{subprocess.list2cmdline(command[:-1])} "{command[-1]}"'
    return subprocess.list2cmdline(command)


def start_background_process(
    command: Sequence[str],
    directory: str | None,
    environment: Mapping[str, str],
    *,
    has_pipes: bool = False,
) -> subprocess.Popen[bytes]:
    """Start a child that outlives this process and its terminal.

    It has no input or output, unless it `has_pipes` as its stdin and stdout.

    Raises:
        OSError: The program cannot be started.
    """
    options: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    options |= {"cwd": directory, "env": environment}
    options |= dict.fromkeys(("stdin", "stdout") if has_pipes else (), subprocess.PIPE)
    if sys.platform == "win32":
        # An SSH server or an editor may run this process in a job, and may forbid leaving it.
        with suppress(PermissionError):
            flags = _DETACHED | subprocess.CREATE_BREAKAWAY_FROM_JOB
            return subprocess.Popen(command, creationflags=flags, **options)
    return subprocess.Popen(command, **options, **get_detached_options())


def replace_process(command: Sequence[str]) -> NoReturn:
    """Run a command in place of this process, so that the parent gets its exit code."""
    if sys.platform == "win32":
        # On Windows, `execv` would report success at once, and split arguments at their spaces.
        os._exit(subprocess.call(command, creationflags=NO_WINDOW))
    else:
        os.execv(command[0], list(command))


def signal_process_tree(process: subprocess.Popen[bytes], signal_number: int) -> None:
    """Signal a child and its descendants, ignoring those that have already exited.

    Args:
        process: A result of `start_process_tree`. A child with `get_detached_options` is accepted
            too, but on Windows its descendants then end only with the caller's own tree.
        signal_number: `TERMINATE` or `KILL`.
    """
    if sys.platform == "win32":
        with suppress(OSError):
            (_jobs.get(process) or process).terminate()
    else:
        signal_process_group(process.pid, signal_number)


def signal_process_group(group_id: int, signal_number: int) -> bool:
    """Signal a process group other than the caller's, and return whether that worked."""
    if sys.platform != "win32" and group_id > 1 and group_id != os.getpgrp():
        with suppress(OSError):
            os.killpg(group_id, signal_number)
            return True
    return False


def get_process_group(pid: int) -> int | None:
    """Return the ID of a process's group, or None if it has exited or the system has no groups."""
    if sys.platform != "win32":
        with suppress(OSError):
            return os.getpgid(pid)
    return None


def find_recorded_groups(record_prefix: str, known_pids: Collection[int] = ()) -> list[int]:
    """Return the IDs of the recorded process groups that are still running.

    A group counts if its leader has the recorded start time, or if a member has the record open or
    is in `known_pids`. Where the process table is hidden, it counts while the record is locked.

    Args:
        record_prefix: The prefix that was passed to `start_process_tree`.
        known_pids: Processes that are known to descend from the recorded ones.
    """
    group_ids = []
    for path in _list_records(record_prefix):
        leader = path.rpartition(".")[2]
        pid, _, start_time = leader.partition(":")
        if not (pid.isdecimal() and signal_process_group(group_id := int(pid), 0)):
            continue
        if not start_time:
            is_recorded = _is_record_locked(path)
        else:
            is_recorded = any(
                member in known_pids
                or describe_process(member) == leader
                or os.path.realpath(path) in list_open_files(member)
                for member in list_pids()
                if get_process_group(member) == group_id and is_process_running(member)
            )
        if is_recorded:
            group_ids.append(group_id)
    return group_ids


def delete_group_records(record_prefix: str) -> None:
    """Delete the records that `start_process_tree` has created with a prefix."""
    for path in (record_prefix, *_list_records(record_prefix)):
        with suppress(OSError):
            os.unlink(path)


def _list_records(prefix: str) -> list[str]:
    return glob.glob(f"{glob.escape(prefix)}.*") if prefix else []


def _create_record(path: str) -> int | None:
    """Create and lock a record, or return None, so that a task can start on a full disk."""
    try:
        os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError:
        return None
    with suppress(OSError):
        try_lock(descriptor)
    return descriptor


def _is_record_locked(path: str) -> bool:
    with suppress(OSError), open(path, "rb") as file:
        return is_locked(file.fileno())
    return False
