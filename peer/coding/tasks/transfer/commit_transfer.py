"""Exchange a repository's commits with another peer, sending each part of the history once.

For each *channel* (another peer and a repository), a peer remembers the commits that it has
exchanged. A commit is *confirmed* if the other peer sent it, or has acknowledged a message with it.

A message never depends on an unconfirmed one, so messages may be skipped or overtake each other.
Its new bundle leaves out the history of confirmed commits, and of large unconfirmed bundles, which
the message lists again. Attachments are stored by content, so the shared folder has those once.

A peer that lacks commits, for example because its mirror was deleted, sends a `task-commits`
request. The other peer then sends all commits of the channel again, with their whole history.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from hashlib import sha256

from peer.bus.mail.attachments import (
    MAX_FILE_BYTES,
    AttachmentSource,
    join_attachments,
    store_attachments,
)
from peer.bus.mail.updates import flush_outbox, send_update
from peer.coding.tasks.git import bundles
from peer.coding.tasks.git.bundles import Bundle
from peer.coding.tasks.git.mirror import StagingRepository, TaskMirror, open_staging_repository
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.state_keys import COMMIT_REQUEST_AGE_MS, COMMIT_RESENDS
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.transfers import (
    Channel,
    PendingTransfer,
    SentBundle,
    TransferStore,
)
from peer.coding.tasks.wire.task_messages import TaskCommits
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from soma_protocol import HOUR_MS, limits
from soma_protocol.errors import HomeError, RuleError, SomaError, UsageError
from soma_protocol.messages import Attachment, Item

MAX_PART_BYTES = MAX_FILE_BYTES

_BUNDLE_PREFIX = "commits/"  # Followed by a name for the bundle, a slash and the part's number.
_MIN_REUSED_BYTES = 256 << 10  # Smaller bundles are merged into the next one, to save attachments.
_FOLDER = "transfers"  # In the identity's directory: the lock and the staging repository.
_REFS = "refs/transfers/"
_REQUEST_INTERVAL_MS = HOUR_MS
_MAX_DAILY_RESPONSES = 4


class CommitsMissingError(SomaError):
    """Commits have not arrived. They have been requested, so a later call can succeed."""


def name_channel(peer: LocalPeer, queue: MergeQueue, address: str) -> Channel:
    """Return the channel over which a merge queue's commits travel to and from another peer."""
    coordinator = queue.coordinator or peer.address
    return Channel(address, coordinator, queue.submitter or peer.address, queue.state.repository)


def uses_mirror(peer: LocalPeer, channel: Channel | None, queue: MergeQueue | None) -> bool:
    """Return whether a channel's commits belong in the mirror of a merge queue."""
    if channel is None or queue is None:
        return False
    own = name_channel(peer, queue, channel.address)
    # A submitter has one mirror for all coordinators.
    return channel == (own if queue.submitter else own._replace(coordinator=channel.coordinator))


def find_channel_queue(peer: LocalPeer, channel: Channel | None) -> MergeQueue | None:
    """Return a merge queue whose mirror holds a channel's commits, or None if none is left."""
    queues = peer.home[MergeQueueStore].list_all()
    return next((queue for queue in queues if uses_mirror(peer, channel, queue)), None)


@contextmanager
def lock_transfers(peer: LocalPeer) -> Iterator[None]:
    """Hold the lock that every function of this module needs if it runs git."""
    folder = _get_folder(peer)
    make_private_folder(folder)
    with lock.wait_for_lock(folder, "lock", lambda: None):
        yield


@contextmanager
def open_staging(
    peer: LocalPeer, mirror: TaskMirror, rules: GitRules
) -> Iterator[StagingRepository]:
    """Create a temporary repository that can read a mirror's objects."""
    with open_staging_repository(_get_folder(peer), rules, mirror) as staging:
        yield staging


def filter_stored_commits(mirror: TaskMirror, commits: Collection[str]) -> set[str]:
    """Return those of the given commits that a mirror has. The mirror need not exist."""
    return bundles.filter_commits(mirror.git, commits) if mirror.exists else set()


