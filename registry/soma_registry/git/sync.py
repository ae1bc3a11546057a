"""Keep an in-memory tree in step with a git remote: fetch snapshots, and push batches of edits.

A push succeeds only on top of the commit that was read. After losing that race, a writer backs off,
fetches and applies the same edits to the new tree. The last writer of a path therefore wins, as in
a directory, and nothing is ever merged (GIT-3).

A commit has its predecessor as parent, or git would transfer the whole tree each time. Now and then
a commit has none, so that the host can delete the history.

A caller may abandon a thread that waits for the remote. Entering a snapshot, or ending a batch
without edits, never waits for that thread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from soma_protocol import DAY_MS
from soma_registry.batch import SNAPSHOT_LIFETIME_MS
from soma_registry.git import objects
from soma_registry.git.objects import Folder, Node, Tree
from soma_registry.git.remote import (
    GitError,
    LargeFile,
    LoginError,
    MissingObjectError,
    PushRefusedError,
    RateLimitError,
    Remote,
)

Edit = Callable[[Tree], object]

# Outside a snapshot, reads reuse a fetch for a period that grows while nothing changes. This is the
# backoff of every command that polls while it waits.
MIN_READ_AGE_MS = 1_000
MAX_READ_AGE_MS = 8_000
READ_AGE_STEP_MS = 250
MAX_HISTORY_COMMITS = 1_000
MAX_HISTORY_AGE_MS = DAY_MS
# For a minute after the ref was seen to move, a push needs a recent fetch.
CONTENTION_MS = 60_000
MAX_PUSH_BASE_AGE_MS = 500
MAX_PUSH_ATTEMPTS = 20
MAX_PUSH_FAILURES = 3  # Counts only the attempts that no other writer's push explains.
MAX_BACKOFF_MS = 5_000
MAX_DELETED_REFS = 50  # Per push, to keep the command line short.


class Clock(Protocol):
    """Source of the current time in milliseconds."""

    def wall_ms(self) -> int:
        """Return the Unix time."""
        ...

    def monotonic_ms(self) -> int:
        """Return the time since an arbitrary start."""
        ...


class TreeSync:
    """The current tree of a remote with the edits that await a push. Implements `Batching`."""

    is_rate_limited = True

    def __init__(self, remote: Remote, clock: Clock) -> None:
        self._remote = remote
        self._clock = clock
        self._lock = threading.RLock()
        self._tree: Tree | None = None
        self._synced_ms = 0.0  # The monotonic time at which the remote had `_tree`'s commit.
        self._edits: list[Edit] = []
        self._blobs: dict[str, bytes] = {}  # The encoded blobs that the edits add, by id.
        self._callbacks: list[Callable[[bool], None]] = []
        self._contended_until_ms = 0
        self._batch_depth = 0
        self._snapshot_depth = 0
        self._allow_cached = False
        self._is_expired = False
        self._snapshot_error: GitError | None = None

    @contextmanager
    def snapshot(self, *, allow_cached: bool = False) -> Iterator[None]:
        """Serve the block's reads from one fetch; see `Batching.snapshot`."""
        if not self._snapshot_depth:
            self._allow_cached = allow_cached
            self._is_expired = True
            self._snapshot_error = None
        self._snapshot_depth += 1
        try:
            yield
        finally:
            self._snapshot_depth -= 1
            if not self._snapshot_depth:
                self._allow_cached = False

    @contextmanager
    def batch(self) -> Iterator[None]:
        """Combine the block's writes into one push; see `Batching.batch`."""
        self._batch_depth += 1
        is_durable = False
        try:
            yield
            if self._edits:
                self._push()
            is_durable = True
        finally:
            self._batch_depth -= 1
            if not self._batch_depth:
                self._drop_edits()
                callbacks = self._callbacks
                self._callbacks = []
                for callback in callbacks:
                    callback(is_durable)

    def after_batch(self, callback: Callable[[bool], None]) -> None:
        """Report the outcome of the current batch; see `Batching.after_batch`."""
        if self._batch_depth:
            self._callbacks.append(callback)
        else:
            callback(True)

    def has_deferred_writes(self) -> bool:
        """Return whether the edits have changed the tree; see `Batching.has_deferred_writes`."""
        return bool(self._edits) and self.read(lambda tree: tree.encode()[0] != tree.commit.tree)

    def truncate_history(self) -> bool:
        """Drop the ref's history and unused large files; return whether the host allowed that."""
        self.read(lambda tree: None)
        try:
            self._push(must_truncate=True)
        except PushRefusedError:
            return False
        return True

    def read[T](self, operation: Callable[[Tree], T]) -> T:
        """Run an operation on the tree, after fetching it if it is too old."""
        with self._lock:
            try:
                return operation(self._get_fresh_tree())
            except MissingObjectError:  # Another process may have pruned this snapshot.
                self._tree = None
            try:
                return operation(self._fetch())
            except MissingObjectError:
                self._tree = None
                self._remote.discard_mirror()
            return operation(self._fetch())

    def edit(self, edit: Edit, blobs: dict[str, bytes] | None = None) -> None:
        """Change the tree, and push it unless a batch is open.

        Args:
            edit: Makes the change. It is repeated on every newer tree until the push succeeds.
            blobs: The encoded blobs that the change adds, by id.
        """
        with self._lock:
            self.read(edit)
            self._edits.append(edit)
            self._blobs.update(blobs or {})
            if not self._batch_depth:
                try:
                    self._push()
                finally:
                    self._drop_edits()

    def read_blob(self, blob_id: str) -> bytes:
        """Return the content of a blob in the tree."""
        if blob_id in self._blobs:
            return self._blobs[blob_id].partition(b"\0")[2]
        return self._remote.read_object(blob_id, "blob")

    def get_blob_size(self, blob_id: str) -> int:
        """Return the size in bytes of a blob in the tree."""
        if blob_id in self._blobs:
            return len(self.read_blob(blob_id))
        return self._remote.get_object_size(blob_id)

    def resolve_pointer(self, node: Node | Folder | None) -> LargeFile | None:
        """Return the large file that a tree entry stands for, or None for any other entry."""
        if not isinstance(node, Node) or node.mode != objects.POINTER:
            return None
        if self.get_blob_size(node.id) > objects.MAX_POINTER_BYTES:
            return None
        return objects.decode_pointer(self.read_blob(node.id))

    def _drop_edits(self) -> None:
        if self._edits:
            with self._lock:
                self._edits = []
                self._blobs = {}
                self._tree = None

    def _get_fresh_tree(self) -> Tree:
        is_pinned = self._snapshot_depth or self._edits
        backoff_ms = min(self._remote.unchanged_fetches * READ_AGE_STEP_MS, MAX_READ_AGE_MS)
        max_age_ms = SNAPSHOT_LIFETIME_MS if is_pinned else max(backoff_ms, MIN_READ_AGE_MS)
        if self._is_expired and not self._allow_cached:
            return self._fetch()
        is_young = self._clock.monotonic_ms() - self._synced_ms < max_age_ms
        if self._tree is not None and is_pinned and is_young and not self._is_expired:
            return self._tree
        if tree := self._load_mirror(max_age_ms):
            return tree
        with self._remote.lock():  # The previous holder may have fetched.
            return self._load_mirror(max_age_ms) or self._fetch()

    def _load_mirror(self, max_age_ms: int) -> Tree | None:
        """Switch to the mirror's commit, unless it is older than `max_age_ms`."""
        age_ms = self._remote.get_mirror_age_ms(any_process=self._allow_cached)
        tip = self._remote.get_mirrored_tip()
        if tip is None or age_ms >= max_age_ms:
            return None
        tree = self._rebase(tip)
        self._mark_synced(age_ms)
        return tree

    def _fetch(self) -> Tree:
        self._is_expired = True
        # Otherwise, each remaining operation of a tick would wait for its own timeout.
        if self._snapshot_depth and self._snapshot_error is not None:
            raise self._snapshot_error
        try:
            tip = self._remote.fetch()
        except GitError as error:
            self._snapshot_error = error
            raise
        tree = self._rebase(tip)
        self._mark_synced()
        return tree

    def _mark_synced(self, age_ms: float = 0) -> None:
        self._synced_ms = self._clock.monotonic_ms() - age_ms
        self._is_expired = False

    def _rebase(self, tip: str) -> Tree:
        """Make a commit's tree, with the pending edits applied, the current one."""
        if self._tree is None or self._tree.commit.id != tip:
            tree = Tree(self._remote, objects.read_commit(self._remote, tip))
            for edit in self._edits:
                edit(tree)
            if self._tree is not None:
                self._contended_until_ms = self._clock.monotonic_ms() + CONTENTION_MS
            self._tree = tree
        return self._tree

    def _push(self, *, must_truncate: bool = False) -> None:
        with self._lock, self._remote.lock():
            tip = self._remote.get_mirrored_tip()
            # A rejected push counts against the host's limit, and a fetch costs much less.
            age_ms = self._remote.get_mirror_age_ms(any_process=True)
            is_contended = self._clock.monotonic_ms() < self._contended_until_ms
            if is_contended and age_ms >= MAX_PUSH_BASE_AGE_MS and self.has_deferred_writes():
                tip = None
            self._push_with_retries(self._rebase(tip) if tip else self._fetch(), must_truncate)
            self._drop_edits()

    def _push_with_retries(self, tree: Tree, must_truncate: bool) -> None:
        may_delete = True
        failures = 0
        for attempt in range(1, MAX_PUSH_ATTEMPTS + 1):
            if tree.encode()[0] == tree.commit.tree and not must_truncate:
                return  # Either nothing has changed, or only the host's reply was lost.
            started_ms = self._clock.monotonic_ms()
            base = tree.commit
            truncate = may_delete and (must_truncate or self._is_truncation_due(base))
            unused = self._list_unused_uploads(tree, with_refused=truncate) if may_delete else []
            try:
                self._push_once(tree, unused, truncate=truncate)
            except PushRefusedError:
                if must_truncate or not (truncate or unused):
                    raise
                may_delete = False  # The host may forbid only force pushes and deletions.
            except LoginError, RateLimitError:
                raise
            except GitError:
                # Writers collide for as long as a push takes, so the backoff is a multiple of that.
                push_ms = self._clock.monotonic_ms() - started_ms
                self._remote.back_off(min(push_ms * attempt, MAX_BACKOFF_MS))
                tree = self._fetch()
                failures += tree.commit.id == base.id
                if failures == MAX_PUSH_FAILURES:
                    raise
            else:
                return
        raise GitError(
            f"other peers pushed to the git remote first, {MAX_PUSH_ATTEMPTS} times in a row",
            "the next tick tries again; if this persists, let the peers sync less often",
        )

    def _push_once(self, tree: Tree, unused: list[str], *, truncate: bool) -> None:
        base = tree.commit
        now_ms = self._clock.wall_ms()
        # The count restarts even if the host refuses truncation, so that it is not retried at once.
        if truncate or self._is_truncation_due(base):
            trailers = objects.format_trailers(0, now_ms)
        else:
            trailers = objects.format_trailers(base.depth + 1, base.since_ms or now_ms)
        tree_id, new_objects = tree.encode()
        parent = "" if truncate else base.id
        commit = objects.add_commit(new_objects, tree_id, parent, now_ms, trailers)
        self._remote.push(commit, base.id, self._blobs | new_objects, unused)

    def _is_truncation_due(self, base: objects.Commit) -> bool:
        if base.since_ms is None:
            return False
        is_old = self._clock.wall_ms() - base.since_ms >= MAX_HISTORY_AGE_MS
        return is_old or base.depth + 1 >= MAX_HISTORY_COMMITS

    def _list_unused_uploads(self, tree: Tree, *, with_refused: bool) -> list[str]:
        """Return the commits of this home's large files that the edited tree does not name.

        A refused deletion is retried only with a truncation, or it would fail every push.
        """
        uploads = self._remote.large_files.list_uploads()
        if not uploads:
            return []
        unedited = Tree(self._remote, tree.commit)
        unused = [
            commit
            for commit, path, is_recent, is_refused in uploads
            if not self._has_large_file(tree, path, commit)
            and (with_refused or not is_refused)
            and (is_refused or not is_recent or self._has_large_file(unedited, path, commit))
        ]
        return unused[:MAX_DELETED_REFS]

    def _has_large_file(self, tree: Tree, path: str, commit: str) -> bool:
        *parents, name = path.split("/")
        file = self.resolve_pointer((tree.find_folder(parents) or {}).get(name))
        return file is not None and file.commit == commit
