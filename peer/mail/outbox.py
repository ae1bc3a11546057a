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

from peer.core.clock import read
from peer.core.context import Context
from peer.core.rows import minute, moment
from peer.core.share import fetch_marker
from peer.delivery.outbox import has_room
from peer.governance.in_force import authorization
from peer.health.failure_detector import judge
from peer.mail.inbox import Mailbox
from peer.mail.message import Message
from peer.storage import statistics
from peer.storage.messages import Message as Stored
from peer.storage.neighbours import Neighbour
from peer.storage.sent import Line
from protocol import limits
from protocol.errors import ShareError
from protocol.governance.documents import Member, describe_halts
from registry import layout

_STOPS = "see `peer attention`"


class Cause(NamedTuple):
    """`reason` is a word that stays, `why` and `next` are for people."""

    reason: str
    why: str
    next: str


def outbox(peer: Context, *, look: bool = False) -> list[Message]:
    """What no receipt covers, oldest first, each with `state`, `reason`, `why` and `next`.

    With `look` the shared folder is looked at where something should be there and is not.
    """
    box, readers = Mailbox(peer.home, peer.identity), dict[str, _Reader]()
    stopped, found = next(_mine(peer), None), list[tuple[Message, Cause]]()
    for stored in peer.home.messages.unacknowledged():
        if stored.audience not in readers:
            readers[stored.audience] = _Reader(peer, stored.audience)
        cause = _cause(stored, stopped, readers[stored.audience])
        found.append((box.waiting(stored), cause))
    unsent = look and any(cause.reason == "queued" for _, cause in found)
    away = _away(peer) if unsent else None
    return [
        one.and_more(**(away if away and cause.reason == "queued" else cause)._asdict())
        for one, cause in found
    ]


def _away(peer: Context) -> Cause | None:
    """Why nothing can be put into the shared folder now, where it cannot."""
    try:
        fetch_marker(peer.identity.share)
    except ShareError as error:
        return Cause(
            "share", f"the shared folder cannot be reached: {error}", "every tick tries again"
        )
    return None


def _cause(message: Stored, stopped: Cause | None, reader: _Reader) -> Cause:
    short = message.id[:8]
    if message.state == "expired":
        return Cause(
            "expired", "it expired before it was received",
            f"send it again, or remove it with `peer outbox cancel {short}`",
        )  # fmt: skip
    if message.state == "asked":
        return Cause(
            "approval",
            "a steward has to approve it first",
            f"a steward runs `peer approve {short}`",
        )
    return stopped or reader.cause(message)


def _mine(peer: Context) -> Iterator[Cause]:
    """What keeps me from sending anything at all."""
    state, holds = peer.home.state, authorization(peer)
    if state.text("moved") is not None:
        yield Cause("moved", "this peer has moved to another machine", "use it there")
    if state.number("left"):
        back = f"`peer join {quote(peer.identity.share)} --name {peer.name}` brings you back"
        yield Cause("left", "you have left the network", back)
    if (paused := state.text("paused")) is not None:
        yield Cause("paused", f"this peer is paused: {paused}", _STOPS)
    if holds.member is None:
        yield Cause(
            "not-admitted", "no steward has admitted you yet",
            f"a steward runs `peer admit {peer.name}`",
        )  # fmt: skip
    if holds.halts:
        halts = "; ".join(describe_halts(holds.halts))
        yield Cause("halted", f"a steward has halted you: {halts}", "a steward runs `peer resume`")
    if holds.hidden_orders:
        yield Cause("hidden-order", "somebody hides a steward's order in the shared folder", _STOPS)


