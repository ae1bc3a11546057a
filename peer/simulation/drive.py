"""The simulated drive: what really lies in the shared folder, and what each machine sees of it.

`Drive` is the truth, a `MemoryShare`. A `View` is the shared folder as one machine has it mounted:
it may see a change late, keep a replaced file or a missing name in a cache, be cut off with some
others (then they share a copy of their own until the sides are joined again), or be in any other
trouble. Every call of a view is a step at which its machine may die or something else may happen
first.

Rules: a peer only ever touches its view. Faults act on the drive and on views, never on peers'
homes. Time is the world's. The port's rules (`soma_registry.interface`) hold, but for what a fault changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from peer.simulation.rng import SeededRng
from soma_protocol.errors import MissingError, OversizedError, ShareError, SpecialFileError
from soma_protocol.records import record
from soma_registry.interface import Entry, Rank, is_listed, read_sequentially, select_names
from soma_registry.memory import MemoryShare, Node

MAX_HISTORY = 400
HEARTBEAT = "heartbeat.json"
CALL_MS = 3
_UNLIMITED = 1 << 30

# What is about to happen in a call: ("before" | "after", operation, path, data to be placed).
StepHook = Callable[[str, str, str, bytes], None]


class StaleEntry(NamedTuple):
    """What a machine still sees at a path: an old node (None: nothing), until when, and where."""

    node: Node
    until_ms: int
    in_listings: bool  # listings show it so
    in_reads: bool  # reads show it so


@record
class Lag:
    """How a machine sees the changes that others make: each up to `ms_max` late.

    `new`: names that were not there; `replaced`: contents, and removals. `listed`, `read`: by which
    calls the old state is seen.
    """

    max_ms: int
    new: bool
    replaced: bool
    in_listings: bool
    in_reads: bool


# How the drive of a scenario shows changes to other machines, when nothing is wrong.
DRIVE_LAGS: dict[str, tuple[Lag, ...]] = {
    "direct": (),
    "synced": (Lag(max_ms=600_000, new=True, replaced=True, in_listings=True, in_reads=True),),
    "cached": (
        Lag(max_ms=30_000, new=False, replaced=True, in_listings=False, in_reads=True),
        Lag(max_ms=30_000, new=True, replaced=False, in_listings=False, in_reads=True),
    ),
}


class Drive:
    """What really lies there; `past` are contents that were replaced or removed, newest last."""

    def __init__(self, now: Callable[[], int], advance_time: Callable[[int], None]) -> None:
        self.store = MemoryShare()
        self.now = now
        self.advance_time = advance_time
        self.changes = 0
        self.views: dict[str, DriveView] = {}
        self.history: list[tuple[str, bytes]] = []
        self.partitions: list[MemoryShare] = []
        self._files_at_split: dict[str, bytes] = {}

    def mount(self, owner: str, rng: SeededRng) -> DriveView:
        """The shared folder as one more machine sees it: each trouble and lag that all have."""
        view = DriveView(self, owner, rng)
        all_ = [*self.views.values()]
        for first in all_[:1]:
            had = first.interceptors.items()
            view.interceptors.update(
                {k: t for k, t in had if all(v.interceptors.get(k) is t for v in all_)}
            )
            view.lags = [lag for lag in first.lags if all(lag in v.lags for v in all_)]
        self.views[owner] = view
        return view

    def record_change(
        self, view: DriveView | None, store: MemoryShare, path: str, before: Node
    ) -> None:
        """Somebody changed a path: who is slow still sees what was there before."""
        self.changes += 1
        if isinstance(before, bytes):
            self.history.append((path, before))
            if len(self.history) > MAX_HISTORY:
                del self.history[: MAX_HISTORY // 4]
        for other in self.views.values():
            if other.lags and other is not view and other.store is store:
                other.delay_change(path, before)

    def write_external(self, path: str, data: bytes) -> None:
        """Somebody or something other than a peer writes a file; its folder is made."""
        before = peek_node(self.store, path)
        folder, _, name = path.rpartition("/")
        ensure_folder(self.store, folder)[name] = data
        self.record_change(None, self.store, path, before)

    def remove_external(self, path: str) -> None:
        """Somebody or something other than a peer removes what stands at a path, if it does."""
        before = peek_node(self.store, path)
        folder, _, name = path.rpartition("/")
        try:
            del self.store.get_folder_nodes(folder)[name]
        except (KeyError, ShareError):
            return
        self.record_change(None, self.store, path, before)

    def list_files(self, below: str = "") -> dict[str, bytes]:
        """Every regular file below a folder, by path."""
        return dict(walk_files(self.store, below))

    # ---------------------------------------------------------------------------- sides

    def split(self, isolated: Sequence[str]) -> None:
        """Cut some machines off, together: what they write and see is their own from now on."""
        if self.partitions:
            return
        side = MemoryShare()
        copy_tree(self.store, side)
        self._files_at_split = self.list_files()
        self.partitions = [side]
        for who in isolated:
            self.views[who].store = side

    def heal_partition(self, rng: SeededRng) -> None:
        """Bring the sides together as tools that synchronise folders do."""
        for side in self.partitions:
            self._merge(side, rng)
        self.partitions = []
        for view in self.views.values():
            view.store = self.store

    def _merge(self, side: MemoryShare, rng: SeededRng) -> None:
        there = dict(walk_files(side, ""))
        here = self.list_files()
        cut = self._files_at_split
        copy_folders(side, self.store)
        for path in sorted(there.keys() | cut.keys()):
            theirs = there.get(path)
            ours = here.get(path)
            common = cut.get(path)
            if theirs in (common, ours):
                continue
            if theirs is None:
                if ours == common:  # deleted there, untouched here; else modification wins
                    self.remove_external(path)
            elif "/" in path and not isinstance(
                peek_node(self.store, path.rpartition("/")[0]), dict
            ):
                continue  # a file stands here where a folder stands there
            elif ours is None or ours == common:
                self.write_external(path, theirs)
            else:
                winner, loser = (theirs, ours) if rng.roll_permille(500) else (ours, theirs)
                self.write_external(path, winner)
                self.write_external(make_conflict_name(path, rng), loser)


class DriveView:
    """The shared folder as one machine sees it; a `Share`."""

    def __init__(self, drive: Drive, owner: str, rng: SeededRng) -> None:
        self.drive = drive
        self.owner = owner
        self.store = drive.store
        self.lags: list[Lag] = []
        self.interceptors = Interceptors()
        self.step: StepHook | None = None
        self.skip: Callable[[int], bool] | None = None  # so many steps at one go
        self.on_write: Callable[[str, bytes], None] | None = None
        self.calls = self.read_bytes = self.written_bytes = 0
        self._rng = rng
        self._stale: dict[str, dict[str, StaleEntry]] = {}

    # ---------------------------------------------------------------------------- the port

    def read(self, path: str, bytes_max: int) -> bytes:
        self._begin_call("read", path)
        late = self._get_stale_entry(path) if self._stale else None
        if late is None or not late.in_reads:
            data = self.store.read(path, bytes_max)
        elif isinstance(late.node, bytes):
            data = late.node
            if len(data) > bytes_max:
                raise OversizedError(f"{path}: more than {bytes_max} bytes")
        elif late.node is None:
            raise MissingError(f"{path}: no such name; it may appear later")
        else:
            raise SpecialFileError(f"{path}: not a regular file")
        self.read_bytes += len(data)
        return data

    def read_many(
        self, paths: Sequence[str], bytes_max: int, known: Sequence[bytes | None] | None = None
    ) -> list[bytes | ShareError | None]:
        harmed = self.interceptors or self._stale
        if harmed or self.skip is None or not self.skip(len(paths)):
            return read_sequentially(self.read, paths, bytes_max, known)
        self.calls += len(paths)
        self.drive.advance_time(CALL_MS * len(paths))
        return read_sequentially(self._read_directly, paths, bytes_max, known)

    def _read_directly(self, path: str, bytes_max: int) -> bytes:
        data = self.store.read(path, bytes_max)
        self.read_bytes += len(data)
        return data

    def read_range(self, path: str, offset: int, bytes_max: int) -> bytes:
        return self.read(path, _UNLIMITED)[offset : offset + bytes_max]

    def list_entries(self, folder: str, names_max: int, rank: Rank | None = None) -> list[Entry]:
        self._begin_call("entries", folder)
        late = self._get_stale_listing(folder)
        if not late:
            return self.store.list_entries(folder, names_max, rank)
        found = dict(self.store.list_entries(folder, _UNLIMITED))
        for name, (node, _, _, _) in late.items():
            if node is None:
                found.pop(name, None)
            elif is_listed(name):
                found[name] = len(node) if isinstance(node, bytes) else None
        return [
            Entry(name, found[name]) for name in select_names(found, names_max, rank, is_listed)
        ]

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        self._begin_call("names", folder)
        late = self._get_stale_listing(folder)
        if not late:
            return self.store.list_names(folder, names_max, rank)
        found = set(self.store.list_names(folder, _UNLIMITED))
        for name, (node, _, _, _) in late.items():
            if node is None:
                found.discard(name)
            elif is_listed(name):
                found.add(name)
        return select_names(found, names_max, rank, is_listed)

    def write(self, path: str, data: bytes) -> None:
        self._begin_call("place", path, data)
        before = peek_node(self.store, path)
        self.store.write(path, data)
        self._end_write("place", path, data, before)

    def write_chunks(self, path: str, parts: Iterable[bytes]) -> None:
        self.write(path, b"".join(parts))

    def remove(self, path: str) -> None:
        self._begin_call("remove", path)
        before = peek_node(self.store, path)
        self.store.remove(path)
        self._end_write("remove", path, b"", before)

    def remove_many(self, folder: str, names: Sequence[str]) -> int:
        self._begin_call("remove", folder)
        removed = self.store.remove_many(folder, names)
        self._end_write("remove", folder, b"", {})
        return removed

    def make_folder(self, path: str, shared: bool = False) -> None:
        self._begin_call("make_folder", path)
        self.store.make_folder(path, shared)

    # ---------------------------------------------------------------------------- what it sees

    def delay_change(self, path: str, before: Node) -> None:
        """Another machine changed a path: go on seeing what was there, as my lags say."""
        if isinstance(before, dict):
            return
        folder, _, name = path.rpartition("/")
        for lag in self.lags:
            if lag.new if before is None else lag.replaced:
                known = self._stale.setdefault(folder, {}).get(name)
                now = self.drive.now()
                node = before if known is None or known.until_ms <= now else known.node
                until = now + 1 + self._rng.randrange(lag.max_ms)
                self._stale[folder][name] = StaleEntry(node, until, lag.in_listings, lag.in_reads)
                return

    def catch_up(self) -> None:
        """See everything as it is from now on."""
        self.lags.clear()
        self._stale.clear()

    def peek_file(self, path: str) -> bytes | None:
        """The file that a read would give now, with no call counted; None where it gives none."""
        late = self._get_stale_entry(path)
        node = late.node if late is not None and late.in_reads else peek_node(self.store, path)
        return node if isinstance(node, bytes) else None

    def peek_heartbeats(self) -> dict[str, bytes]:
        """The heartbeats that reads would give now, by whose folder they lie in; not counted."""
        try:
            folders = self.store.get_folder_nodes("peers")
        except ShareError:
            return {}
        found = {}
        for name, inside in folders.items():
            node = inside.get(HEARTBEAT) if isinstance(inside, dict) else None
            if isinstance(node, bytes):
                found[name] = node
        for folder in [folder for folder in self._stale if folder.startswith("peers/")]:
            data = self.peek_file(f"{folder}/{HEARTBEAT}")
            name = folder.removeprefix("peers/")
            if data is not None:
                found[name] = data
            else:
                found.pop(name, None)
        return found

    def peek_names(self, folder: str) -> list[str]:
        """The names that a listing would give now, with no call counted."""
        try:
            found = set(self.store.list_names(folder, _UNLIMITED))
        except ShareError:
            return []
        for name, late in self._get_stale_listing(folder).items():
            found.discard(name) if late.node is None else found.add(name)
        return sorted(found)

    def list_refreshed_since(self, at_ms: int) -> list[str]:
        """The paths that were seen old then, and are seen as they are by now."""
        now = self.drive.now()
        late = [(where, *one) for where, names in self._stale.items() for one in names.items()]
        return [f"{a}/{b}".lstrip("/") for a, b, one in late if at_ms < one.until_ms <= now]

    def _get_stale_entry(self, path: str) -> StaleEntry | None:
        if not self._stale:
            return None
        folder, _, name = path.rpartition("/")
        late = self._stale.get(folder, {}).get(name)
        if late is not None and late.until_ms <= self.drive.now():
            del self._stale[folder][name]
            return None
        return late

    def _get_stale_listing(self, folder: str) -> dict[str, StaleEntry]:
        late = self._stale.get(folder)
        if not late:
            return {}
        now = self.drive.now()
        for name in [name for name, one in late.items() if one.until_ms <= now]:
            del late[name]
        return {name: one for name, one in late.items() if one.in_listings}

    def _begin_call(self, op: str, path: str, data: bytes = b"") -> None:
        self.calls += 1
        self.drive.advance_time(CALL_MS)
        if self.step is not None:
            self.step("before", op, path, data)
        if self.interceptors:
            self.interceptors.intercept(self, op, path)

    def _end_write(self, op: str, path: str, data: bytes, before: Node) -> None:
        if self._stale:
            folder, _, name = path.rpartition("/")
            self._stale.get(folder, {}).pop(name, None)  # my own change I see at once
        self.written_bytes += len(data)
        self.drive.record_change(self, self.store, path, before)
        if op == "place" and self.on_write is not None:
            self.on_write(path, data)
        if self.step is not None:
            self.step("after", op, path, data)


def peek_node(store: MemoryShare, path: str) -> Node:
    """What stands at a path, None where nothing (or something special) does."""
    folder, _, name = path.rpartition("/")
    try:
        return store.get_folder_nodes(folder).get(name)
    except ShareError:
        return None


def walk_files(store: MemoryShare, below: str) -> Iterator[tuple[str, bytes]]:
    """(path, content) of every regular file below a folder, in the order of their folders."""
    try:
        left = [(below, store.get_folder_nodes(below))]
    except ShareError:
        return
    for where, nodes in left:
        for name, node in nodes.items():
            path = f"{where}/{name}" if where else name
            if isinstance(node, dict):
                left.append((path, node))
            elif isinstance(node, bytes):
                yield path, node


def count_files(store: MemoryShare) -> int:
    """How many regular files there are."""
    found = 0
    left = [store.get_folder_nodes("")]
    for nodes in left:
        for node in nodes.values():
            if isinstance(node, dict):
                left.append(node)
            elif node is not None:
                found += 1
    return found


def ensure_folder(store: MemoryShare, folder: str) -> dict[str, Node]:
    """A folder, made where it is missing, also under names that the port refuses.

    SpecialFileError where something else stands on the way.
    """
    nodes = store.get_folder_nodes("")
    for name in folder.split("/") if folder else ():
        inside = nodes.setdefault(name, {})
        if not isinstance(inside, dict):
            raise SpecialFileError(f"{folder}: not a folder")
        nodes = inside
    return nodes


def copy_tree(source: MemoryShare, target: MemoryShare) -> None:
    """Make `target` the same as `source`; contents are shared, folders are not."""

    def copied(nodes: dict[str, Node]) -> dict[str, Node]:
        return {n: copied(node) if isinstance(node, dict) else node for n, node in nodes.items()}

    target.get_folder_nodes("").clear()
    target.get_folder_nodes("").update(copied(source.get_folder_nodes("")))


def copy_folders(source: MemoryShare, target: MemoryShare) -> None:
    """Every folder of `source` exists in `target` too, where nothing else stands."""
    left = [("", source.get_folder_nodes(""))]
    for where, nodes in left:
        for name, node in nodes.items():
            if isinstance(node, dict):
                path = f"{where}/{name}" if where else name
                if isinstance(target.get_folder_nodes(where).setdefault(name, {}), dict):
                    left.append((path, node))


def make_conflict_name(path: str, rng: SeededRng) -> str:
    """What a sync tool calls the copy that lost: a date, a time and a machine in the name."""
    stem, dot, extension = path.rpartition(".")
    mark = f".sync-conflict-20261121-{rng.randrange(10**6):06d}-N3EJAFG"
    return f"{stem}{mark}{dot}{extension}" if dot else path + mark


Interceptor = Callable[[str, str], None]

READ_OPERATIONS = ("read", "entries", "names")


class Interceptors(dict[str, Interceptor]):
    """The troubles of a view, by key; each is asked before every call of the shared folder.

    `unseen` are the paths that a process of the machine could not see as its view showed them
    when it began: reading them failed or never ended, something changed them because they were to
    be read, or a call took so long that the view shows something else by now.
    """

    def __init__(self) -> None:
        super().__init__()
        self.hidden_paths: set[str] = set()

    def intercept(self, view: DriveView, op: str, path: str) -> None:
        """A call is about to be made."""
        drive = view.drive
        for trouble in [*self.values()]:
            at_ms = drive.now()
            changes = drive.changes
            try:
                trouble(op, path)
            except BaseException:  # a death is one: a call that hangs
                if op in READ_OPERATIONS:
                    self.hidden_paths.add(path)
                raise
            if drive.changes != changes:
                folder = path if op in ("entries", "names") else path.rpartition("/")[0]
                self.hidden_paths.add(folder or path)
            if drive.now() != at_ms:
                self.hidden_paths.update(view.list_refreshed_since(at_ms))

    def was_hidden(self, path: str) -> bool:
        """Whether a path, or a folder above it, was among the unseen."""
        if not self.hidden_paths:
            return False
        parts = path.split("/")
        return any("/".join(parts[:n]) in self.hidden_paths for n in range(len(parts) + 1))
