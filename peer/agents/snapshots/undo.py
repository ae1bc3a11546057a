"""Take back a turn's changes to files, and keep the later ones (SNAPSHOT-3, SNAPSHOT-4).

1. The directory and each `write` folder are merged with the reverse of the turn, which yields a
   planned snapshot of each. No program may be using a file that would change.
2. One transaction checks that no turn runs, and sets `AGENT_UNFINISHED_UNDO`, which prevents turns.
3. The files are replaced one at a time.
4. One transaction records the undo and clears that key.

After a kill or an error between 2 and 4, the files are put back, so an undo happens entirely or not
at all. For a turn that is undone, the same steps reverse its undo.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import IO, NamedTuple

from peer.agents.connections.actions import describe_call
from peer.agents.connections.store import CallStore
from peer.agents.definition.config import load_agent_config
from peer.agents.definition.paths import find_folder_problem
from peer.agents.journal.descriptions import JournalAction, describe_actions
from peer.agents.journal.store import CANCELLATION, JournalStore
from peer.agents.snapshots import databases
from peer.agents.snapshots.capture import load_snapshot, take_snapshot
from peer.agents.snapshots.changes import FileChange, load_changes, load_undos, save_changes
from peer.agents.snapshots.in_use import UseCheck
from peer.agents.snapshots.scan import (
    GIT_SETTINGS,
    MAX_FILE_BYTES,
    fold_name,
    format_path,
    list_parents,
)
from peer.agents.snapshots.store import (
    FileVersion,
    Snapshot,
    SnapshotStore,
    add_blob,
    hash_blob,
    locate_folder_state,
    open_store,
)
from peer.agents.snapshots.tracking import compare_snapshots, label_path
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.platform.untrusted_trees import PARTIAL_FILE, OpenDirectory, open_parent
from soma_protocol.errors import NotFoundError, SomaError

_MAX_REMEMBERED_UNDOS = 20
_MAX_NAMED_CONFLICTS = 10


class UndoPlan(NamedTuple):
    """The effects of an undo.

    Attributes:
        turn: The id of the turn.
        is_redo: Whether it takes back the turn's undo.
        files: The changes that it makes.
        not_saved: The files that the turn has changed, and that its snapshots do not hold.
        skipped: The other paths that they do not hold, in which a change may have gone unnoticed.
        actions: The turn's messages, calls and other actions, which stand.
        unchecked: The files that a program of another user or machine may be using unnoticed.
    """

    turn: int
    is_redo: bool
    files: Sequence[FileChange]
    not_saved: Sequence[FileChange]
    skipped: Sequence[str]
    actions: Sequence[JournalAction]
    unchecked: Sequence[str]


class _FolderUndo(NamedTuple):
    """The part of an undo in one folder.

    Attributes:
        folder: The path of a `write` folder, or "" for the agent's directory.
        directory: Its absolute path in either case.
        store: Its store, which is locked.
        spool: The merged contents.
        before: The snapshot before the changes that are taken back.
        after: The snapshot after them.
        current: Its present state.
        planned: Its state after the undo.
        conflicts: The paths that prevent the undo.
    """

    folder: str
    directory: str
    store: SnapshotStore
    spool: IO[bytes]
    before: Snapshot
    after: Snapshot
    current: Snapshot
    planned: Snapshot
    conflicts: list[str]


class _Stores(ExitStack):
    """An agent's stores, which stay locked during a block. The first lock guards all undos."""

    def __init__(self, agent: LocalPeer) -> None:
        super().__init__()
        assert agent.folder is not None
        self._identity_folder = agent.folder
        self._stores: dict[str, SnapshotStore] = {}
        self.open("")

    def open(self, folder: str) -> SnapshotStore:
        """Return the store of a `write` folder, or with "", that of the agent's directory."""
        if folder not in self._stores:
            state = locate_folder_state(self._identity_folder, folder)
            self._stores[folder] = self.enter_context(open_store(state))
        return self._stores[folder]


