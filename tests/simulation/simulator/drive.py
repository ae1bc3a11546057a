"""The simulated shared drive and each machine's view of it.

`Drive` holds the true contents in a `EditableShare`. A `DriveView` is the shared folder as one
machine has it mounted. A view can show changes late, cache replaced files and missing names, fail
through interceptors, or be partitioned onto a separate copy of the drive. Every call on a view is a
step at which the process can be killed or another action can be interleaved.

Peers access only their own view. Drive faults act on the drive and the views, never on homes. Time
is the world's simulated time. Views follow the contract of `soma_registry.interface` except where a
fault breaks it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from soma_protocol.errors import MissingError, OversizedError, ShareError, SpecialFileError
from soma_protocol.records import record
from soma_registry.interface import Entry, Rank, is_listed, read_sequentially, select_names
from soma_registry.memory import Node
from tests.simulation.simulator.rng import SeededRng
from tests.support.editable_share import EditableShare

MAX_HISTORY = 400
HEARTBEAT = "heartbeat.json"
CALL_MS = 3
_UNLIMITED = 1 << 30

# Called at each step with ("before" or "after", operation, path, data to be written).
StepHook = Callable[[str, str, str, bytes], None]


class Killed(BaseException):
    """Simulated process death; derives from `BaseException` so that handlers cannot catch it."""


class StaleEntry(NamedTuple):
    """An outdated file or folder that a machine still sees at a path, as if from a cache.

    Attributes:
        node: The old content, or None if the path did not exist.
        until_ms: The simulated time at which the view catches up.
        in_listings: Whether directory listings show the old state.
        in_reads: Whether reads return the old state.
    """

    node: Node
    until_ms: int
    in_listings: bool
    in_reads: bool


@record
class Lag:
    """A delay with which one machine sees the changes that other machines make.

    Attributes:
        max_ms: The maximum delay; each change draws its own.
        new: Whether new files are delayed.
        replaced: Whether overwrites and removals are delayed.
        in_listings: Whether directory listings show the old state.
        in_reads: Whether reads return the old state.
    """

    max_ms: int
    new: bool
    replaced: bool
    in_listings: bool
    in_reads: bool


# The normal propagation delays of each drive type, without any fault.
DRIVE_LAGS: dict[str, tuple[Lag, ...]] = {
    "direct": (),
    "git": (),
    "synced": (Lag(max_ms=600_000, new=True, replaced=True, in_listings=True, in_reads=True),),
}


class Drive:
    """The true contents of the simulated shared folder, and the views mounted on it.

    Attributes:
        defers_writes: Whether peers write in batches; see `tests.simulation.simulator.batching`.
        changes: The number of changes so far.
        history: (path, content) of replaced and removed files, newest last.
        partitions: The separate copy used by isolated machines, if there is one.
    """

    def __init__(self, now: Callable[[], int], advance_time: Callable[[int], None]) -> None:
        self.store = EditableShare()
        self.now = now
        self.advance_time = advance_time
        self.defers_writes = False
        self.changes = 0
        self.views: dict[str, DriveView] = {}
        self.history: list[tuple[str, bytes]] = []
        self.partitions: list[EditableShare] = []
        self._files_at_split: dict[str, bytes] = {}

    def mount(self, owner: str, rng: SeededRng) -> DriveView:
        """Create one machine's view of the drive, with the faults that affect all machines."""
        view = DriveView(self, owner, rng)
        views = [*self.views.values()]
        for first in views[:1]:
            existing = first.interceptors.items()
            view.interceptors.update(
                {
                    key: interceptor
                    for key, interceptor in existing
                    if all(other.interceptors.get(key) is interceptor for other in views)
                }
            )
            view.lags = [lag for lag in first.lags if all(lag in other.lags for other in views)]
        self.views[owner] = view
        return view

    def record_change(
        self, view: DriveView | None, store: EditableShare, path: str, before: Node
    ) -> None:
        """Record a change to a path, so that lagging views keep showing the old content.

        Args:
            view: The view that made the change, or None for an external change.
            store: The partition of the drive to change.
            path: The path in the shared folder.
            before: The node that was at the path before the change.
        """
        self.changes += 1
        if isinstance(before, bytes):
            self.history.append((path, before))
            if len(self.history) > MAX_HISTORY:
                del self.history[: MAX_HISTORY // 4]
        for other in self.views.values():
            if other.lags and other is not view and other.store is store:
                other.delay_change(path, before)

    def write_node(self, store: EditableShare, path: str, node: Node) -> bool:
        """Put a file, folder or special file at a path as an external actor (not a peer).

        Args:
            store: The partition of the drive to change.
            path: The path in the shared folder.
            node: Bytes for a file, a dict for a folder, or None for a special file.

        Returns:
            False if a parent of the path is not a folder.
        """
        folder, _, name = path.rpartition("/")
        try:
            nodes = ensure_folder(store, folder)
        except ShareError:
            return False
        before = nodes.get(name)
        nodes[name] = node
        self.record_change(None, store, path, before)
        return True

    def remove_node(self, store: EditableShare, path: str) -> bool:
        """Remove a path and everything under it as an external actor (not a peer).

        Args:
            store: The partition of the drive to change.
            path: The path in the shared folder.

        Returns:
            False if the path did not exist.
        """
        folder, _, name = path.rpartition("/")
        try:
            nodes = store.get_folder_nodes(folder)
        except ShareError:
            return False
        if name not in nodes:
            return False
        removed_files = dict(walk_files(store, path)) if isinstance(nodes[name], dict) else {}
        before = nodes.pop(name)
        self.record_change(None, store, path, before)
        for file_path, data in removed_files.items():
            self.record_change(None, store, file_path, data)
        return True

    def list_files(self, below: str = "") -> dict[str, bytes]:
        """Return the content of every regular file under a folder, keyed by path."""
        return dict(walk_files(self.store, below))

    # ---------------------------------------------------------------------------- partitions

    def split(self, isolated: Sequence[str]) -> None:
        """Partition the drive: move the named views to a separate copy that only they share."""
        if self.partitions:
            return
        side = EditableShare()
        copy_tree(self.store, side)
        self._files_at_split = self.list_files()
        self.partitions = [side]
        for owner in isolated:
            self.views[owner].store = side

    def heal_partition(self, rng: SeededRng) -> None:
        """Merge the partitioned copy back into the drive, as a file sync tool would."""
        for side in self.partitions:
            self._merge(side, rng)
        self.partitions = []
        for view in self.views.values():
            view.store = self.store

    def _merge(self, side: EditableShare, rng: SeededRng) -> None:
        """Merge one copy three ways, keeping the loser of each conflict as a conflict copy."""
        side_files = dict(walk_files(side, ""))
        main_files = self.list_files()
        base_files = self._files_at_split
        copy_folders(side, self.store)
        for path in sorted(side_files.keys() | base_files.keys()):
            side_data = side_files.get(path)
            main_data = main_files.get(path)
            base_data = base_files.get(path)
            if side_data in (base_data, main_data):
                continue
            if side_data is None:
                # A deletion applies only if the other side did not modify the file.
                if main_data == base_data:
                    self.remove_node(self.store, path)
            elif "/" in path and not isinstance(
                peek_node(self.store, path.rpartition("/")[0]), dict
            ):
                continue  # The main side has a file where this side has a folder.
            elif main_data is None or main_data == base_data:
                self.write_node(self.store, path, side_data)
            else:
                winner, loser = (
                    (side_data, main_data) if rng.roll_permille(500) else (main_data, side_data)
                )
                self.write_node(self.store, path, winner)
                self.write_node(self.store, make_conflict_name(path, rng), loser)


class DriveView:
    """One machine's view of the simulated drive; implements the `Share` interface.

    Attributes:
        step: Called before every call and after every write.
        on_write: Called with the path and content of every written file.
        unconfirmed: The (path, bytes) of files in failed batches, until a checker has seen them.
    """

    def __init__(self, drive: Drive, owner: str, rng: SeededRng) -> None:
        self.drive = drive
        self.owner = owner
        self.store = drive.store
        self.lags: list[Lag] = []
        self.interceptors = Interceptors()
        self.step: StepHook | None = None
        self.on_write: Callable[[str, bytes], None] | None = None
        self.calls = 0
        self.unconfirmed: list[tuple[str, bytes]] = []
        self._rng = rng
        self._stale: dict[str, dict[str, StaleEntry]] = {}

    # ---------------------------------------------------------------------------- Share interface

    def read(self, path: str, bytes_max: int) -> bytes:
        """Read a file as this machine sees it, which may be an outdated version."""
        self.begin_call("read", path)
        stale = self._get_stale_entry(path) if self._stale else None
        if stale is None or not stale.in_reads:
            data = self.store.read(path, bytes_max)
        elif isinstance(stale.node, bytes):
            data = stale.node
            if len(data) > bytes_max:
                raise OversizedError(f"more than {bytes_max} bytes", path=path)
        elif stale.node is None:
            raise MissingError("no such name", "the file may appear later", path=path)
        else:
            raise SpecialFileError("not a regular file", path=path)
        return data

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        """Read several files, in one fast batch if no fault can affect this machine."""
        if self.step or self.interceptors or self._stale:
            return read_sequentially(self.read, paths, bytes_max, known)
        self.calls += len(paths)
        self.drive.advance_time(CALL_MS * len(paths))
        return read_sequentially(self.store.read, paths, bytes_max, known)

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        """Read at most `bytes_max` bytes of a file from `offset`, as this machine sees it."""
        return self.read(path, _UNLIMITED)[offset : offset + bytes_max]

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        """List the names and sizes in a folder as this machine sees it, possibly outdated."""
        self.begin_call("entries", folder)
        if not self._get_stale_listing(folder):
            return self.store.list_entries(folder, names_max, rank)
        sizes = self._list_sizes(folder)
        names = select_names(sizes, names_max, rank, is_listed)
        return [Entry(name, sizes[name]) for name in names]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List the names in a folder as this machine sees it, possibly outdated."""
        self.begin_call("names", folder)
        if not self._get_stale_listing(folder):
            return self.store.list_names(folder, names_max, rank)
        return select_names(self._list_sizes(folder), names_max, rank, is_listed)

    def write(self, path: str, data: bytes) -> None:
        """Write a file to the simulated drive; other machines may see it only after a delay."""
        self.begin_call("place", path, data)
        before = peek_node(self.store, path)
        self.store.write(path, data)
        self._end_write("place", path, data, before)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        """Join the chunks in memory and write them to the simulated drive as one file."""
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        """Remove a path from the simulated drive; other machines may still see it for a while."""
        self.begin_call("remove", path)
        before = peek_node(self.store, path)
        self.store.remove(path)
        self._end_write("remove", path, b"", before)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        """Remove several names from a folder in one call, and return how many were removed."""
        self.begin_call("remove", folder)
        removed = self.store.remove_many(folder, names)
        self._end_write("remove", folder, b"", {})
        return removed

    def make_folder(self, path: str, shared: bool = False) -> None:
        """Create a folder on the simulated drive, unless an injected fault fails the call."""
        self.begin_call("make_folder", path)
        self.store.make_folder(path, shared)

    # ---------------------------------------------------------------------------- visibility

    def delay_change(self, path: str, before: Node) -> None:
        """Keep showing a path's old content after another machine changed it, if this one lags."""
        if isinstance(before, dict):
            return
        folder, _, name = path.rpartition("/")
        for lag in self.lags:
            if lag.new if before is None else lag.replaced:
                existing = self._stale.setdefault(folder, {}).get(name)
                now_ms = self.drive.now()
                node = before if existing is None or existing.until_ms <= now_ms else existing.node
                until_ms = now_ms + 1 + self._rng.randrange(lag.max_ms)
                self._stale[folder][name] = StaleEntry(
                    node, until_ms, lag.in_listings, lag.in_reads
                )
                return

    def catch_up(self) -> None:
        """Remove all lags and stale entries, so that the view shows the true contents."""
        self.lags.clear()
        self._stale.clear()

    def peek_file(self, path: str) -> bytes | None:
        """Return the content that a read would return now, or None, without counting a call."""
        stale = self._get_stale_entry(path)
        node = stale.node if stale is not None and stale.in_reads else peek_node(self.store, path)
        return node if isinstance(node, bytes) else None

    def peek_heartbeats(self) -> dict[str, bytes]:
        """Return the heartbeat that a read would return for each peer, without counting calls."""
        names = peek_node(self.store, "peers")
        return {
            name: data
            for name in (names if isinstance(names, dict) else ())
            if (data := self.peek_file(f"peers/{name}/{HEARTBEAT}")) is not None
        }

    def peek_names(self, folder: str) -> list[str]:
        """Return the names that a listing would return now, without counting a call."""
        try:
            return sorted(self._list_sizes(folder))
        except ShareError:
            return []

    def _list_sizes(self, folder: str) -> dict[str, int | None]:
        sizes = dict(self.store.list_entries(folder, _UNLIMITED))
        for name, stale in self._get_stale_listing(folder).items():
            if stale.node is None:
                sizes.pop(name, None)
            elif is_listed(name):
                sizes[name] = len(stale.node) if isinstance(stale.node, bytes) else None
        return sizes

    def _get_stale_entry(self, path: str) -> StaleEntry | None:
        if not self._stale:
            return None
        folder, _, name = path.rpartition("/")
        stale = self._stale.get(folder, {}).get(name)
        if stale is not None and stale.until_ms <= self.drive.now():
            del self._stale[folder][name]
            return None
        return stale

    def _get_stale_listing(self, folder: str) -> dict[str, StaleEntry]:
        stale = self._stale.get(folder)
        if not stale:
            return {}
        now = self.drive.now()
        for name in [name for name, entry in stale.items() if entry.until_ms <= now]:
            del stale[name]
        return {name: entry for name, entry in stale.items() if entry.in_listings}

    def begin_call(self, op: str, path: str, data: bytes = b"") -> None:
        """Count a `Share` call, then do the same as `pass_request`."""
        self.calls += 1
        self.pass_request(op, path, data)

    def pass_request(self, op: str, path: str, data: bytes = b"") -> None:
        """Advance the time by one request, and let faults delay it, fail it or kill the process."""
        self.drive.advance_time(CALL_MS)
        if self.step is not None:
            self.step("before", op, path, data)
        if self.interceptors:
            self.interceptors.intercept(self, op, path)

    def _end_write(self, op: str, path: str, data: bytes, before: Node) -> None:
        self.record_write(op, path, data, before)
        if self.step is not None:
            self.step("after", op, path, data)

    def record_write(self, op: str, path: str, data: bytes, before: Node) -> None:
        """Tell the other views and the checkers about a change that replaced the node `before`."""
        if self._stale:
            folder, _, name = path.rpartition("/")
            # A machine sees its own change immediately.
            self._stale.get(folder, {}).pop(name, None)
        self.drive.record_change(self, self.store, path, before)
        if op == "place" and self.on_write is not None:
            self.on_write(path, data)


def peek_node(store: EditableShare, path: str) -> Node:
    """Return the file content or folder at a path, or None if it is missing or special."""
    folder, _, name = path.rpartition("/")
    try:
        return store.get_folder_nodes(folder).get(name)
    except ShareError:
        return None


def walk_files(store: EditableShare, below: str) -> Iterator[tuple[str, bytes]]:
    """Yield (path, content) for every regular file under a folder, breadth first."""
    try:
        pending = [(below, store.get_folder_nodes(below))]
    except ShareError:
        return
    for folder, nodes in pending:
        for name, node in nodes.items():
            path = f"{folder}/{name}" if folder else name
            if isinstance(node, dict):
                pending.append((path, node))
            elif isinstance(node, bytes):
                yield path, node


def count_files(store: EditableShare) -> int:
    """Count the regular files in an in-memory shared folder."""
    return sum(1 for _ in walk_files(store, ""))


def ensure_folder(store: EditableShare, folder: str) -> dict[str, Node]:
    """Return a folder's nodes, creating it if needed, even with names that `Share` rejects.

    Raises:
        SpecialFileError: A path component exists and is not a folder.
    """
    nodes = store.get_folder_nodes("")
    for name in folder.split("/") if folder else ():
        child = nodes.setdefault(name, {})
        if not isinstance(child, dict):
            raise SpecialFileError("not a folder", path=folder)
        nodes = child
    return nodes


def copy_tree(source: EditableShare, target: EditableShare) -> None:
    """Replace the contents of `target` with a copy of the folder tree in `source`."""

    def copy_nodes(nodes: dict[str, Node]) -> dict[str, Node]:
        return {
            name: copy_nodes(node) if isinstance(node, dict) else node
            for name, node in nodes.items()
        }

    target.get_folder_nodes("").clear()
    target.get_folder_nodes("").update(copy_nodes(source.get_folder_nodes("")))


def copy_folders(source: EditableShare, target: EditableShare) -> None:
    """Create every folder of `source` in `target`, unless a file is in the way."""
    pending = [("", source.get_folder_nodes(""))]
    for folder, nodes in pending:
        for name, node in nodes.items():
            if isinstance(node, dict):
                path = f"{folder}/{name}" if folder else name
                if isinstance(target.get_folder_nodes(folder).setdefault(name, {}), dict):
                    pending.append((path, node))


def make_conflict_name(path: str, rng: SeededRng) -> str:
    """Return the name that Syncthing would give to the conflict copy of a file."""
    stem, dot, extension = path.rpartition(".")
    suffix = f".sync-conflict-20261121-{rng.randrange(10**6):06d}-N3EJAFG"
    return f"{stem}{suffix}{dot}{extension}" if dot else path + suffix


Interceptor = Callable[[str, str], None]

READ_OPERATIONS = ("read", "entries", "names")


class Interceptors(dict[str, Interceptor]):
    """The fault callbacks that run before every call on one view, keyed by fault.

    Attributes:
        hidden_paths: The paths that the current process could not see as they were when it started.
            Either the read failed or hung, or a fault changed the path as it was being read.
    """

    def __init__(self) -> None:
        super().__init__()
        self.hidden_paths: set[str] = set()

    def intercept(self, view: DriveView, op: str, path: str) -> None:
        """Run all interceptors before a call and record the paths that they hide.

        Args:
            view: The view on which the call is made.
            op: The name of the drive operation.
            path: The path in the shared folder.
        """
        drive = view.drive
        for interceptor in [*self.values()]:
            changes = drive.changes
            try:
                interceptor(op, path)
            except BaseException:  # This includes `Killed`, which ends a hung call.
                if op in READ_OPERATIONS:
                    self.hidden_paths.add(path)
                raise
            if drive.changes != changes:
                folder = path if op in ("entries", "names") else path.rpartition("/")[0]
                self.hidden_paths.add(folder or path)

    def was_hidden(self, path: str) -> bool:
        """Return whether a fault hid a path, or a parent folder, from the current process."""
        if not self.hidden_paths:
            return False
        parts = path.split("/")
        return any("/".join(parts[:depth]) in self.hidden_paths for depth in range(len(parts) + 1))
