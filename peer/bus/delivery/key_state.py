"""Rotate the local signing key, and detect other homes that sign with it.

**Key rotation.** A peer that requested a new key (`peer.membership.join.request_new_key`)
keeps the old one until the effective roster lists the new one as active. One transaction then
switches the key, starts a new epoch and requeues everything that is unacknowledged. The database is
authoritative and the key files are updated afterwards. Code that allocates a sequence number
reloads the key in the same transaction, because another process may have rotated it. No stream or
epoch therefore ever uses two keys.

**Clone detection.** A heartbeat or page that the local key signed in the current epoch, with a
number that this home never allocated, proves a restored backup or a running clone. The peer pauses
before it signs anything else, until `peer member repair` starts a new epoch. The document is read
before the counters, because another process of this identity may advance them in between. Other
peers' claims about the local counters prove nothing here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from peer.home import keys
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, state_keys
from peer.home.storage.paths import get_home_root, read_identity, save_identity
from peer.platform.shell import quote_argument
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    HomeError,
    HumanNeededError,
    MissingError,
    RuleError,
    ShareDeniedError,
)
from soma_protocol.page import ALL, verify_page_header
from soma_protocol.records import replace
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry import inbox, layout, outbox
from soma_registry.layout import PageName

# The whole feed is republished, because heartbeats stop announcing pages under the old key.
REPUBLISH_DAYS = 90


def reload_signing_key(peer: LocalPeer) -> None:
    """Switch to the key recorded in the database, in case another process rotated it.

    Call this in every transaction that allocates a sequence number.

    Raises:
        HomeError: That key's file is missing.
    """
    key = peer.home.state.get(state_keys.SIGNING_KEY)
    if key is None or key == peer.signer.key:
        return
    if peer.next_signer is not None and peer.next_signer.key == key:
        _switch_signer(peer, peer.next_signer)
    elif peer.folder is not None:
        _switch_signer(peer, keys.find_key(peer.folder, key))
    else:
        raise HomeError(f"this peer's new signing key {key[:8]}… is missing")


def is_rotation_due(peer: LocalPeer) -> bool:
    """Return whether a steward has activated the new key that the local peer requested."""
    pending = load_pending_key(peer)
    member = None if pending is None else get_authorization(peer).find_member(peer.name)
    return (
        pending is not None and member is not None and member.get_key_state(pending.key) == "active"
    )


def load_pending_key(peer: LocalPeer) -> Signer | None:
    """Return the new key that the local peer requested, or None if there is no request."""
    if peer.folder is not None:
        # It may have been requested or replaced after this process started.
        peer.next_signer = keys.load_next_key(peer.folder) or peer.next_signer
    return peer.next_signer


def format_admit_command(peer: LocalPeer) -> str:
    """Return the command with which a steward admits the local peer's key."""
    member = get_authorization(peer).find_member(peer.name)
    is_member = member is not None and member.active
    fingerprint = format_fingerprint(
        compute_fingerprint((load_pending_key(peer) or peer.signer).public)
    )
    return f"peer member admit {peer.name}{' --rekey' * is_member} --fingerprint {fingerprint}"


def rotate_key(peer: LocalPeer) -> None:
    """Switch to the requested signing key, and restart page numbering under a new epoch id.

    The caller must hold the home's lock and have checked `is_rotation_due`.
    """
    from peer.bus.delivery.local_epochs import load_epoch_history, start_new_epoch
    from peer.bus.delivery.renewal import discard_unproven_items

    assert peer.next_signer is not None
    discard_unproven_items(peer)
    identity = peer.identity
    signer = peer.next_signer
    # The new key has signed documents only if this home is a copy from before the rotation.
    history = load_epoch_history(peer.share, identity, [signer.key])
    start_new_epoch(
        peer.home,
        history,
        peer.clock,
        peer.entropy,
        key=signer.key,
        republish_days=REPUBLISH_DAYS,
    )
    _switch_signer(peer, signer)


def try_rotate_key(peer: LocalPeer) -> bool:
    """Perform a due key rotation outside a tick, unless a running tick holds the lock.

    Returns:
        Whether the local peer is now an active member with its current key.
    """
    from peer.home import lock

    # Pinning again makes the changes committed before the lock was taken visible.
    with lock.try_acquire(peer.folder) as has_lock, peer.home.db.pin_data_version():
        if has_lock:
            reload_signing_key(peer)
            if is_rotation_due(peer):
                rotate_key(peer)
        return get_authorization(peer).member is not None


