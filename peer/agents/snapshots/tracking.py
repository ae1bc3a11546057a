"""Take the snapshots around a turn, and record and show their difference (SNAPSHOT-1).

The store's record `turn` exists from the first snapshot until the changes are in the database, so a
tick can finish for a process that was killed. A turn also runs if it cannot have snapshots.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress

from peer.agents.snapshots.capture import decode_snapshot, load_snapshot, take_snapshot
from peer.agents.snapshots.changes import (
    MAX_LISTED_FILES,
    NOT_SAVED,
    SET_ASIDE,
    FileChange,
    TurnChanges,
    load_changes,
    save_changes,
)
from peer.agents.snapshots.scan import format_path
from peer.agents.snapshots.store import (
    STORE_FOLDER,
    Snapshot,
    SnapshotStore,
    has_record,
    open_store,
)
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.text import truncate
from soma_protocol.errors import SomaError

MAX_DIFF_BYTES = 1_000_000
_MAX_PATH_CHARS = 200


def begin_tracking(agent: LocalPeer, turn_id: int, directory: str) -> None:
    """Take the snapshot before a turn, or record why that fails. The turn lock is held."""
    assert agent.folder is not None
    try:
        with open_store(agent.folder) as store:
            commits = []
            try:
                commits.append(take_snapshot(store, directory))
            finally:
                fields = {"id": turn_id, "directory": directory, "commits": commits}
                store.save_record("turn", fields)
    except SomaError as error:
        with agent.home.transaction():
            save_changes(agent.home, turn_id, TurnChanges(error=str(error)))


def report_set_aside(folder: str, paths: Iterable[str]) -> None:
    """Add files that are about to be set aside to the changes of an identity's running turn."""
    with suppress(SomaError), open_store(folder) as store:  # They are set aside regardless.
        if turn := store.load_record("turn"):
            store.save_record(
                "turn", turn | {SET_ASIDE: sorted({*turn.get(SET_ASIDE, ()), *paths})}
            )


def finish_tracking(agent: LocalPeer) -> None:
    """Take the snapshot after the running turn, whose processes have ended, and store its changes.

    Raises:
        HomeError: The database cannot be written.
    """
    turn = agent.home[TurnStore].get_running_turn()
    if turn is None or agent.folder is None or not has_record(agent.folder, "turn"):
        return
    changes = load_changes(turn)
    files: list[FileChange] = []
    try:
        with open_store(agent.folder) as store:
            begun = store.load_record("turn")
            if begun.get("id") == turn.id and not changes.file_count:
                reason = "it could run by itself"
                files += (_describe(path, SET_ASIDE, reason) for path in begun.get(SET_ASIDE, ()))
                for before in begun["commits"]:
                    after, changed = _compare_with_directory(store, before, begun["directory"])
                    changes = changes._replace(commits=(before, after) if changed else ())
                    files += changed
    except SomaError as error:
        changes = changes._replace(error=str(error))
    if files:
        detector = SecretDetector(agent)
        listed = [
            _describe(
                truncate(detector.mask_own(file.path), _MAX_PATH_CHARS), file.change, file.reason
            )
            for file in files[:MAX_LISTED_FILES]
        ]
        changes = changes._replace(files=listed, file_count=len(files))
    if files or changes.error:
        with agent.home.transaction():
            save_changes(agent.home, turn.id, changes)
    with suppress(OSError):  # The next turn replaces it.
        os.unlink(os.path.join(agent.folder, STORE_FOLDER, "turn.jsonl"))


def _compare_with_directory(
    store: SnapshotStore, before: str, directory: str
) -> tuple[str, list[FileChange]]:
    """Take a snapshot, and return its commit and its changes since an earlier one."""
    latest = store.load_record("latest")
    after = take_snapshot(store, directory)
    if after == before:
        return after, []
    is_at_hand = latest.get("commits", [])[-1:] == [before]
    earlier = decode_snapshot(latest) if is_at_hand else load_snapshot(store, before)
    return after, list(compare_snapshots(earlier, load_snapshot(store, after)))


def compare_snapshots(before: Snapshot, after: Snapshot) -> Iterator[FileChange]:
    """Yield the changes between two snapshots, beginning with those that they do not hold."""
    omitted = {path: reason for path, (reason, _) in before.omitted.items() ^ after.omitted.items()}
    yield from (_describe(path, NOT_SAVED, omitted[path]) for path in sorted(omitted))
    for path in before.list_differences(after):
        if path in before.files and path in after.files:
            yield _describe(path, "modified")
        elif not (before.omits(path) or after.omits(path)):
            yield _describe(path, "added" if path in after.files else "deleted")


def _describe(path: str, change: str, reason: str = "") -> FileChange:
    return FileChange(path=format_path(path), change=change, reason=reason)


def compact_store(folder: str) -> None:
    """Collect the garbage among an identity's snapshots if that is due. A failure is ignored."""
    if has_record(folder, "latest"):
        with suppress(SomaError), open_store(folder) as store:
            store.collect_garbage()


def read_diff(agent: LocalPeer, changes: TurnChanges) -> str:
    """Return a turn's changes as a unified diff, or a remark in brackets if it is unavailable."""
    if not changes.commits:
        return ""
    diff = b""
    try:
        if agent.folder and has_record(agent.folder, "latest"):
            with open_store(agent.folder) as store:
                if store.has_commits(changes.commits):
                    with store.stream_git("diff-tree", "-p", "-M", *changes.commits) as stream:
                        diff = stream.read(MAX_DIFF_BYTES + 1)
                        stream.close()  # This makes git fail if it has more.
                    return _format_diff(agent, diff)
    except SomaError as error:
        return _format_diff(agent, diff) if len(diff) > MAX_DIFF_BYTES else f"[no diff: {error}]"
    return "[no diff: this machine does not have the snapshots of this turn]"


def _format_diff(agent: LocalPeer, diff: bytes) -> str:
    text = SecretDetector(agent).mask_own(diff.decode(errors="replace"))
    return f"{text}\n[the rest of this diff is omitted]" if len(diff) > MAX_DIFF_BYTES else text
