"""Create the ref of a new shared folder, and restore one that was deleted or made unusable."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress

from peer.home.clock import SystemClock
from peer.home.git_remote import repository
from peer.home.git_remote.access import require_private
from peer.home.git_remote.backoff import end_pause
from peer.home.git_remote.errors import REF_CONFLICT_ADVICE, REF_CONFLICT_PROBLEM
from peer.home.git_remote.mirror import RemoteMirror
from soma_protocol.errors import UsageError
from soma_registry import layout
from soma_registry.git import objects
from soma_registry.git.remote import (
    InvalidRefError,
    MissingObjectError,
    MissingRefError,
    PushRefusedError,
)
from soma_registry.git.url import DEFAULT_REF

_LAYOUT_DEPTH = 6  # The deepest folder is `peers/NAME/outbox/mail/TO`, counting the root.


def create_ref(mirror: RemoteMirror) -> None:
    """Create the ref with an empty tree, unless a peer has already done so.

    Raises:
        UsageError: The repository is public, or the ref has other content, such as source code.
        GitError: The remote cannot be used.
    """
    location = mirror.location
    require_private(location)
    with suppress(MissingRefError):
        if objects.read_commit(mirror, mirror.fetch()).since_ms is None:
            raise UsageError(
                f"{location.ref} already exists in {location.url}, and its history would be lost",
                "name a new branch, or remove the #REF from the URL",
            )
        return
    try:
        _push_first_commit(mirror, {}, expected="")
    except PushRefusedError as error:
        if location.ref != DEFAULT_REF:
            raise
        remedy = f"{error.remedy}; if the server accepts only branches, use URL#refs/heads/soma"
        raise PushRefusedError(error.problem, remedy) from error


def restore_ref(mirror: RemoteMirror) -> bool:
    """Replace a missing or unusable ref by the mirror's last usable state, or by an empty tree.

    To the peers this is a rewind: each rewrites its missing files at its next tick.

    Returns:
        Whether the ref needed restoring.

    Raises:
        UsageError: The repository is public now.
        GitError: The remote cannot be used.
    """
    location = mirror.location
    with mirror.lock():
        end_pause(mirror.repository)
        # The ref is read first, so that another member's repair is not overwritten.
        listing = mirror.repository.read_output("ls-remote", "--", location.url, location.ref)
        tips = {line[41:]: line[:40] for line in listing.splitlines()}
        if any(f"refs/{prefix}{location.ref}" in tips for prefix in ("", "heads/", "tags/")):
            raise PushRefusedError(
                REF_CONFLICT_PROBLEM, REF_CONFLICT_ADVICE.format(url=location.url)
            )
        with suppress(MissingRefError, InvalidRefError):
            _read_usable_tree(mirror, mirror.fetch())
            # Junk that arrived in small steps blocks only a home that has to fetch everything.
            with repository.open_temporary_repository(location, mirror.repository.path) as newcomer:
                newcomer.fetch(location.ref)
            return False
        end_pause(mirror.repository)
        require_private(location)
        root: objects.Folder = {}
        if tip := mirror.get_mirrored_tip():
            with suppress(InvalidRefError, MissingObjectError):
                root = _shrink_root(mirror, _read_usable_tree(mirror, tip))
        _push_first_commit(mirror, root, expected=tips.get(location.ref, ""))
    return True


def _read_usable_tree(mirror: RemoteMirror, tip: str) -> dict[str, objects.Node]:
    """Return a commit's root folder, or raise `InvalidRefError` if any folder is unreadable."""
    root_id = objects.read_commit(mirror, tip).tree
    level = Counter([root_id])  # The number of paths that lead to each tree.
    entry_count = 0
    for _ in range(_LAYOUT_DEPTH):
        next_level = Counter[str]()
        for tree, path_count in level.items():
            nodes = objects.read_tree(mirror, tree).values()
            entry_count += path_count * len(nodes)
            objects.check_entry_count(entry_count)
            for node in nodes:
                if node.mode == objects.FOLDER:
                    next_level[node.id] += path_count
        level = next_level
    return objects.read_tree(mirror, root_id)


def _shrink_root(mirror: RemoteMirror, root: dict[str, objects.Node]) -> objects.Folder:
    """Drop foreign entries, then the largest ones, until a root takes at most half of a fetch."""

    def measure(entries: dict[str, objects.Node]) -> int:
        new_objects: dict[str, bytes] = {}
        tree = objects.add_tree(new_objects, dict(entries))
        mirror.repository.store_objects(new_objects)
        return int(mirror.repository.read_output("rev-list", "--objects", "--disk-usage", tree))

    while root and measure(root) > repository.MAX_FETCH_BYTES // 2:
        dropped = root.keys() - {layout.MARKER, layout.CHARTER, layout.ORDERS, layout.PEERS}
        if not dropped:
            _, largest = max((measure({name: node}), name) for name, node in root.items())
            dropped = {largest}
        root = {name: node for name, node in root.items() if name not in dropped}
    return dict(root)


def _push_first_commit(mirror: RemoteMirror, root: objects.Folder, *, expected: str) -> None:
    now_ms = SystemClock().wall_ms()
    new_objects: dict[str, bytes] = {}
    tree = objects.add_tree(new_objects, root)
    commit = objects.add_commit(new_objects, tree, "", now_ms, objects.format_trailers(0, now_ms))
    mirror.push(commit, expected, new_objects)
