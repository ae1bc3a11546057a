"""Enforce the limits of one attempt or check on time, memory, processes and disk space.

Ordinary users cannot rely on cgroups, so the processes are polled. Each process on the machine is
examined once, and files are measured only after a disk has fallen below its floor. A run is blamed
for a full disk if its own files account for most of the loss. Otherwise the machine has a fault,
and the run may continue, because it can often still finish.
"""

from __future__ import annotations

from peer.coding.tasks.lifecycle import faults
from peer.engines.resource_limits import parse_limits
from peer.engines.settings import WORK
from peer.home.caller import TASK_VARIABLE
from peer.home.clock import SystemClock
from peer.home.local_peer import LocalPeer
from peer.home.storage.reserve import make_room
from peer.platform import disks, processes
from peer.platform.process_trees import get_process_group
from soma_protocol.records import record

PROCESS_INTERVAL_MS = 2_000
MINUTE_MS = 60_000
_DISK_INTERVAL_MS = 200
_MAX_STEP_MS = 30_000  # A longer gap between two polls means that the machine slept.
_TIMESTAMP_SLACK_MS = 20  # File systems use a coarse clock.
_MEMORY_PERCENT = 75
_SCARCE_MEMORY_PERCENT = 10


@record
class ExceededLimit:
    """A limit that a run has reached.

    Attributes:
        key: Its name in `work.limits`.
        description: Its name and value, such as "the time limit of 240 min".
        message: A clause about the run, which also names the machine and the fix.
    """

    key: str
    description: str
    message: str