class _Reader:
    """What my home knows of one reader."""

    def __init__(self, peer: Context, address: str) -> None:
        self._peer = peer
        self._address = address
        self._name = peer.bare(address)
        self._open = statistics.open_pages(peer.home.db, address)

    @cached_property
    def _line(self) -> Line:
        return self._peer.home.sent.line(self._peer.home.state.epoch, self._address)

    @cached_property
    def _member(self) -> Member | None:
        return authorization(self._peer).find(self._name)

    @cached_property
    def _heard(self) -> Neighbour | None:
        return self._peer.home.neighbours.all().get(self._name)

    @cached_property
    def _has_refused_receipt(self) -> bool:
        folder = layout.receipts(self._name, self._peer.identity.cluster)
        return bool(self._peer.home.quarantine.files([folder]))

    @cached_property
    def _stopped(self) -> Cause | None:
        """What stops everything for this reader."""
        name, line = self._name, self._line
        if self._member is None or not self._member.active:
            return Cause(
                "no-member", f"{name} is no member any more",
                "ask a steward, or take it back with `peer outbox cancel`",
            )  # fmt: skip
        if line.stopped:
            return Cause("stopped", f"nothing is sent to {name} any more: {line.stopped}", _STOPS)
        return None

    @cached_property
    def _silence(self) -> Cause | None:
        """Why its reader does not read it, where something is wrong there."""
        name, row, peer = self._name, self._heard, self._peer
        if row is None:
            return Cause(
                "unheard", f"{name} has never synced",
                f"run `peer tick --as {name}` on its machine",
            )  # fmt: skip
        if row.lifecycle == "left":
            return Cause("reader-left", f"{name} has left the network", "write to somebody else")
        state = judge(peer, authorization(peer), row, read(peer.clock))
        if state == "halted":
            return Cause(
                "reader-halted", f"a steward has halted {name}",
                "a steward runs `peer resume`",
            )  # fmt: skip
        if state in ("late", "suspect", "dead"):
            return Cause(
                "silent", f"{name} has not synced since {_shown(row.seen_wall)}, and seems {state}",
                f"check that the machine of {name} is running",
            )  # fmt: skip
        return None

    def cause(self, message: Stored) -> Cause:
        """Why a message that has not expired waits."""
        files = self._peer.home.attachments.of(message.id)
        lost = self._lost(files)
        if "@" in self._name:
            return lost or self._abroad(message)
        waits = self._stopped or lost or self._unplaced(message) or self._silence
        return waits or self._unread(message, len(files))

    def _abroad(self, message: Stored) -> Cause:
        """Its reader is in another cluster, of which nothing is known here but its receipts."""
        from peer.delivery.abroad import missing_root, ways  # few clusters are linked

        peer, lead = self._peer, ways(self._peer, self._address)
        if not lead:
            return Cause(
                "no-link", f"no link leads to {self._name} any more",
                "a steward makes one; `peer link list` shows those that there are",
            )  # fmt: skip
        if mend := missing_root(peer, lead[0]):
            return Cause("unproved", f"no receipt of {self._name} can be proved here", mend)
        for _, said in Mailbox(peer.home, peer.identity).answers(message):
            if said.auto and said.text.startswith(f"{self._address} cannot be reached: "):
                return Cause(
                    "unreachable", f"{said.sender} says that {self._name} cannot be reached",
                    f"`peer read {said.id[:8]}` says why; check the address, and send it again",
                )  # fmt: skip
        return Cause(
            "abroad", f"no receipt of {self._name} has come back yet",
            f"all who lead there are tried in turn; `peer trace {message.id[:8]}` says who was",
        )  # fmt: skip

    def _lost(self, files: set[str]) -> Cause | None:
        """Why the reader will never have all of it, where this home cannot give it."""
        gone = [name[:8] for name in sorted(files) if self._peer.blobs.size(name) is None]
        if not gone:
            return None
        return Cause(
            "attachment-lost", f"attached files are missing in this home: {' '.join(gone)}",
            "send it again, unless they are still in the shared folder",
        )  # fmt: skip

    def _unplaced(self, message: Stored) -> Cause | None:
        """Why it is not in the shared folder, where it is not."""
        page, most = self._open.get(message.n), limits.stream_pages_unreceipted_max
        full = page is None and not has_room(self._peer, self._line)
        if full or (page is not None and page.rank > most):
            before = self._line.open if full else most
            return Cause(
                "window", f"{self._name} has not received the {before} batches sent before it",
                "it is sent as soon as one of them is received",
            )  # fmt: skip
        if page is not None and message.placed_at is not None:
            return None
        fault = self._peer.home.state.text("last_tick_fault")
        if fault:
            return Cause("share", f"the last tick failed: {fault}", "every tick tries again")
        return Cause("queued", "it is not in the shared folder yet", "`peer tick` puts it there")

    def _unread(self, message: Stored, files: int) -> Cause:
        """It is in the shared folder, and its reader seems well."""
        name, row, page = self._name, self._heard, self._open[message.n]
        assert row is not None
        coming = _shown(row.seen_wall + row.next_ms)
        if page.pulled:
            why = f"the inbox of {name} cannot be written"
            if self._peer.identity.followed:
                why = f"{name} had not followed to this folder yet, or its inbox is closed to you"
            return Cause(
                "pull", f"{why}, so {name} has to fetch it",
                f"its next tick is expected about {coming}",
            )  # fmt: skip
        # Seen after it was placed may be older than that; by its own clock, then, too.
        beaten = min(row.seen_wall, row.at) > (message.placed_at or 0)
        if beaten and files:
            return Cause(
                "fetching", f"{name} is still copying the attached files",
                f"large ones take several ticks; `peer trace {message.id[:8]}` checks now",
            )  # fmt: skip
        if beaten and self._has_refused_receipt:
            return Cause(
                "no-receipt", f"{name} may have it, but a receipt of {name} could not be used",
                "if it stays so, `peer quarantine list` says why; compare versions, too",
            )  # fmt: skip
        if beaten:
            return Cause(
                "no-receipt", f"{name} has synced since, but has not confirmed this yet",
                f"the next tick checks again; `peer trace {message.id[:8]}` checks now",
            )  # fmt: skip
        return Cause(
            "under-way", f"{name} has not synced since you sent this",
            f"its next tick is expected about {coming}",
        )  # fmt: skip


def _shown(at_ms: int) -> str:
    """An instant to the minute."""
    return f"{minute(moment(at_ms))} UTC"