def plan_undo(agent: LocalPeer, turn_id: int | None) -> UndoPlan:
    """Return the effects of undoing a turn, or with None, the last turn or undo that changed files.

    Raises:
        NotFoundError: There is no such turn, no snapshot of it, or nothing to take back.
        SomaError: A turn is running, later changes conflict, or git fails.
    """
    with _Stores(agent) as stores:
        return _plan(agent, stores, turn_id)[0]


def apply_undo(agent: LocalPeer, confirmed: UndoPlan) -> None:
    """Carry out a plan. Raises like `plan_undo`, and `SomaError` if the plan is out of date."""
    home = agent.home
    with _Stores(agent) as stores:
        newest_id = home[TurnStore].list_turns(1)[0].id
        plan, parts = _plan(agent, stores, confirmed.turn)
        if (plan.is_redo, plan.files) != (confirmed.is_redo, confirmed.files):
            raise SomaError("the files have just changed, so nothing was undone", "try again")
        commits = {part.folder: _commit_plan(part) for part in parts}
        unfinished = [load_agent_config(home).directory, commits]
        with home.transaction():
            _refuse_running_turn(agent)
            home.state.put(state_keys.AGENT_UNFINISHED_UNDO, json.dumps(unfinished))
        try:
            for part in parts:
                _change_files(part.store, part.folder, part.directory, part.current, part.planned)
                take_snapshot(part.store, part.directory)
        except OSError, SomaError:
            _roll_back(agent, stores)
            raise
        with home.transaction():
            changes = load_changes(_select_turn(agent, plan.turn))
            changes = changes._replace(undo_commits=commits, is_undone=not plan.is_redo)
            save_changes(home, plan.turn, changes)
            undos = [entry for entry in load_undos(home).items() if entry[0] != plan.turn]
            undos = [*undos, (plan.turn, newest_id)][-_MAX_REMEMBERED_UNDOS:]
            home.state.put(state_keys.AGENT_UNDOS, json.dumps(undos))
            home.state.delete(state_keys.AGENT_UNFINISHED_UNDO)


def _commit_plan(part: _FolderUndo) -> tuple[str, str]:
    """Store a planned snapshot, and return the commits of the present one and of that one."""
    latest = part.store.load_record("latest")
    *history, before = latest["commits"]
    after, _ = part.store.write_commit(part.spool, part.planned, latest["tree"], part.current.files)
    part.store.save_record("latest", latest | {"commits": [*history, after, before]})
    return before, after


def recover_undo(agent: LocalPeer) -> None:
    """Put back the files of an undo whose process has died, or raise `SomaError`."""
    with _Stores(agent) as stores:
        _roll_back(agent, stores)


def _roll_back(agent: LocalPeer, stores: _Stores) -> None:
    with agent.home.transaction(durable=False):  # The holder of the lock may just have finished.
        unfinished = agent.home.state.get(state_keys.AGENT_UNFINISHED_UNDO)
    if not unfinished:
        return
    directory, commits = json.loads(unfinished)
    config = load_agent_config(agent.home)
    for folder, pair in commits.items():
        # A folder that is gone must not prevent turns for good, so the owner can give it up.
        is_kept = folder in config.write_folders or os.path.isdir(folder)
        store = stores.open(folder)
        if (is_kept if folder else directory == config.directory) and store.has_commits(pair):
            _put_back_files(store, folder, folder or directory, pair)
    with agent.home.transaction():
        agent.home.state.delete(state_keys.AGENT_UNFINISHED_UNDO)


def _put_back_files(
    store: SnapshotStore, folder: str, directory: str, commits: Sequence[str]
) -> None:
    before, planned = (load_snapshot(store, commit) for commit in commits)
    current = load_snapshot(store, take_snapshot(store, directory))
    versions = {}
    for path in before.list_differences(planned):
        with suppress(OSError), open_parent(directory, path) as (parent, _):
            parent.remove(PARTIAL_FILE)
        if current.files.get(path) == planned.files.get(path) and not current.omits(path):
            versions[path] = before.files.get(path)
    for database in databases.find_databases(store, versions, before, planned, current):
        states = (databases.get_state(each, database) for each in (current, before, planned))
        is_untouched = all(present in known for present, *known in zip(*states, strict=True))
        if not (is_untouched and databases.is_complete(current, database)):
            for path in databases.list_database_files(database):  # The old files no longer fit it.
                versions.pop(path, None)
    restored = _revise(current, versions, planned, before)
    UseCheck(folder, directory).require_unused(_list_affected(store, current, restored, before))
    _change_files(store, folder, directory, current, restored)
    take_snapshot(store, directory)


