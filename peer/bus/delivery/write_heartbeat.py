"""Build and publish the local peer's heartbeat, a signed status file that is replaced in place."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Any

from peer.bus.delivery import key_state, spending
from peer.bus.delivery.heartbeat_sections import load_sections
from peer.bus.delivery.hooks import DeliveryHooks
from peer.bus.delivery.pool_heartbeats import encrypt_for_readers, restrict_heartbeat
from peer.home import lock, version
from peer.home.encryption.keyring import get_writing_key
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer, load_announced_interval_ms
from peer.home.storage import state_keys
from peer.trust.governance import refresh
from peer.trust.governance.admissions import expects_joiners
from peer.trust.governance.authorization import get_authorization, get_heartbeat_heads
from peer.trust.governance.squads import is_pool_worker
from soma_protocol import canonical, limits, peer_documents, wire
from soma_protocol.encrypted_fields import (
    dump_private_fields,
    encrypt_heartbeat,
    measure_free_bytes,
)
from soma_protocol.peer_documents import AgentStatus, FeedHead, Heartbeat
from soma_protocol.records import replace
from soma_registry import peer_folder
from soma_registry.batch import get_batching
from soma_registry.interface import content_digest

# A header takes about 600 bytes for one item and 2,000 for twenty.
MAX_WITNESSED_PAGE_BYTES = 2_048
# Other peers wait for changes of these fields.
_URGENT_FIELDS = ("key", "epoch", "halted", "feed", "pending_recipients", "software", "heads")
_LIFECYCLES = ("busy", "warm", "paused", "idle")  # The first that applies is announced.
_MAX_INTERVAL_RATIO = 1.25  # A peer counts as late after about 1.3 announced intervals.


def is_heartbeat_due(peer: LocalPeer, *, halted: bool) -> bool:
    """Return whether a tick that has nothing else to write must still write a heartbeat (GIT-9).

    That is always so unless the shared folder is rate-limited.
    """
    if not get_batching(peer.share).is_rate_limited:
        return True
    data = peer.home.state.get(state_keys.HEARTBEAT)
    if data is None:
        return True
    last = canonical.decode(data)["signed"]
    last |= canonical.decode(peer.home.state.get(state_keys.HEARTBEAT_PRIVATE_FIELDS) or b"{}")
    current = canonical.decode(
        canonical.encode(wire.dump(build_heartbeat(peer, "idle", 1, halted)))
    )
    urgencies = {
        section.is_urgent_change(peer, last.get(name), current.get(name))
        for name, section in load_sections().items()
        if last.get(name) != current.get(name)
    }
    if (
        last["lifecycle"] == "left"
        or any(last.get(name) != current.get(name) for name in _URGENT_FIELDS)
        or _get_agent_needs(last) != _get_agent_needs(current)
        or any(urgencies)
        or (current.get("resident") and not last.get("resident") and _may_be_admitter(peer))
        or has_urgent_presence(peer)
    ):
        return True
    return not _is_promise_valid(
        peer, abs(current["at"] - last["at"]), last["next_tick_ms"]
    ) or peer_folder.fetch_heartbeats(peer.share, [peer.name], [content_digest(data)]) != [None]


def _get_agent_needs(heartbeat: dict[str, Any]) -> list[object]:
    """Return the fields of an agent's status on which its teammates or its user must act."""
    status = heartbeat.get("agent") or {}
    return [status.get(name) for name in ("role", "reason", "failed_requests")]


def _may_be_admitter(peer: LocalPeer) -> bool:
    return get_authorization(peer).is_mailbox or expects_joiners(peer)


def has_urgent_presence(peer: LocalPeer) -> bool:
    """Return whether a change of a section needs a heartbeat of its own."""
    return any(section.is_due(peer) for section in load_sections().values())


