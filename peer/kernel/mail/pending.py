"""Explain why each sent message is still unacknowledged, for `peer message trace`.

The diagnosis uses the home's state as of the last tick. The shared folder is probed only on
request, and only if a message has not been written to it yet.

The first cause that applies is reported. Causes are checked in the order in which they must be
resolved: the local peer, the recipient's membership, the stream, writing the page, and finally the
recipient's own schedule.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import NamedTuple

from peer.kernel.base.clock import read_clock
from peer.kernel.base.encryption import keyring
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.shared_folder import fetch_marker
from peer.kernel.base.text import format_minute, format_timestamp
from peer.kernel.delivery.cross_cluster import describe_missing_root, rank_bridges
from peer.kernel.delivery.send import has_window_space
from peer.kernel.health.liveness import evaluate_liveness
from peer.kernel.mail.mailbox import Mailbox
from peer.kernel.mail.message import Message
from peer.kernel.platform.shell import quote_argument
from peer.kernel.storage import state_keys, statistics
from peer.kernel.storage.mail.messages import StoredMessage
from peer.kernel.storage.mail.sent import OutgoingStream
from peer.kernel.storage.neighbours import Neighbour
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import find_encryption_key
from soma_protocol import limits
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import Member, describe_halts
from soma_registry import layout

_SEE_ATTENTION = "see `peer status attention`"


class DelayCause(NamedTuple):
    """The reason why a sent message has not been acknowledged.

    Attributes:
        reason: A stable code for programs.
        explanation: An explanation for the user.
        next_step: The next step, or what will happen next.
    """

    reason: str
    explanation: str
    next_step: str


def list_pending_messages(peer: LocalPeer, *, check_folder: bool = False) -> list[Message]:
    """Return the unacknowledged messages, oldest first, each with the cause of its delay.

    Args:
        peer: The sender.
        check_folder: Whether to probe the shared folder if a message has not been written to it.

    Returns:
        Messages with the extra fields `state`, `reason`, `explanation` and `next_step`.
    """
    mailbox = Mailbox(peer.home, peer.identity)
    recipients = dict[str, _RecipientDiagnosis]()
    local_blocker = next(_find_local_blockers(peer), None)
    diagnosed = list[tuple[Message, DelayCause]]()
    for stored in peer.home.messages.list_unacknowledged():
        if stored.audience not in recipients:
            recipients[stored.audience] = _RecipientDiagnosis(peer, stored.audience)
        cause = _diagnose_message(stored, local_blocker, recipients[stored.audience])
        diagnosed.append((mailbox.to_pending_message(stored), cause))
    should_probe = check_folder and any(cause.reason == "queued" for _, cause in diagnosed)
    outage = _check_shared_folder(peer) if should_probe else None
    return [
        message.with_fields(**(outage if outage and cause.reason == "queued" else cause)._asdict())
        for message, cause in diagnosed
    ]


def _check_shared_folder(peer: LocalPeer) -> DelayCause | None:
    """Return a cause if the shared folder is unavailable."""
    try:
        fetch_marker(peer.identity.share, peer.home_root)
    except ShareError as error:
        return DelayCause(
            "share", f"the shared folder cannot be reached: {error}", "each tick will retry"
        )
    return None


def _diagnose_message(
    message: StoredMessage, local_blocker: DelayCause | None, recipient: _RecipientDiagnosis
) -> DelayCause:
    short_id = message.id[:8]
    if message.state == "expired":
        return DelayCause(
            "expired",
            "the message expired before it was received",
            f"send the message again, or remove it with `peer message erase {short_id}`",
        )
    if message.state == "held":
        return DelayCause(
            "approval",
            "the message needs a steward's approval",
            f"ask a steward to run `peer steward approve {short_id}`",
        )
    return local_blocker or recipient.diagnose(message)


def _find_local_blockers(peer: LocalPeer) -> Iterator[DelayCause]:
    """Yield the conditions that stop the local peer from sending at all."""
    state = peer.home.state
    authorization = get_authorization(peer)
    if state.get(state_keys.HAS_LEFT):
        remedy = f"rejoin with `peer join {quote_argument(peer.identity.share)} --name {peer.name}`"
        yield DelayCause("left", "you have left the network", remedy)
    if (paused := state.get(state_keys.PAUSE_REASON)) is not None:
        yield DelayCause("paused", f"this peer is paused: {paused}", _SEE_ATTENTION)
    if authorization.member is None:
        yield DelayCause(
            "not-admitted",
            "no steward has admitted you yet",
            f"ask a steward to run `peer member admit {peer.name}`",
        )
    if authorization.halts:
        halts = "; ".join(describe_halts(authorization.halts))
        yield DelayCause(
            "halted", f"you are halted: {halts}", "ask its signer to run `peer resume`"
        )
    if authorization.withheld_orders:
        yield DelayCause(
            "withheld-order",
            "sending is blocked because a halt or resume order is missing from the shared folder",
            _SEE_ATTENTION,
        )


class _RecipientDiagnosis:
    """Diagnoses delayed messages to one recipient from the state of the local home."""

    def __init__(self, peer: LocalPeer, address: str) -> None:
        self._peer = peer
        self._address = address
        self._name = peer.short_name(address)
        self._open_pages = statistics.get_open_page_positions(peer.home.db, address)

    @cached_property
    def _stream(self) -> OutgoingStream:
        return self._peer.home.sent.get_stream(self._peer.home.state.epoch, self._address)

    @cached_property
    def _member(self) -> Member | None:
        return get_authorization(self._peer).find_member(self._name)

    @cached_property
    def _neighbour(self) -> Neighbour | None:
        return self._peer.home.neighbours.all().get(self._name)

    @cached_property
    def _has_refused_receipt(self) -> bool:
        folder = layout.receipts_folder(self._name, self._peer.identity.cluster)
        return bool(self._peer.home.quarantine.list_files([folder]))

    @cached_property
    def _stream_blocker(self) -> DelayCause | None:
        """The cause that blocks all messages to this recipient, if any."""
        name = self._name
        stream = self._stream
        if self._member is None or not self._member.active:
            return DelayCause(
                "not-a-member",
                f"{name} is no longer a member",
                "ask a steward, or cancel the message with `peer message erase`",
            )
        if self._peer.is_encrypted and keyring.find_member_key(self._peer, name) is None:
            return DelayCause(
                "not-a-member",
                f"the roster has no usable encryption key for {name}",
                f"unless {name} was revoked, its owner must run `peer join --rekey`",
            )
        if stream.stop_reason:
            return DelayCause(
                "stopped", f"delivery to {name} has stopped: {stream.stop_reason}", _SEE_ATTENTION
            )
        return None

    @cached_property
    def _liveness_problem(self) -> DelayCause | None:
        """The cause if the recipient has never ticked, has left, is halted or is overdue."""
        name = self._name
        neighbour = self._neighbour
        peer = self._peer
        if neighbour is None:
            return DelayCause(
                "never-synced",
                f"{name} has never synced",
                f"run `peer tick --as {name}` on its machine",
            )
        if neighbour.lifecycle == "left":
            return DelayCause(
                "recipient-left", f"{name} has left the network", "send the message to another peer"
            )
        state = evaluate_liveness(peer, get_authorization(peer), neighbour, read_clock(peer.clock))
        if state == "halted":
            return DelayCause(
                "recipient-halted",
                f"{name} is halted",
                "ask a steward to run `peer resume`",
            )
        if state in ("late", "suspect", "dead"):
            return DelayCause(
                "silent",
                f"{name} has not synced since {_format_time(neighbour.seen_wall_ms)}, and seems "
                f"{state}",
                f"check that {name}'s machine is running",
            )
        return None

    def diagnose(self, message: StoredMessage) -> DelayCause:
        """Return the reason why an unexpired message has not been acknowledged."""
        digests = self._peer.home.attachments.list_for_item(message.id)
        lost = self._diagnose_lost_attachments(digests)
        if "@" in self._name:
            return lost or self._diagnose_cross_cluster(message)
        cause = (
            self._stream_blocker
            or lost
            or self._diagnose_unwritten(message)
            or self._liveness_problem
        )
        return cause or self._diagnose_unacknowledged(message, len(digests))

    def _diagnose_cross_cluster(self, message: StoredMessage) -> DelayCause:
        """Diagnose a message to another cluster, whose peers are known only by their receipts."""
        peer = self._peer
        bridges = rank_bridges(self._peer, self._address)
        if not bridges:
            return DelayCause(
                "no-link",
                f"there is no longer a link that leads to {self._name}",
                "ask a steward to create a link; `peer network show` shows the existing ones",
            )
        if remedy := describe_missing_root(peer, bridges[0]):
            return DelayCause(
                "unverifiable",
                f"receipts from {self._name} cannot be verified in this cluster",
                remedy,
            )
        for stored, reply in Mailbox(peer.home, peer.identity).list_replies(message):
            # Apart from the recipient, only a bridge that has no route replies automatically.
            if reply.auto and reply.kind == "note" and stored.author != self._address:
                return DelayCause(
                    "unreachable",
                    f"{reply.sender} reports that {self._name} cannot be reached",
                    f"see `peer message show {reply.id[:8]}` for the reason, check the address "
                    "and send it again",
                )
        if find_encryption_key(peer, self._address) is None:
            return DelayCause(
                "no-key",
                f"the encryption key of {self._name} is not known yet",
                "the bridges have been asked for it, and the message follows when it arrives",
            )
        return DelayCause(
            "cross-cluster",
            f"no receipt from {self._name} has arrived yet",
            f"each bridge is tried in turn; `peer message trace {message.id[:8]}` shows the "
            "attempts",
        )

    def _diagnose_lost_attachments(self, digests: set[str]) -> DelayCause | None:
        """Return a cause if attachments of the message are missing from the home."""
        missing = [
            digest[:8] for digest in sorted(digests) if self._peer.blobs.get_size(digest) is None
        ]
        if not missing:
            return None
        return DelayCause(
            "attachment-lost",
            f"attached files are missing from this home: {' '.join(missing)}",
            "send the message again, unless the files are still in the shared folder",
        )

    def _diagnose_unwritten(self, message: StoredMessage) -> DelayCause | None:
        """Return a cause if the message has not been written to the shared folder."""
        page = self._open_pages.get(message.row_id)
        window_size = limits.stream_pages_unreceipted_max
        is_full = page is None and not has_window_space(self._peer, self._stream)
        if is_full or (page is not None and page.rank > window_size):
            pages_ahead = self._stream.open_pages if is_full else window_size
            return DelayCause(
                "window",
                f"{self._name} has not received the {pages_ahead} pages sent before it",
                "the message will be sent as soon as an earlier page is received",
            )
        if page is not None and message.delivered_at is not None:
            return None
        last_error = self._peer.home.state.get(state_keys.LAST_TICK_ERROR)
        if last_error:
            return DelayCause(
                "share", f"the last tick failed: {last_error}", "each tick will retry"
            )
        return DelayCause(
            "queued",
            "the message is not in the shared folder yet",
            "run `peer tick` to send the message",
        )

    def _diagnose_unacknowledged(self, message: StoredMessage, attachment_count: int) -> DelayCause:
        """Diagnose a message that is in the shared folder and whose recipient is healthy."""
        name = self._name
        neighbour = self._neighbour
        page = self._open_pages[message.row_id]
        assert neighbour is not None
        next_tick = _format_time(neighbour.seen_wall_ms + neighbour.next_tick_ms)
        if page.in_outbox:
            problem = f"{name}'s inbox is not writable"
            if self._peer.identity.announced_share:
                problem = f"{name} had not moved to this folder yet, or its inbox is not writable"
            return DelayCause(
                "pull",
                f"{problem}, so {name} has to fetch the message from your outbox",
                f"{name}'s next tick was announced for {next_tick}",
            )
        # A heartbeat read after the write may be older than it, so check its own timestamp too.
        has_ticked_since = min(neighbour.seen_wall_ms, neighbour.at) > (message.delivered_at or 0)
        if has_ticked_since and attachment_count:
            return DelayCause(
                "fetching",
                f"{name} is still copying the attached files",
                "large files take several ticks; check now with `peer message trace "
                f"{message.id[:8]}`",
            )
        if has_ticked_since and self._has_refused_receipt:
            return DelayCause(
                "no-receipt",
                f"{name} may have received the message, but its receipt was rejected",
                "if this persists, see `peer message quarantine list` and compare the installed "
                "versions",
            )
        if has_ticked_since:
            return DelayCause(
                "no-receipt",
                f"{name} has synced since you sent this, but has not confirmed it yet",
                "the next tick will check again; check now with `peer message trace "
                f"{message.id[:8]}`",
            )
        return DelayCause(
            "in-transit",
            f"{name} has not synced since you sent this",
            f"{name}'s next tick was announced for {next_tick}",
        )


def _format_time(timestamp_ms: int) -> str:
    """Format a timestamp to the minute, in UTC."""
    return f"{format_minute(format_timestamp(timestamp_ms))} UTC"