def finish_key_rotation(peer: LocalPeer) -> None:
    """Update the key and identity files after a rotation. The caller must hold the home's lock."""
    if not peer.home.state.get(state_keys.KEY_FILES_PENDING):
        return
    if peer.folder is not None:
        keys.complete_key_rotation(peer.folder, peer.signer.key)
        # The stored identity may name another shared folder than this process uses.
        stored = read_identity(peer.folder)
        home = get_home_root(peer.folder)
        save_identity(home, "peers", replace(stored, key=peer.signer.key))
    with peer.home.transaction():
        peer.home.state.delete(state_keys.KEY_FILES_PENDING)


def _switch_signer(peer: LocalPeer, signer: Signer) -> None:
    peer.signer = signer
    peer.next_signer = None
    peer.identity = replace(peer.identity, key=signer.key)
    peer.home.documents.invalidate_derived()


# These errors show that a path holds no local document. Any other error proves nothing and is
# raised, because a peer that cannot check for clones must not sign.
NOT_A_DOCUMENT_ERRORS = (MissingError, ShareDeniedError, *INVALID_FILE_ERRORS)
MAX_SUSPECT_PAGES = 64
PageFetcher = Callable[[PageName], bytes]
_RESTORE_FIX = "once the old machine is off, run `peer restore`"
_CLONE_FIX = "stop the duplicate of this home, if there is one, then run `peer member repair`"


def require_not_paused(peer: LocalPeer) -> None:
    """Check that the local peer may sign.

    Raises:
        HumanNeededError: The peer paused itself or left the network.
    """
    reload_signing_key(peer)
    state = peer.home.state
    if state.has(state_keys.HAS_LEFT):
        raise HumanNeededError(
            f"{peer.name} has left the network; to rejoin, run `peer join "
            f"{quote_argument(peer.identity.share)} --name {peer.name}`"
        )
    if (reason := state.get(state_keys.PAUSE_REASON)) is not None:
        raise HumanNeededError(f"{reason}; {get_pause_fix(reason)}")


def get_pause_fix(reason: str) -> str:
    """Return the remedy for a value of `PAUSE_REASON`."""
    return _RESTORE_FIX if reason == state_keys.RESTORE_PAUSE else _CLONE_FIX


def is_restored(home: Home) -> bool:
    """Return whether a peer waits for its owner to confirm a restore (BACKUP-7)."""
    return home.state.get(state_keys.PAUSE_REASON) == state_keys.RESTORE_PAUSE


def pause_for_restore(home: Home, now_ms: int) -> None:
    """Stop a peer that was restored from a backup, until `end_restore_pause`."""
    with home.transaction():
        home.state.put(state_keys.PAUSE_REASON, state_keys.RESTORE_PAUSE)
        home.problems.open_or_update(
            "paused", "critical", state_keys.RESTORE_PAUSE, _RESTORE_FIX, now_ms
        )


def end_restore_pause(home: Home, now_ms: int) -> None:
    """Let a restored peer act again. It must have been repaired."""
    with home.transaction():
        home.state.delete(state_keys.PAUSE_REASON)
        home.state.put(state_keys.RESTORED_AT, now_ms)
        home.problems.resolve("paused", now_ms)


def detect_clone_in_heartbeat(peer: LocalPeer) -> bool:
    """Pause the peer if its published heartbeat was signed by another copy of this home.

    Returns:
        Whether the shared folder has exactly the heartbeat that this home signed last.

    Raises:
        HumanNeededError: A clone was detected.
    """
    path = layout.heartbeat_path(peer.name)
    try:
        data = peer.share.read(path, limits.document_bytes_max)
    except NOT_A_DOCUMENT_ERRORS:
        return False
    if data == peer.home.state.get(state_keys.HEARTBEAT):
        return True
    _check_foreign_heartbeat(peer, data)
    return False


def _check_foreign_heartbeat(peer: LocalPeer, data: bytes) -> None:
    from soma_protocol.peer_documents import verify_heartbeat

    try:
        heartbeat = verify_heartbeat(data, peer.identity.network, peer.address)
    except RuleError:
        return  # The next heartbeat overwrites the forgery.
    state = peer.home.state
    if heartbeat.key != peer.signer.key:
        return
    is_ahead = heartbeat.epoch == state.epoch and heartbeat.seq > state.get(
        state_keys.HEARTBEAT_SEQ
    )
    # A clone that ran `peer member repair` lists the local epoch as ended.
    if is_ahead or state.epoch in heartbeat.earlier_epochs:
        pause_for_clone(peer, f"heartbeat {heartbeat.seq}")


def detect_clone_in_feed(peer: LocalPeer) -> None:
    """Pause the peer if one of its published pages was signed by another copy of this home.

    Raises:
        HumanNeededError: A clone was detected.
    """
    pages = outbox.list_own_pages(
        peer.share, peer.name, None, build_current_epoch_filter(peer)
    ).sizes
    _detect_clone_in_pages(peer, ALL, pages, _make_outbox_fetcher(peer, None))