def pack_commits(
    peer: LocalPeer,
    mirror: TaskMirror,
    channel: Channel,
    commits: Collection[str],
    max_parts: int,
    clone: str | None = None,
) -> list[Attachment]:
    """Store the bundles that another peer needs to have some commits.

    Args:
        peer: The local peer.
        mirror: The mirror that has the commits.
        channel: The recipient and the repository.
        commits: The commits to deliver.
        max_parts: The number of attachments for which the message has room.
        clone: A queue's `clone` to deliver too. It does not count as `sent`, so that the recipient
            cannot return it as the start of a branch.

    Raises:
        UsageError: The commits do not fit into a message, or their history is incomplete.
    """
    transfers = peer.home[TransferStore]
    with peer.home.transaction():
        unconfirmed = _confirm_bundles(peer, channel)
        transfers.flag_commits(channel, commits, "sent")
        if clone:
            transfers.flag_commits(channel, [clone], None)
            commits = {*commits, clone}
    known = transfers.list_commits(channel, "confirmed")
    parts: list[Attachment] = []
    for sent in unconfirmed:
        if known.issuperset(commits):
            break
        if sent.is_reusable:
            # Each of these bundles can depend on all earlier ones.
            is_stored = all(peer.blobs.get_size(part.sha256) == part.size for part in sent.parts)
            if not is_stored or len(parts) + len(sent.parts) >= max_parts:
                break
            parts += sent.parts
            known.update(sent.heads)
    if heads := set(commits) - known:
        bundle = bundles.build_bundle(mirror.git, heads, filter_stored_commits(mirror, known))
        if not bundle.prerequisites and not all(map(mirror.has_full_history, heads)):
            raise UsageError(
                "the repository is a shallow or partial clone, and other peers need its whole"
                " history; run `git fetch --unshallow` there, or use a full clone"
            )
        new_parts = store_bundle(peer, channel.address, bundle, max_parts - len(parts))
        is_reusable = not bundle.prerequisites or len(bundle.pack) >= _MIN_REUSED_BYTES
        if all(sent.parts != new_parts for sent in unconfirmed):
            with peer.home.transaction():
                transfers.add_bundle(channel, SentBundle(bundle.heads, new_parts, is_reusable))
        parts += new_parts
    return parts


def _confirm_bundles(peer: LocalPeer, channel: Channel) -> list[SentBundle]:
    """Confirm the commits of acknowledged bundles, and return the other bundles."""
    transfers = peer.home[TransferStore]
    unconfirmed = []
    for sent in transfers.list_bundles(channel):
        if transfers.is_acknowledged(channel.address, sent.parts[0]):
            transfers.flag_commits(channel, sent.heads, "confirmed")
            transfers.delete_bundle(sent)
        elif peer.blobs.get_size(sent.parts[0].sha256) is None:
            transfers.delete_bundle(sent)  # Its message was never sent, or has expired.
        else:
            unconfirmed.append(sent)
    return unconfirmed


def store_bundle(
    peer: LocalPeer, recipient: str, bundle: Bundle, max_parts: int
) -> tuple[Attachment, ...]:
    """Store a bundle as attachments for the peer with the address `recipient`.

    Raises:
        UsageError: The bundle needs more than `max_parts`.
    """
    data = bundles.encode_bundle(bundle)
    offsets = range(0, len(data), MAX_PART_BYTES)
    if len(offsets) > max_parts:
        raise UsageError(
            f"the task's commits ({len(data) >> 20} MiB) and files are too large for a message; run"
            " the task on the machine that has the repository"
        )
    name = _BUNDLE_PREFIX + sha256(data).hexdigest()[:16]
    sources = [
        AttachmentSource(f"{name}/{number}", partial(_iter_part, data, offset))
        for number, offset in enumerate(offsets)
    ]
    return store_attachments(peer, sources, recipient)


def _iter_part(data: bytes, offset: int) -> Iterator[bytes]:
    yield data[offset : offset + MAX_PART_BYTES]


def list_bundle_parts(attachments: Sequence[Attachment]) -> list[list[Attachment]]:
    """Return the parts of each bundle among a message's attachments, in the message's order."""
    groups: dict[str, list[Attachment]] = {}
    for attachment in attachments:
        if attachment.name.startswith(_BUNDLE_PREFIX):
            groups.setdefault(attachment.name.rpartition("/")[0], []).append(attachment)
    return list(groups.values())


def import_bundles(
    peer: LocalPeer, queue: MergeQueue, channel: Channel, attachments: Sequence[Attachment]
) -> None:
    """Add the commits among a message's attachments to a mirror, without trusting them yet.

    A bundle is skipped if its prerequisites are missing, or if it cannot be decrypted. Its commits
    are requested when needed.

    Raises:
        SomaError: A bundle is damaged or too large, or uses objects that its sender must not see.
    """
    mirror = open_mirror(peer, queue)
    for parts in list_bundle_parts(attachments):
        try:
            first_part = join_attachments(peer, parts[:1])
        except RuleError:
            continue
        # The first part suffices to recognise a bundle that an earlier message has listed too.
        bundle = bundles.parse_bundle(first_part)
        shared = filter_stored_commits(mirror, peer.home[TransferStore].list_commits(channel))
        if not shared.issuperset(bundle.heads):
            mirror.create(bundle.object_format)
            if not bundles.has_history(mirror.git, shared, bundle.prerequisites):
                continue
            bundle = bundles.parse_bundle(first_part + join_attachments(peer, parts[1:]))
            with open_staging(peer, mirror, GitRules()) as staging:
                # Old histories have flaws, but the commits that come back to a user are new.
                bundles.unpack_bundle(staging, bundle, shared, strict=not queue.submitter)
                mirror.fetch_from_staging(staging, *bundle.heads)
        record_shared_commits(peer, mirror, channel, bundle.heads)


