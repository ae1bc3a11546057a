"""Tell a fault of the local machine, such as a full disk, from a failure of a task.

Any step that fails asks `diagnose_failure`, which tests the machine. A task's own output is never
evidence, so a task cannot talk its way to free attempts. A confirmed fault is stored as a problem.
While it lasts, nothing starts here and heartbeats state it. Every tick tests whether it has ended.

A fault is a clause that follows the machine's name.
"""

from __future__ import annotations

import errno
import tempfile
from contextlib import suppress
from threading import Thread

from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.engines.resource_limits import MIN_FLOOR_BYTES, parse_limits
from peer.engines.settings import WORK
from peer.engines.state_keys import SANDBOX_PROBE
from peer.home.local_peer import LocalPeer
from peer.home.storage.reserve import fill_reserve, release_reserve
from peer.platform import disks
from peer.platform.files import sync_file
from soma_protocol.errors import HomeError, MachineFaultError, SomaError

LOW_DISK = "is out of disk space"
NO_INODES = "is out of inodes"
OVER_QUOTA = "is over its disk quota"
READ_ONLY = "has a read-only disk"
IO_ERROR = "has a failing disk"
NO_PROCESSES = "is unable to start processes"
BROKEN_GIT = "has no working git"
BROKEN_SANDBOX = "has a broken sandbox"
MIN_FREE_INODES = 500

_REMEDIES = {
    LOW_DISK: "free up space on its disks",
    NO_INODES: "delete files from its disk",
    OVER_QUOTA: "free up space or raise the quota",
    READ_ONLY: "remount the disk as writable",
    IO_ERROR: "check the disk",
    NO_PROCESSES: "end some of its processes",
    BROKEN_GIT: "install git 2.38 or newer",
    BROKEN_SANDBOX: "run `peer doctor --fix` on it",
}
_FAULTS_BY_ERRNO = {
    errno.ENOSPC: LOW_DISK,
    errno.EDQUOT: OVER_QUOTA,
    errno.EROFS: READ_ONLY,
    errno.EIO: IO_ERROR,
    errno.EAGAIN: NO_PROCESSES,
    errno.ENOMEM: NO_PROCESSES,
    errno.ENFILE: NO_PROCESSES,
}
_PROBE_BYTES = 64 << 10
_RESIDENT_RESERVE_BYTES = 32 << 20
_RESERVE_BYTES = 2 << 20  # Scheduled ticks write far less than a service.


def describe_remedy(fault: str) -> str:
    """Return the fix for a fault of any machine."""
    return _REMEDIES.get(fault, "check that machine")


def describe_reported_fault(fault: str) -> str:
    """Return the fault in a heartbeat if it is a known one, because the field is free text."""
    return fault if fault in _REMEDIES else "cannot work"


def list_disk_floors(peer: LocalPeer) -> dict[str, int]:
    """Return the bytes that must stay free for each directory to which tasks write."""
    if peer.folder is None:
        return {}
    limits = parse_limits(peer.settings[WORK].limits)
    floors = {
        peer.folder: limits.compute_floor_bytes(disks.read_disk_space(peer.folder).total_bytes)
    }
    with suppress(OSError):  # No candidate is writable.
        floors.setdefault(tempfile.gettempdir(), min(MIN_FLOOR_BYTES, floors[peer.folder]))
    return floors


def assess_disk(space: disks.DiskSpace, floor_bytes: int) -> str:
    """Return the fault of a disk, or "" if it has none."""
    if space.is_read_only:
        return READ_ONLY
    if space.free_bytes < floor_bytes:
        return LOW_DISK
    return NO_INODES if space.free_inodes < MIN_FREE_INODES else ""


def _find_disk_fault(peer: LocalPeer) -> str:
    for path, floor_bytes in list_disk_floors(peer).items():
        if fault := assess_disk(disks.read_disk_space(path), floor_bytes):
            return fault
    return ""


def _load_fault(peer: LocalPeer) -> str:
    return min(peer.home.problems.get_subjects("machine_fault"), default="")


def get_fault(peer: LocalPeer) -> str:
    """Return the fault that keeps work from starting here, or "". This is cheap."""
    return _load_fault(peer) or _find_disk_fault(peer)


def review_fault(peer: LocalPeer) -> str:
    """Record a new fault of the disk or the end of any fault, and return the current one or ""."""
    stored = _load_fault(peer)
    fault = _find_disk_fault(peer)
    if stored and not fault:
        needs_git = stored in (BROKEN_GIT, NO_PROCESSES)
        fault = _probe_machine(peer, uses_git=needs_git, uses_sandbox=stored == BROKEN_SANDBOX)
    if fault != stored:
        _store_fault(peer, fault)
    return fault