def build_current_epoch_filter(peer: LocalPeer) -> Callable[[PageName], bool]:
    """Return a predicate for the names of pages from the current database instance (epoch)."""
    epoch8 = peer.home.state.epoch[:8]
    return lambda page: page.epoch8 == epoch8


def detect_clone_in_inbox(peer: LocalPeer, recipient: str, names: Iterable[PageName]) -> None:
    """Pause the peer if a recipient's inbox has a page that another copy of this home signed.

    Args:
        peer: The local peer.
        recipient: The short name of the inbox's owner.
        names: A fresh listing of the local peer's pages in that inbox.

    Raises:
        HumanNeededError: A clone was detected.
    """

    def fetch(page: PageName) -> bytes:
        return inbox.read_page(peer.share, recipient, page)

    _detect_clone_in_pages(peer, peer.full_address(recipient), names, fetch)


def detect_clone_in_outbox(peer: LocalPeer, recipient: str, names: Iterable[PageName]) -> None:
    """Pause the peer if its outbox has a page that another copy of this home signed.

    Args:
        peer: The local peer.
        recipient: The short name of the recipient whose outbox folder was listed.
        names: A fresh listing of that folder.

    Raises:
        HumanNeededError: A clone was detected.
    """
    _detect_clone_in_pages(
        peer, peer.full_address(recipient), names, _make_outbox_fetcher(peer, recipient)
    )


def _make_outbox_fetcher(peer: LocalPeer, recipient: str | None) -> PageFetcher:
    return lambda page: outbox.read_page(peer.share, recipient, page)


def _detect_clone_in_pages(
    peer: LocalPeer, audience: str, names: Iterable[PageName], fetch: PageFetcher
) -> None:
    """Pause the peer if a page under the local key has a number that was never allocated."""
    epoch = peer.home.state.epoch
    current = [name for name in names if name.author == peer.name and name.epoch8 == epoch[:8]]
    last_seq = peer.home.sent.get_last_seq(epoch, audience)
    suspects = sorted(name for name in current if name.seq > last_seq)
    for name in _sample_suspects(suspects, peer.home.state.get(state_keys.TICK)):
        try:
            header = verify_page_header(fetch(name), peer.identity.network)
        except (RuleError, *NOT_A_DOCUMENT_ERRORS):
            continue  # An unsigned file proves nothing.
        if (header.key, header.epoch, header.audience) != (peer.signer.key, epoch, audience):
            continue
        if header.seq > peer.home.sent.get_last_seq(epoch, audience):
            pause_for_clone(peer, f"page {header.seq} to {audience}")


def _sample_suspects(suspects: list[PageName], tick: int) -> list[PageName]:
    """Select the pages to verify: those just above the local counter, and a rotating sample.

    A clone leaves few pages and one is enough, so a large number of suspects is junk.
    """
    first = suspects[:MAX_SUSPECT_PAGES]
    rest = suspects[MAX_SUSPECT_PAGES:]
    start = tick * MAX_SUSPECT_PAGES % max(len(rest), 1)
    return [*first, *(rest[start:] + rest[:start])[:MAX_SUSPECT_PAGES]]


def pause_for_clone(peer: LocalPeer, evidence: str) -> None:
    """Stop this home from signing until the user repairs it.

    Args:
        peer: The local peer.
        evidence: A description of the document that the clone signed, such as "heartbeat 7".

    Raises:
        HumanNeededError: Always.
    """
    reason = (
        f"{evidence} is signed with this peer's key but was not written by this home; a duplicate "
        "of the home seems to be running"
    )
    with peer.home.transaction():
        peer.home.state.put(state_keys.PAUSE_REASON, reason)
        peer.home.problems.open("paused", "critical", reason, _CLONE_FIX, peer.clock.wall_ms())
    require_not_paused(peer)


def describe_revoked_key(peer: LocalPeer) -> tuple[str, str] | None:
    """Return (problem, fix) if the local key is spare, retired or compromised, or else None."""
    member = get_authorization(peer).find_member(peer.name)
    state = None if member is None else member.get_key_state(peer.signer.key)
    if member is None or state in (None, "active"):
        return None
    if state == "spare":
        problem = f"{peer.name} continues on {member.host}"
        return problem, "this machine becomes its standby once no turn runs"
    if member.active and member.host:
        problem = f"{peer.name} has moved to {member.host}"
        return problem, f"delete its old key and secrets with `peer agent remove {peer.name}`"
    fix = (
        f"run `peer join --rekey --as {peer.name}`, then ask a steward to run `peer member admit "
        f"{peer.name} --rekey` with the fingerprint that it prints"
    )
    if member.active:
        problem = f"this home's key is {state}, and {peer.name} now has a different key"
        return problem, f"use the home that has the new key, or {fix}"
    return f"a steward removed {peer.name}, so its key counts as {state}", f"to return, {fix}"