def record_shared_commits(
    peer: LocalPeer, mirror: TaskMirror, channel: Channel, commits: Collection[str]
) -> None:
    """Record that another peer has commits of a mirror, and keep them from garbage collection."""
    with peer.home.transaction():
        peer.home[TransferStore].flag_commits(channel, commits, "confirmed")
    prefix = f"{_REFS}{sha256(channel.key.encode()).hexdigest()[:16]}/"
    shared = peer.home[TransferStore].list_commits(channel)
    referenced = set(mirror.git.run("for-each-ref", "--format=%(objectname)", prefix).split())
    added = {prefix + commit: commit for commit in set(commits) - referenced}
    deleted = [prefix + commit for commit in referenced - shared - set(commits)]
    if added or deleted:
        mirror.change_refs(added, deleted)


def request_commits(peer: LocalPeer, channel: Channel) -> SomaError:
    """Ask another peer for all commits of a channel, and return the error to raise meanwhile."""
    key = COMMIT_REQUEST_AGE_MS[channel.key]
    with peer.home.transaction():
        requested_ms = peer.home.state.get(key)
        is_due = not requested_ms or peer.age_ms - requested_ms >= _REQUEST_INTERVAL_MS
        if is_due:
            peer.home.state.put(key, max(peer.age_ms, 1))
            send_update(peer, channel.address, _build_body(channel, is_response=False))
    if is_due:
        flush_outbox(peer, [channel.address])
    name = peer.short_name(channel.address)
    if refusal := peer.home[TransferStore].find_error(channel.key):
        return SomaError(f"the commits from {name} were refused: {refusal.reason}")
    return CommitsMissingError(
        f"commits from {name} are missing here and have been requested; try again after both peers"
        " have ticked"
    )


def handle_commits_message(peer: LocalPeer, item: Item) -> str | None:
    """Queue a `task-commits` message for a worker. Must be called inside a transaction.

    Returns:
        The reason if the message has no effect, otherwise None.
    """
    body = item.body
    assert isinstance(body, TaskCommits)
    state = peer.home.state
    channel = Channel(item.head.author, body.coordinator, body.submitter, body.repository)
    transfer = PendingTransfer(item.id, item.head.author, "request", channel)
    if body.is_response and state.get(COMMIT_REQUEST_AGE_MS[channel.key]):
        # The request stays open until the response has been imported, so that it is not repeated.
        transfer = transfer._replace(purpose="response", attachments=item.head.attachments)
    elif body.is_response or not _count_response(peer, channel):
        peer.home.attachments.release([item.id])
        return "no exchange of these commits is expected"
    peer.home[TransferStore].add_pending(transfer)
    return None


def _count_response(peer: LocalPeer, channel: Channel) -> bool:
    """Count a response to a request for commits, and return whether it may be sent."""
    state = peer.home.state
    key = COMMIT_RESENDS[channel.key]
    day, count = map(int, (state.get(key) or "0 0").split())
    count = count + 1 if day == state.age_days else 1
    if count > _MAX_DAILY_RESPONSES or not peer.home[TransferStore].list_commits(channel):
        return False
    state.put(key, f"{state.age_days} {count}")
    return True


def close_request(peer: LocalPeer, channel: Channel) -> None:
    """Record that a request for commits has been answered. Must be called inside a transaction."""
    peer.home.state.delete(COMMIT_REQUEST_AGE_MS[channel.key])


def resend_commits(
    peer: LocalPeer, queue: MergeQueue, channel: Channel, attributes: Sequence[Attachment]
) -> None:
    """Send another peer all commits that it has been sent or has sent, with their history.

    Args:
        peer: The local peer.
        queue: A merge queue of the channel.
        channel: The recipient and the repository.
        attributes: The submitter's git attributes, which a lost mirror has lost too.
    """
    mirror = open_mirror(peer, queue)
    with peer.home.transaction():
        peer.home[TransferStore].forget_confirmations(channel)
    if commits := filter_stored_commits(mirror, peer.home[TransferStore].list_commits(channel)):
        bundle = bundles.build_bundle(mirror.git, commits, ())
        parts = store_bundle(
            peer, channel.address, bundle, limits.attachments_max - len(attributes)
        )
        with peer.home.transaction():
            peer.home[TransferStore].add_bundle(channel, SentBundle(bundle.heads, parts, True))
            body = _build_body(channel, is_response=True)
            send_update(peer, channel.address, body, files=(*attributes, *parts))
        flush_outbox(peer, [channel.address])


def _build_body(channel: Channel, *, is_response: bool) -> TaskCommits:
    return TaskCommits(
        coordinator=channel.coordinator,
        submitter=channel.submitter,
        repository=channel.repository,
        is_response=is_response,
    )


def _get_folder(peer: LocalPeer) -> str:
    if peer.folder is None:
        raise HomeError("an in-memory peer cannot exchange commits")
    return os.path.join(peer.folder, _FOLDER)
