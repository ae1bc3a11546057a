"""Why each of my messages waits, and what to do about it: `peer outbox`.

Rules: read from the home alone, as of the last tick; only where something is not in the shared
folder yet, and if that is wanted, it is tried whether the folder can be reached. The first cause
that holds is told, and causes stand in the order in which they must go away: what stops me, what
stops the reader, what stops the stream, what keeps the page out of the folder, and at last the
reader's own time.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from shlex import quote
from typing import NamedTuple

from peer.core.clock import read_clock
from peer.core.context import Context
from peer.core.shared_folder import fetch_marker
from peer.core.text import format_minute, format_timestamp
from peer.delivery.send import has_window_space
from peer.governance.authorization import get_authorization
from peer.health.liveness import evaluate_liveness
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.storage import statistics
from peer.storage.messages import StoredMessage as Stored
from peer.storage.neighbours import Neighbour
from peer.storage.sent import OutgoingStream
from soma_protocol import limits
from soma_protocol.errors import ShareError
from soma_protocol.governance.documents import Member, describe_halts
from soma_registry import layout

_SEE_ATTENTION = "see `peer attention`"


class DelayCause(NamedTuple):
    """`reason` is a word that stays, `why` and `next` are for people."""

    reason: str
    why: str
    next: str


def list_pending_messages(peer: Context, *, check_folder: bool = False) -> list[Message]:
    """What no receipt covers, oldest first, each with `state`, `reason`, `why` and `next`.

    With `look` the shared folder is looked at where something should be there and is not.
    """
    box = Mailbox(peer.home, peer.identity)
    readers = dict[str, _RecipientDiagnosis]()
    stopped = next(_find_local_blockers(peer), None)
    found = list[tuple[Message, DelayCause]]()
    for stored in peer.home.messages.list_unacknowledged():
        if stored.audience not in readers:
            readers[stored.audience] = _RecipientDiagnosis(peer, stored.audience)
        cause = _diagnose_message(stored, stopped, readers[stored.audience])
        found.append((box.to_pending_message(stored), cause))
    unsent = check_folder and any(cause.reason == "queued" for _, cause in found)
    away = _check_shared_folder(peer) if unsent else None
    return [
        one.with_fields(**(away if away and cause.reason == "queued" else cause)._asdict())
        for one, cause in found
    ]


def _check_shared_folder(peer: Context) -> DelayCause | None:
    """Why nothing can be put into the shared folder now, where it cannot."""
    try:
        fetch_marker(peer.identity.share)
    except ShareError as error:
        return DelayCause(
            "share", f"the shared folder cannot be reached: {error}", "every tick tries again"
        )
    return None


def _diagnose_message(
    message: Stored, local_blocker: DelayCause | None, recipient: _RecipientDiagnosis
) -> DelayCause:
    short = message.id[:8]
    if message.state == "expired":
        return DelayCause(
            "expired",
            "it expired before it was received",
            f"send it again, or remove it with `peer outbox cancel {short}`",
        )
    if message.state == "asked":
        return DelayCause(
            "approval",
            "a steward has to approve it first",
            f"a steward runs `peer approve {short}`",
        )
    return local_blocker or recipient.diagnose(message)


def _find_local_blockers(peer: Context) -> Iterator[DelayCause]:
    """What keeps me from sending anything at all."""
    state = peer.home.state
    holds = get_authorization(peer)
    if state.get_text("moved") is not None:
        yield DelayCause("moved", "this peer has moved to another machine", "use it there")
    if state.get_int("left"):
        back = f"`peer join {quote(peer.identity.share)} --name {peer.name}` brings you back"
        yield DelayCause("left", "you have left the network", back)
    if (paused := state.get_text("paused")) is not None:
        yield DelayCause("paused", f"this peer is paused: {paused}", _SEE_ATTENTION)
    if holds.member is None:
        yield DelayCause(
            "not-admitted",
            "no steward has admitted you yet",
            f"a steward runs `peer admit {peer.name}`",
        )
    if holds.halts:
        halts = "; ".join(describe_halts(holds.halts))
        yield DelayCause(
            "halted", f"a steward has halted you: {halts}", "a steward runs `peer resume`"
        )
    if holds.withheld_orders:
        yield DelayCause(
            "hidden-order", "somebody hides a steward's order in the shared folder", _SEE_ATTENTION
        )


class _RecipientDiagnosis:
    """What my home knows of one reader."""

    def __init__(self, peer: Context, address: str) -> None:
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
        """What stops everything for this reader."""
        name = self._name
        line = self._stream
        if self._member is None or not self._member.active:
            return DelayCause(
                "no-member",
                f"{name} is no member any more",
                "ask a steward, or take it back with `peer outbox cancel`",
            )
        if line.stopped:
            return DelayCause(
                "stopped", f"nothing is sent to {name} any more: {line.stopped}", _SEE_ATTENTION
            )
        return None

    @cached_property
    def _liveness_problem(self) -> DelayCause | None:
        """Why its reader does not read it, where something is wrong there."""
        name = self._name
        row = self._neighbour
        peer = self._peer
        if row is None:
            return DelayCause(
                "unheard",
                f"{name} has never synced",
                f"run `peer tick --as {name}` on its machine",
            )
        if row.lifecycle == "left":
            return DelayCause(
                "reader-left", f"{name} has left the network", "write to somebody else"
            )
        state = evaluate_liveness(peer, get_authorization(peer), row, read_clock(peer.clock))
        if state == "halted":
            return DelayCause(
                "reader-halted",
                f"a steward has halted {name}",
                "a steward runs `peer resume`",
            )
        if state in ("late", "suspect", "dead"):
            return DelayCause(
                "silent",
                f"{name} has not synced since {_format_time(row.seen_wall)}, and seems {state}",
                f"check that the machine of {name} is running",
            )
        return None

    def diagnose(self, message: Stored) -> DelayCause:
        """Why a message that has not expired waits."""
        files = self._peer.home.attachments.list_for_item(message.id)
        lost = self._diagnose_lost_attachments(files)
        if "@" in self._name:
            return lost or self._diagnose_cross_cluster(message)
        waits = (
            self._stream_blocker
            or lost
            or self._diagnose_unwritten(message)
            or self._liveness_problem
        )
        return waits or self._diagnose_unacknowledged(message, len(files))

    def _diagnose_cross_cluster(self, message: Stored) -> DelayCause:
        """Its reader is in another cluster, of which nothing is known here but its receipts."""
        from peer.delivery.cross_cluster import (
            describe_missing_root,
            rank_bridges,  # few clusters are linked
        )

        peer = self._peer
        lead = rank_bridges(self._peer, self._address)
        if not lead:
            return DelayCause(
                "no-link",
                f"no link leads to {self._name} any more",
                "a steward makes one; `peer link list` shows those that there are",
            )
        if mend := describe_missing_root(peer, lead[0]):
            return DelayCause("unproved", f"no receipt of {self._name} can be proved here", mend)
        for _, said in Mailbox(peer.home, peer.identity).list_replies(message):
            if said.auto and said.text.startswith(f"{self._address} cannot be reached: "):
                return DelayCause(
                    "unreachable",
                    f"{said.sender} says that {self._name} cannot be reached",
                    f"`peer read {said.id[:8]}` says why; check the address, and send it again",
                )
        return DelayCause(
            "abroad",
            f"no receipt of {self._name} has come back yet",
            f"all who lead there are tried in turn; `peer trace {message.id[:8]}` says who was",
        )

    def _diagnose_lost_attachments(self, digests: set[str]) -> DelayCause | None:
        """Why the reader will never have all of it, where this home cannot give it."""
        gone = [name[:8] for name in sorted(digests) if self._peer.blobs.get_size(name) is None]
        if not gone:
            return None
        return DelayCause(
            "attachment-lost",
            f"attached files are missing in this home: {' '.join(gone)}",
            "send it again, unless they are still in the shared folder",
        )

    def _diagnose_unwritten(self, message: Stored) -> DelayCause | None:
        """Why it is not in the shared folder, where it is not."""
        page = self._open_pages.get(message.row_id)
        most = limits.stream_pages_unreceipted_max
        full = page is None and not has_window_space(self._peer, self._stream)
        if full or (page is not None and page.rank > most):
            before = self._stream.open_pages if full else most
            return DelayCause(
                "window",
                f"{self._name} has not received the {before} batches sent before it",
                "it is sent as soon as one of them is received",
            )
        if page is not None and message.placed_at is not None:
            return None
        fault = self._peer.home.state.get_text("last_tick_fault")
        if fault:
            return DelayCause("share", f"the last tick failed: {fault}", "every tick tries again")
        return DelayCause(
            "queued", "it is not in the shared folder yet", "`peer tick` puts it there"
        )

    def _diagnose_unacknowledged(self, message: Stored, attachment_count: int) -> DelayCause:
        """It is in the shared folder, and its reader seems well."""
        name = self._name
        row = self._neighbour
        page = self._open_pages[message.row_id]
        assert row is not None
        coming = _format_time(row.seen_wall + row.next_ms)
        if page.pulled:
            why = f"the inbox of {name} cannot be written"
            if self._peer.identity.followed:
                why = f"{name} had not followed to this folder yet, or its inbox is closed to you"
            return DelayCause(
                "pull",
                f"{why}, so {name} has to fetch it",
                f"its next tick is expected about {coming}",
            )
        # Seen after it was placed may be older than that; by its own clock, then, too.
        beaten = min(row.seen_wall, row.at) > (message.placed_at or 0)
        if beaten and attachment_count:
            return DelayCause(
                "fetching",
                f"{name} is still copying the attached files",
                f"large ones take several ticks; `peer trace {message.id[:8]}` checks now",
            )
        if beaten and self._has_refused_receipt:
            return DelayCause(
                "no-receipt",
                f"{name} may have it, but a receipt of {name} could not be used",
                "if it stays so, `peer quarantine list` says why; compare versions, too",
            )
        if beaten:
            return DelayCause(
                "no-receipt",
                f"{name} has synced since, but has not confirmed this yet",
                f"the next tick checks again; `peer trace {message.id[:8]}` checks now",
            )
        return DelayCause(
            "under-way",
            f"{name} has not synced since you sent this",
            f"its next tick is expected about {coming}",
        )


def _format_time(timestamp_ms: int) -> str:
    """An instant to the minute."""
    return f"{format_minute(format_timestamp(timestamp_ms))} UTC"