def publish_between_ticks(peer: LocalPeer) -> bool:
    """Publish a heartbeat under the tick lock, and return False if a tick would not do so either.

    Raises:
        HumanNeededError: The peer is paused, or a second copy of it is running.
    """
    key_state.require_not_paused(peer)
    refresh.verify_marker(peer)
    refresh.refresh_documents(peer)
    authorization = get_authorization(peer)
    if authorization.member is None or authorization.withheld_orders:
        return False
    # The new heartbeat would overwrite the evidence of a second copy of this peer.
    key_state.detect_clone_in_heartbeat(peer)
    peer.next_tick_ms = load_announced_interval_ms(peer.home)
    publish_current_heartbeat(peer, halted=authorization.halted)
    return True


def _is_promise_valid(peer: LocalPeer, age_ms: int, promised_ms: int) -> bool:
    """Return whether the last heartbeat's interval lasts until the next tick and still applies."""
    intervals_ms = (hooks.get_short_tick_interval_ms(peer) for hooks in list_hooks(DeliveryHooks))
    wait_ms = min(filter(None, intervals_ms), default=peer.next_tick_ms)
    return (
        age_ms + wait_ms < promised_ms * _MAX_INTERVAL_RATIO
        and age_ms + peer.next_tick_ms > promised_ms / _MAX_INTERVAL_RATIO
    )


def publish_current_heartbeat(peer: LocalPeer, *, halted: bool) -> int:
    """Publish a heartbeat with the peer's present activity, and return its sequence number."""
    states = (hooks.get_lifecycle(peer) for hooks in list_hooks(DeliveryHooks))
    lifecycle = min(states, key=_LIFECYCLES.index, default="idle")
    if agent := _load_agent_status(peer):
        lifecycle = agent.state
    return publish_heartbeat(peer, "paused" if halted else lifecycle, halted=halted)


def publish_heartbeat(peer: LocalPeer, lifecycle: str, *, halted: bool = False) -> int:
    """Sign the next heartbeat and write it to the shared folder.

    Its sequence number is committed durably before the file is written.

    Args:
        peer: The local peer.
        lifecycle: The peer's activity state, such as `idle` or `busy`.
        halted: Whether the peer is obeying a halt order.

    Returns:
        The heartbeat's sequence number.
    """
    state = peer.home.state
    on_published: list[Callable[[], None]] = []
    with peer.home.transaction():
        key_state.reload_signing_key(peer)
        heartbeat = build_heartbeat(
            peer, lifecycle, state.get(state_keys.HEARTBEAT_SEQ) + 1, halted
        )
        heartbeat = replace(heartbeat, lists_tasks=True)
        heartbeat, free_bytes = _fill_free_room(peer, heartbeat, on_published)
        private_fields = canonical.encode_unchecked(dump_private_fields(heartbeat))
        if is_pool_worker(peer.name):
            heartbeat = restrict_heartbeat(heartbeat)
            heartbeat = encrypt_for_readers(peer, heartbeat) if peer.is_encrypted else heartbeat
        elif peer.is_encrypted:
            key = get_writing_key(peer) if free_bytes >= 0 else None
            heartbeat = encrypt_heartbeat(heartbeat, key)
        data = peer_documents.sign_peer_document(heartbeat, peer.signer)
        state.put_all(
            {
                state_keys.HEARTBEAT_SEQ: heartbeat.seq,
                state_keys.HEARTBEAT: data,
                state_keys.HEARTBEAT_PRIVATE_FIELDS: private_fields,
            }
        )
    peer_folder.write_heartbeat(peer.share, peer.name, data)

    def record_outcome(is_durable: bool) -> None:
        if is_durable:
            for callback in on_published:
                callback()

    get_batching(peer.share).after_batch(record_outcome)
    return heartbeat.seq