def keep_reserve(peer: LocalPeer) -> None:
    """Set space aside for a full disk, unless that would itself bring the disk near its floor."""
    if peer.folder is None or _load_fault(peer):
        return
    floor_bytes = list_disk_floors(peer)[peer.folder]
    # Releasing it must not look like a repair.
    size = min(_RESIDENT_RESERVE_BYTES if peer.is_resident else _RESERVE_BYTES, floor_bytes // 2)
    space = disks.read_disk_space(peer.folder)
    if space.free_bytes > floor_bytes + 2 * size and space.free_inodes > 2 * MIN_FREE_INODES:
        fill_reserve(peer.folder, size)


def diagnose_failure(
    peer: LocalPeer,
    error: BaseException | None = None,
    *,
    uses_git: bool = False,
    uses_sandbox: bool = False,
) -> str:
    """Return the fault that explains a failed step, or "" if the machine is not to blame.

    Args:
        peer: The local peer.
        error: The step's exception, which may reveal a fault that has already ended.
        uses_git: Whether to test git too.
        uses_sandbox: Whether to test a sandbox that has worked before, which takes a second.
    """
    if peer.folder is None:
        return ""
    fault = _find_disk_fault(peer) or _probe_machine(
        peer, uses_git=uses_git, uses_sandbox=uses_sandbox
    )
    if fault:
        _store_fault(peer, fault)
    return fault or _classify_error(error)


def raise_if_faulty(peer: LocalPeer, error: BaseException, *, uses_git: bool) -> None:
    """Raise MachineFaultError if the machine is to blame for an exception."""
    if fault := diagnose_failure(peer, error, uses_git=uses_git):
        if isinstance(error, MachineFaultError):
            raise error
        raise MachineFaultError(fault, describe_remedy(fault)) from error


def record_fault_incident(peer: LocalPeer, task: Task, fault: str) -> None:
    """Note for the report that a fault has held up a task, if the home can be written."""
    verb, _, rest = fault.partition(" ")
    with suppress(HomeError), peer.home.db.atomic():
        record_incident(peer, task, "fault", f"{'was' if verb == 'is' else 'had'} {rest}")


def _store_fault(peer: LocalPeer, fault: str) -> None:
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    with suppress(HomeError), peer.home.db.atomic():
        problems.resolve_all("machine_fault", now_ms, keep=[fault])
        if fault:
            text = f"{peer.name} {fault}, so it starts no tasks or checks"
            problems.open("machine_fault", "warn", text, describe_remedy(fault), now_ms, fault)


def _classify_error(error: BaseException | None) -> str:
    while error is not None:
        if isinstance(error, MachineFaultError):
            return error.fault
        if isinstance(error, OSError) and error.errno in _FAULTS_BY_ERRNO:
            return _FAULTS_BY_ERRNO[error.errno]
        if (name := getattr(error, "sqlite_errorname", "")).startswith("SQLITE_IOERR"):
            return IO_ERROR
        if name == "SQLITE_FULL":
            return LOW_DISK
        error = error.__cause__
    return ""


def _probe_machine(peer: LocalPeer, *, uses_git: bool, uses_sandbox: bool) -> str:
    """Try what every task needs, and return the first fault or ""."""
    # Deferred: idle ticks load this module.
    from peer.coding.tasks.git.command import Git
    from peer.engines.sandbox.probe import find_missing_programs, run_probe

    if peer.folder is None:
        return ""
    if fault := _probe_disk(peer, peer.folder):
        return fault
    try:
        Thread().start()  # Threads count towards the limit on processes.
        if uses_git:
            Git.isolated(peer.folder).run("version")
    except RuntimeError:
        return NO_PROCESSES
    except (OSError, SomaError) as error:
        return _classify_error(error) or BROKEN_GIT
    is_expected = peer.settings[WORK].sandbox == "on" and peer.home.state.has(SANDBOX_PROBE)
    if uses_sandbox and is_expected and (find_missing_programs() or run_probe(peer)):
        return BROKEN_SANDBOX
    return ""


def _probe_disk(peer: LocalPeer, folder: str) -> str:
    # Only a write reveals a quota, and the released reserve must not pass for a repair.
    size = 2 * _RESIDENT_RESERVE_BYTES if _load_fault(peer) == OVER_QUOTA else _PROBE_BYTES
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(bytes(size))
            file.flush()
            sync_file(file.fileno())
    except OSError as error:
        release_reserve(folder)
        return _classify_error(error)
    return ""


def count_fault_declines(peer: LocalPeer, task: Task) -> tuple[str, int]:
    """Return the worker whose fault a task waits for, and how often it has declined the task.

    The result is a short name and a count, or ("", 0). It is the same on a replica.
    """
    if (task.state, task.reason_code) != ("waiting", "machine_fault"):
        return "", 0
    names = [
        peer.short_name(attempt.worker or peer.address)
        for attempt in peer.home[TaskStore].list_attempts(task)
        if attempt.outcome == "declined"
    ]
    return (names[-1], names.count(names[-1])) if names else ("", 0)