def _list_affected(
    store: SnapshotStore, old: Snapshot, new: Snapshot, *sources: Snapshot
) -> set[str]:
    """Return the paths that no program may be using during a change.

    `sources` are the stored snapshots from which `new` was made.
    """
    paths = {*old.list_differences(new)}
    for database in databases.find_databases(store, paths, old, *sources):
        paths.update(databases.list_database_files(database))
    return paths | (old.list_folders() - new.list_folders())


def _refuse_running_turn(agent: LocalPeer) -> None:
    if turn := agent.home[TurnStore].get_running_turn():
        raise SomaError(
            f"turn {turn.id} of {agent.name} is running, so nothing was undone",
            f"wait for it, or stop it with `peer agent pause {agent.name}`",
        )


def _select_turn(agent: LocalPeer, turn_id: int | None) -> TurnRecord:
    turns = agent.home[TurnStore]
    remedy = f"see `peer agent log {agent.name}`, and choose a turn with --turn"
    if turn_id is None:
        undone_id, newest_id = [(0, 0), *load_undos(agent.home).items()][-1]
        later = turns.list_changing_turns(newest_id + 1, 1)
        if not (turn_id := later[0].id if later else undone_id):
            raise NotFoundError(f"no turn of {agent.name} has changed a file")
    if (turn := turns.find_turn(turn_id)) is None:
        raise NotFoundError(f"{agent.name} has no turn {turn_id}", remedy)
    changes = load_changes(turn)
    if changes.error:
        raise NotFoundError(f"turn {turn_id} has no snapshot ({changes.error})", remedy)
    if not changes.commits:
        raise NotFoundError(f"turn {turn_id} has changed no file that snapshots hold", remedy)
    return turn


def _plan(
    agent: LocalPeer, stores: _Stores, turn_id: int | None
) -> tuple[UndoPlan, list[_FolderUndo]]:
    """Return a plan, and its part in each folder."""
    _refuse_running_turn(agent)
    _roll_back(agent, stores)
    turn = _select_turn(agent, turn_id)
    changes = load_changes(turn)
    commits = changes.undo_commits if changes.is_undone else changes.commits
    remedy = f"see `peer agent log {agent.name} {turn.id}`"
    if not all(stores.open(folder).has_commits(pair) for folder, pair in commits.items()):
        raise NotFoundError(
            f"the snapshots of turn {turn.id} have expired, or were taken on another machine",
            f"{remedy}, and change the files by hand",
        )
    parts = [_plan_folder(agent, stores, folder, pair) for folder, pair in commits.items()]
    if conflicts := [label_path(part.folder, path) for part in parts for path in part.conflicts]:
        names = ", ".join(conflicts[:_MAX_NAMED_CONFLICTS])
        names += " and others" if len(conflicts) > _MAX_NAMED_CONFLICTS else ""
        raise SomaError(
            f"nothing was undone, because later changes conflict with turn {turn.id} in {names}",
            f"take back those edits or turns first, or {remedy} and change the files by hand",
        )
    files: list[FileChange] = []
    changed: list[FileChange] = []
    skipped: list[str] = []
    unchecked: list[str] = []
    for part in parts:
        affected = _list_affected(part.store, part.current, part.planned, part.before)
        unchecked += UseCheck(part.folder, part.directory).require_unused(affected)
        files += compare_snapshots(part.current, part.planned, part.folder)
        changed += compare_snapshots(part.before, part.after, part.folder)
        omitted = part.before.omitted.items() & part.after.omitted.items()
        skipped += sorted(label_path(part.folder, path) for path, _ in omitted)
    if not files:
        raise NotFoundError(
            f"the changes of turn {turn.id} are already gone, or were not saved", remedy
        )
    restored = {file.path for file in files}
    not_saved = [file for file in changed if file.reason and file.path not in restored]
    actions = [] if changes.is_undone else _list_actions(agent, turn)
    plan = UndoPlan(turn.id, changes.is_undone, files, not_saved, skipped, actions, unchecked)
    return plan, parts