class ResourceMonitor:
    """The resource use of one attempt or check.

    Attributes:
        directories: The directories to which the run writes. Callers add to them.
        roots: The PIDs of the process trees that it has started. Callers add to them.
        exceeded: The first limit that it has reached, if any.
        fault: The latest fault that a disk had during the run, or "".
        was_exhausted: Whether a disk was so full that the run's writes may have failed.
        has_disk_filled: Whether a disk that had plenty of space at the start has run low.
    """

    def __init__(self, peer: LocalPeer, name: str, directory: str) -> None:
        """Start measuring the run whose processes have the ID `name` in their environment."""
        self.directories = [directory]
        self.roots: set[int] = set()
        self.exceeded: ExceededLimit | None = None
        self.fault = ""
        self.was_exhausted = self.has_disk_filled = False
        self._peer = peer
        self._name = name
        self._limits = parse_limits(peer.settings[WORK].limits)
        self._clock = SystemClock()
        self._started_at = self._clock.wall_ms() - _TIMESTAMP_SLACK_MS
        self._polled_ms = self._scanned_ms = self._clock.monotonic_ms()
        self._elapsed_ms = 0
        self._floors = faults.list_disk_floors(peer)
        self._initial = {path: disks.read_disk_space(path) for path in self._floors}
        self._measured = dict(self._initial)
        self._known_pids: set[int] = set()
        self._members: set[int] = set()

    def poll(self, *, is_timed: bool = False) -> ExceededLimit | None:
        """Return the limit that the run has reached, if any. It may be called very often.

        Args:
            is_timed: Whether the time since the last call counts towards the time limit.
        """
        now_ms = self._clock.monotonic_ms()
        if self.exceeded or now_ms - self._polled_ms < _DISK_INTERVAL_MS:
            return self.exceeded
        self._elapsed_ms += min(now_ms - self._polled_ms, _MAX_STEP_MS) if is_timed else 0
        self._polled_ms = now_ms
        self.inspect_disks()
        if now_ms - self._scanned_ms >= PROCESS_INTERVAL_MS:
            self._scanned_ms = now_ms
            self._inspect_processes()
        minutes = self._limits.minutes
        if self._elapsed_ms > minutes * MINUTE_MS:
            self._exceed("minutes", f"the time limit of {minutes} min", 2 * minutes)
        return self.exceeded

    def inspect_disks(self) -> None:
        """Update the attributes now. Call it after the run, before its files are deleted."""
        for path, floor_bytes in self._floors.items():
            space = disks.read_disk_space(path)
            if self.exceeded or not (fault := faults.assess_disk(space, floor_bytes)):
                continue
            if self._has_filled_disk(path, space):
                self.blame_for_disk(floor_bytes, lacks_inodes=fault == faults.NO_INODES)
                return
            self.fault = fault
            self.was_exhausted |= space.is_exhausted
            self.has_disk_filled |= self._initial[path].free_bytes - space.free_bytes > floor_bytes
            if path == self._peer.folder:
                make_room(path)

    def blame_for_disk(self, floor_bytes: int = 0, *, lacks_inodes: bool = False) -> None:
        """Record that the run itself has taken a disk below a floor, by default the home's."""
        floor_mb = (floor_bytes or max(self._floors.values())) >> 20
        if lacks_inodes:
            self._exceed("free_disk_mb", "the disk's limit on the number of files", 0)
        else:
            self._exceed("free_disk_mb", f"the disk limit of {floor_mb} MiB free", floor_mb // 2)

    def _has_filled_disk(self, path: str, space: disks.DiskSpace) -> bool:
        floor_bytes = self._floors[path]
        measured = self._measured[path]
        if (
            measured.free_bytes - space.free_bytes < floor_bytes // 8
            and measured.free_inodes - space.free_inodes < faults.MIN_FREE_INODES
        ):
            return False
        self._measured[path] = space
        # Without a sandbox, a run can write anywhere.
        open_files = [
            file for pid in self._list_members() for file in processes.list_written_files(pid)
        ]
        paths = [*open_files, *self.directories]
        size, count = disks.measure_new_files(paths, path, self._started_at)
        initial = self._initial[path]
        # A modest run is not to blame for a disk that was nearly full before.
        if space.free_bytes < floor_bytes:
            return size > max((initial.free_bytes - space.free_bytes) // 2, floor_bytes)
        return count > max((initial.free_inodes - space.free_inodes) // 2, faults.MIN_FREE_INODES)

    def _inspect_processes(self) -> None:
        members = self._list_members()
        if len(members) > (count := self._limits.processes):
            self._exceed("processes", f"the limit of {count} processes", 2 * count)
            return
        limit_mb = self._limits.memory_mb or self._derive_memory_mb()
        if all(
            processes.measure_memory(members, is_exact=is_exact) > limit_mb << 20
            for is_exact in (False, True)
        ):
            self._exceed("memory_mb", f"the memory limit of {limit_mb} MiB", 2 * limit_mb)

    def _derive_memory_mb(self) -> int:
        """Return the default limit. A run may exceed its slot's share until memory is scarce."""
        total, available = processes.read_machine_memory()
        is_scarce = 100 * available < _SCARCE_MEMORY_PERCENT * total
        shares = self._peer.settings[WORK].slots if is_scarce else 1
        return (total * _MEMORY_PERCENT // 100 // shares) >> 20

    def _list_members(self) -> set[int]:
        """Return the run's processes, including those that have left its tree."""
        pids = set(processes.list_pids())
        self._members &= pids
        self.roots &= pids
        for pid in sorted(pids - self._known_pids):
            if (
                get_process_group(pid) in self.roots
                or processes.read_variable(pid, TASK_VARIABLE) == self._name
            ):
                self._members.add(pid)
        self._known_pids = pids
        return self._members

    def _exceed(self, key: str, description: str, suggestion: int) -> None:
        if self.exceeded:
            return
        command = self._limits._replace(**{key: suggestion}).format_command()
        remedy = f"to allow more, run `{command}` there" if suggestion else "free up that disk"
        message = f"reached {description} on {self._peer.name}; {remedy}"
        self.exceeded = ExceededLimit(key, description, message)
        if key != "minutes":  # A grace period would let the run consume even more.
            for pid in self._list_members():
                processes.signal_process(pid, processes.KILL)