def _fill_free_room(
    peer: LocalPeer, heartbeat: Heartbeat, on_published: list[Callable[[], None]]
) -> tuple[Heartbeat, int]:
    """Add as much spending and as many entries of each section as fit.

    Returns:
        The heartbeat, and the room in bytes that is left. It is negative if even the other fields
        do not fit.
    """
    is_encrypted = peer.is_encrypted
    free_bytes = measure_free_bytes(heartbeat, is_encrypted=is_encrypted)
    if report := spending.build_own_report(peer, free_bytes - len(',"spending":')):
        heartbeat = replace(heartbeat, spending=report)
        free_bytes = measure_free_bytes(heartbeat, is_encrypted=is_encrypted)
    for name, section in load_sections().items():
        if entries := section.fit(peer, free_bytes - len(f',"{name}":[]'), on_published):
            extra_fields = (heartbeat.extra_fields or {}) | {name: entries}
            heartbeat = replace(heartbeat, extra_fields=extra_fields)
            free_bytes = measure_free_bytes(heartbeat, is_encrypted=is_encrypted)
    return heartbeat, free_bytes


def _sample_witnessed_page(peer: LocalPeer) -> dict[str, Any] | None:
    """Pick another peer's feed header to witness. Hashing the tick avoids a periodic blind spot."""
    seed = int.from_bytes(sha256(b"%d" % peer.home.state.get(state_keys.TICK)).digest()[:6])
    data = peer.home.received.sample_feed_header(seed, MAX_WITNESSED_PAGE_BYTES)
    return None if data is None else canonical.decode(data)


def build_heartbeat(peer: LocalPeer, lifecycle: str, seq: int, halted: bool) -> Heartbeat:
    """Build an unsigned heartbeat from the local peer's state, without the parts that may not fit.

    Args:
        peer: The local peer.
        lifecycle: The peer's activity state, such as `idle` or `busy`.
        seq: The heartbeat's sequence number.
        halted: Whether the peer is obeying a halt order.
    """
    state = peer.home.state
    sent = peer.home.sent
    head = sent.get_feed_head()
    if head and head[0] in (state.get(state_keys.FORMER_KEY_EPOCHS) or ""):
        head = None  # That page is under the previous key, where readers would not look for it.
    feed = head and FeedHead(epoch=head[0], seq=head[1], hash=head[2], floor=head[3])
    pull_recipients = sorted(
        {
            peer.short_name(address)
            for address in [
                *sent.list_pull_recipients(),
                *state.list_suffixes(state_keys.HAS_OUTBOX_MAIL),
            ]
        }
    )
    return Heartbeat(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        epoch=state.epoch,
        earlier_epochs=state.earlier_epochs[-limits.earlier_epochs_max :],
        seq=seq,
        tick=state.get(state_keys.TICK),
        at=peer.clock.wall_ms(),
        next_tick_ms=peer.next_tick_ms,
        lifecycle=lifecycle,
        halted=halted,
        resident=lock.is_held(peer.folder, lock.DAEMON_LOCK) or None,
        software=version.NAME,
        feed=feed,
        pending_recipients=tuple(pull_recipients[: limits.pending_recipients_max]),
        heads=get_heartbeat_heads(peer),
        terms=_list_terms(peer),
        witnessed_header=_sample_witnessed_page(peer),
        agent=_load_agent_status(peer),
        extra_fields=build_sections(peer),
    )


def _list_terms(peer: LocalPeer) -> dict[str, int] | None:
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    return {member.name: member.term for member in members if member.spare and member.term} or None


def build_sections(peer: LocalPeer) -> dict[str, Any] | None:
    """Return the values of the sections that always fit, or None if there are none."""
    values = {name: section.build(peer) for name, section in load_sections().items()}
    return {name: value for name, value in values.items() if value is not None} or None


def _load_agent_status(peer: LocalPeer) -> AgentStatus | None:
    """Return the state that `peer.agents.runner.launcher` last recorded, for an agent."""
    data = peer.home.state.get(state_keys.AGENT_STATUS)
    return None if data is None else AgentStatus(**canonical.decode(data))