def _plan_folder(
    agent: LocalPeer, stores: _Stores, folder: str, commits: Sequence[str]
) -> _FolderUndo:
    if folder and (problem := find_folder_problem(folder, "write")):
        raise SomaError(f"nothing was undone, because {problem}")
    store = stores.open(folder)
    spool = stores.enter_context(store.open_spool())
    directory = folder or load_agent_config(agent.home).directory
    before, after = (load_snapshot(store, commit) for commit in commits)
    current = load_snapshot(store, take_snapshot(store, directory))
    planned, conflicts = _merge_snapshots(store, spool, folder, current, after, before)
    return _FolderUndo(folder, directory, store, spool, before, after, current, planned, conflicts)


def _list_actions(agent: LocalPeer, turn: TurnRecord) -> list[JournalAction]:
    # An engine's own tools mostly act on the files.
    entries = (
        entry
        for entry in agent.home[JournalStore].list_entries(turn.journal_id)
        if turn.id in (entry.turn_id, entry.last_turn_id)
        if entry.kind not in (CANCELLATION, "tool_call")
    )
    calls = {}
    for call in agent.home[CallStore].list_in_journal(turn.journal_id):
        reported = describe_call(agent, call)
        text = f"{reported.call} on {call.connection} {reported.arguments or ''}"
        calls[call.entry_id] = {"text": text.rstrip()}
    return list(describe_actions(agent, entries, calls))


def _merge_snapshots(
    store: SnapshotStore,
    spool: IO[bytes],
    folder: str,
    current: Snapshot,
    base: Snapshot,
    target: Snapshot,
) -> tuple[Snapshot, list[str]]:
    """Apply the change from `base` to `target` to `current`. Also return the conflicts."""
    versions: dict[str, FileVersion | None] = {}
    conflicts = set()
    paths = {*base.list_differences(target)}
    for database in databases.find_databases(store, paths, current, base, target):
        paths.difference_update(databases.list_database_files(database))
        label = label_path(folder, database)
        changes = _merge_database(store, spool, database, label, (current, base, target))
        if changes is None:
            conflicts.add(database)
        versions |= changes or {}
    for path in sorted(paths):
        present, old, new = (snapshot.files.get(path) for snapshot in (current, base, target))
        if target.omits(path) or (base.omits(path) and current.omits(path)):
            continue
        if current.omits(path):
            conflicts.add(path)
        elif present in (old, new):
            versions[path] = new
        elif present and old and new and (merged := _merge_file(store, spool, present, old, new)):
            versions[path] = merged
        else:
            conflicts.add(path)
    planned = _revise(current, versions, base, target)
    conflicts |= planned.list_folders() & planned.files.keys()
    conflicts.update(_list_new_repositories(current, planned, target))
    return planned, sorted(conflicts)


def _merge_database(
    store: SnapshotStore, spool: IO[bytes], path: str, label: str, snapshots: Sequence[Snapshot]
) -> dict[str, FileVersion | None] | None:
    """Return the new versions of a database's files, or None for a conflict.

    Args:
        store: The store.
        spool: It gets the restored content.
        path: The database's path.
        label: That path for the user.
        snapshots: The present, the base and the target snapshot.

    Raises:
        SomaError: The target has no consistent state of the database.
    """
    current, base, target = snapshots
    if target.omits(path) or (base.omits(path) and current.omits(path)):
        return {}

    def is_same(first: Snapshot, second: Snapshot) -> bool:
        with suppress(databases.InconsistentError):
            pair = (first, second)
            if databases.get_state(first, path) == databases.get_state(second, path):
                return all(databases.is_complete(each, path) for each in pair)
            return (
                len({databases.checkpoint_database(store, spool, each, path) for each in pair}) == 1
            )
        return False

    if is_same(base, target) or is_same(current, target):
        return {}
    try:
        version = databases.checkpoint_database(store, spool, target, path)
    except databases.InconsistentError:
        raise SomaError(
            f"nothing was undone, because the snapshot of the database {label} is not consistent",
            "restore the database from a backup, and change the other files by hand",
        ) from None
    if not is_same(current, base):
        return None
    return dict.fromkeys(databases.list_database_files(path)) | {path: version}


def _list_new_repositories(current: Snapshot, planned: Snapshot, target: Snapshot) -> Iterator[str]:
    """Yield each changed part of a git repository that would be in a state that no turn has left.

    Files that were harmless apart could otherwise combine into a repository that runs a command.
    """
    folded = set(map(fold_name, planned.files))
    later = [*planned.list_differences(target), *planned.omitted]
    for path in filter(planned.files.__contains__, planned.list_differences(current)):
        for part in (path, *list_parents(path)):
            parent, slash, name = part.rpartition("/")
            is_git_file = fold_name(name) in ("head", *GIT_SETTINGS)
            if (
                is_git_file
                and fold_name(f"{parent}{slash}HEAD") in folded
                and any(other.startswith(parent + slash) for other in later)
            ):
                yield path


def _revise(
    current: Snapshot, versions: dict[str, FileVersion | None], base: Snapshot, target: Snapshot
) -> Snapshot:
    """Replace or delete files, and add and remove directories as from `base` to `target`."""
    files = {path: version for path, version in (current.files | versions).items() if version}
    old, new = base.list_folders(), target.list_folders()
    added = {path for path in new - old if not current.omits(path)}
    return Snapshot(
        files, current.omitted, tuple(sorted((current.list_folders() - (old - new)) | added))
    )


def _merge_file(
    store: SnapshotStore, spool: IO[bytes], *versions: FileVersion
) -> FileVersion | None:
    """Merge the present, the base and the target version of a file. Return None for a conflict."""
    if not all(stat.S_ISREG(version.mode) for version in versions):
        return None
    present, base, target = store.read_objects([version.blob for version in versions])
    is_appended = present.startswith(base) and base.startswith(target) and b"\0" not in present
    merged: bytes | None
    if base in (present, target):
        merged = target if base == present else present
    elif is_appended and base.endswith(b"\n") and target[-1:] in b"\n":
        merged = target + present[len(base) :]  # Notes grow so, and git would see a conflict.
    else:
        merged = store.merge_texts(present, base, target)
    if merged is None or len(merged) > MAX_FILE_BYTES:
        return None
    add_blob(spool, merged)
    present_mode, base_mode, target_mode = (version.mode for version in versions)
    mode = target_mode if present_mode == base_mode else present_mode
    return FileVersion(mode, hash_blob(merged), len(merged))


def _change_files(
    store: SnapshotStore, folder: str, directory: str, old: Snapshot, new: Snapshot
) -> None:
    """Take a directory from one snapshot to another, or raise `OSError` or `SomaError`."""
    check = UseCheck(folder, directory)  # A program may have started since the plan.
    for path in sorted(old.files.keys() - new.files.keys(), reverse=True):  # A log goes first.
        check.probe(path)
        with open_parent(directory, path) as (parent, name):
            _check_unchanged(parent, name, old.files[path])
            parent.remove(name)
    old_folders, new_folders = old.list_folders(), new.list_folders()
    for path in sorted(old_folders - new_folders, reverse=True):
        with suppress(OSError), open_parent(directory, path) as (parent, name):  # It has a cache.
            parent.remove(name)
    for path in new_folders - old_folders:
        with open_parent(directory, f"{path}/", creates=True):
            pass
    paths = [path for path in old.list_differences(new) if path in new.files]
    contents = store.read_objects([new.files[path].blob for path in paths])
    for path, content in zip(paths, contents, strict=True):
        with open_parent(directory, path) as (parent, name):
            _check_unchanged(parent, name, old.files.get(path))
            check.probe(path)
            parent.write(name, content, new.files[path].mode)


def _check_unchanged(parent: OpenDirectory, name: str, expected: FileVersion | None) -> None:
    """Raise `SomaError` rather than destroy content that no snapshot holds."""
    blob = hash_blob(parent.read(name, MAX_FILE_BYTES)) if parent.find_status(name) else None
    if blob != (expected.blob if expected else None):
        raise SomaError(f"{format_path(name)} has changed during the undo", "try again")
