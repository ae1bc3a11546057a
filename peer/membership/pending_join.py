"""Follow a request to join with an invitation code, until the admitter has decided.

The joiner stores its signed request, but not the code. Until it is admitted it writes only that
request, so a joiner that loses a race cannot overwrite the winner's files. A refusal is derived
again at every check and is never final, because files can be late and clocks wrong.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Literal, NamedTuple

from peer.bus.delivery import key_state
from peer.bus.delivery.card import publish_card
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.join_files import REQUEST_FILE, is_joining, remove_mark
from peer.home.storage.paths import Identity, list_identities, read_private
from peer.membership.tickets import get_ticket_status, publish_request, withdraw_request
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol import canonical
from soma_protocol.errors import HomeError, HumanNeededError, RuleError, SomaError
from soma_protocol.governance.documents import Ticket
from soma_protocol.peer_documents import Heartbeat, verify_heartbeat
from soma_registry import peer_folder
from soma_registry.batch import SNAPSHOT_LIFETIME_MS, get_batching
from soma_registry.interface import Share

MAX_WAIT_MS = 15_000
_POLL_INTERVAL_MS = 200
_RATE_LIMITED_POLL_INTERVAL_MS = 2_000

Refusal = Literal["used", "cancelled", "expired", "expired_locally", "unknown"]
_REFUSALS: dict[Refusal, tuple[str, str]] = {
    "used": (
        "was already used on another machine",
        "if that was not you, ask its sender to run `peer member revoke {name}` and invite you "
        "again",
    ),
    "cancelled": ("is no longer valid", "{renew}"),
    "expired": ("has expired", "{renew}"),
    "expired_locally": ("has expired by this machine's clock", "correct the clock, or {renew}"),
    "unknown": (
        "was cancelled, has expired or is not valid yet",
        "try again once the folder has synced, or {renew}",
    ),
}


class JoinRefusedError(HumanNeededError):
    """A code does not admit this peer, for the cause in `reason`."""

    _code_label = "invitation code"
    _renew_command = "peer member invite"

    def __init__(self, name: str, reason: Refusal) -> None:
        problem, remedy = _REFUSALS[reason]
        renew = f"ask its sender for a new one from `{self._renew_command}`"
        super().__init__(
            f"the {self._code_label} for {name} {problem}", remedy.format(name=name, renew=renew)
        )
        self.reason = reason


class PendingJoin(NamedTuple):
    """A request on which the admitter has yet to decide.

    Attributes:
        name: The joiner's name.
        admitter: The name of the member that decides.
        is_admitter_online: Whether the admitter's latest heartbeat is recent and from a daemon.
    """

    name: str
    admitter: str
    is_admitter_online: bool

    @property
    def text(self) -> str:
        """A description for the user."""
        return f"{self.name} is not a member until {self.admitter}'s machine has synced"

    @property
    def remedy(self) -> str:
        """The user's next step."""
        return "wait, or run `peer tick` there"


def check_ticket(share: Share, joiner: Identity, ticket: Ticket, now_ms: int) -> PendingJoin:
    """Predict whether the admitter will accept an unused invitation, from its heartbeat.

    Args:
        share: The shared folder.
        joiner: The invited peer.
        ticket: Its ticket.
        now_ms: The joiner's wall-clock time.

    Raises:
        JoinRefusedError: The ticket has expired, or its admitter can no longer decide.
    """
    admitter = ticket.admitter or ""
    heartbeat = fetch_heartbeat(share, joiner, admitter, ticket.admitter_key)
    if heartbeat is not None:
        if heartbeat.at >= ticket.until:
            raise JoinRefusedError(joiner.name, "expired")
        if ticket.admitter_epoch in heartbeat.earlier_epochs or heartbeat.lifecycle == "left":
            raise JoinRefusedError(joiner.name, "cancelled")
    if now_ms >= ticket.until:
        raise JoinRefusedError(joiner.name, "expired_locally")
    is_on = heartbeat and heartbeat.resident and now_ms < heartbeat.at + 2 * heartbeat.next_tick_ms
    return PendingJoin(joiner.name, admitter, bool(is_on))


def fetch_heartbeat(share: Share, joiner: Identity, name: str, key: str | None) -> Heartbeat | None:
    """Read a member's heartbeat, and return None unless it is valid and signed with `key`."""
    [data] = peer_folder.fetch_heartbeats(share, [name], [None])
    if isinstance(data, bytes):
        with suppress(RuleError):
            address = f"{name}@{joiner.cluster}"
            heartbeat = verify_heartbeat(data, joiner.network, address)
            return heartbeat if heartbeat.key == key else None
    return None


def load_request(folder: str | None) -> bytes | None:
    """Return the request in a peer's directory, or None if the peer is not joining."""
    try:
        return None if folder is None else read_private(os.path.join(folder, REQUEST_FILE))
    except HomeError:
        if is_joining(folder):
            raise
        return None


def _get_request_keys(request: bytes) -> tuple[str, str]:
    """Return the ticket's key and the joiner's key, or empty strings if the file is damaged."""
    try:
        fields = canonical.decode(request)["signed"]
        return str(fields["ticket"]), str(fields["key"])
    except RuleError, KeyError, TypeError:
        return "", ""


def find_open_ticket(peer: LocalPeer) -> Ticket | None:
    """Return the ticket on which the peer awaits a decision, according to its stored documents."""
    request = load_request(peer.folder)
    if request is None:
        return None
    state, ticket = get_ticket_status(peer, _get_request_keys(request)[0])
    return ticket if state == "open" else None


def check_join(peer: LocalPeer) -> PendingJoin | None:
    """Look for the decision on the peer's request, and restore the request while there is none.

    The outcome is stored as the problem `joining`, which the views show.

    Returns:
        None if the peer is admitted or has made no request.

    Raises:
        JoinRefusedError: The code does not admit this peer.
        ShareError: The shared folder is unavailable.
    """
    request = load_request(peer.folder)
    if request is None:
        return None
    peer.last_polled_ms.clear()
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    try:
        with get_batching(peer.share).snapshot():
            refresh_documents(peer)
            pending = _follow_request(peer, request)
    except JoinRefusedError as error:
        with peer.home.transaction():
            if is_joining(peer.folder):
                problems.open_or_update("joining", "critical", error.problem, error.remedy, now_ms)
        raise
    with peer.home.transaction(durable=False):
        if pending is not None and is_joining(peer.folder):  # A tick may have completed it.
            problems.open_or_update("joining", "warn", pending.text, pending.remedy, now_ms)
        else:
            problems.resolve("joining", now_ms)
    return pending


def _follow_request(peer: LocalPeer, request: bytes) -> PendingJoin | None:
    ticket_key, own_key = _get_request_keys(request)
    state, ticket = get_ticket_status(peer, ticket_key)
    if state == "admitted" or key_state.is_rotation_due(peer):
        return None
    if state == "unknown" or ticket is None:
        raise JoinRefusedError(peer.name, "used" if state == "used" else "unknown")
    if state != "open":
        withdraw_request(peer.share, request)
        member = get_authorization(peer).find_member(peer.name)
        was_admitted = member is not None and member.get_key_state(own_key) is not None
        raise JoinRefusedError(peer.name, "cancelled" if was_admitted else state)
    pending = check_ticket(peer.share, peer.identity, ticket, peer.clock.wall_ms())
    publish_request(peer.share, request)
    return pending


def wait_for_admission(peer: LocalPeer, on_wait: Callable[[str], object]) -> PendingJoin | None:
    """Repeat `check_join` for some seconds, but only while the admitter seems to be running.

    `on_wait` receives a progress text. The result and the errors are those of `check_join`.
    """
    timeout_ms = MAX_WAIT_MS
    interval_ms = _POLL_INTERVAL_MS
    if get_batching(peer.share).is_rate_limited:
        timeout_ms += 2 * SNAPSHOT_LIFETIME_MS
        interval_ms = _RATE_LIMITED_POLL_INTERVAL_MS
    pending = check_join(peer)
    deadline_ms = peer.clock.monotonic_ms() + timeout_ms
    while pending and pending.is_admitter_online and peer.clock.monotonic_ms() < deadline_ms:
        on_wait(f"waiting for {pending.admitter} to admit {peer.name}")
        sleep_ms(interval_ms)
        pending = check_join(peer)
    return pending


def complete_join(peer: LocalPeer) -> None:
    """Create the folders and the card of a peer that has been admitted. Needs the tick lock."""
    assert peer.folder is not None
    request = load_request(peer.folder)
    next_signer = key_state.load_pending_key(peer)
    with get_batching(peer.share).batch():
        peer_folder.ensure_peer_folders(peer.share, peer.name)
        publish_card(peer.identity, peer.share, peer.signer, peer.clock, next_signer)
        if request is not None and all(_get_request_keys(request)):
            withdraw_request(peer.share, request)
    forget_request(peer)


def forget_request(peer: LocalPeer) -> None:
    """Delete the peer's stored request, and the problem that describes it."""
    assert peer.folder is not None
    with peer.home.transaction():
        peer.home.problems.resolve("joining", peer.clock.wall_ms())
        remove_mark(peer.folder, REQUEST_FILE)


def list_refused_peers(home: str) -> list[tuple[str, Identity]]:
    """Return a home's peers that were never members, and whose codes certainly will not work."""
    refused = []
    for folder, identity in list_identities(home, "peers", errors=[]):
        if not is_joining(folder):
            continue
        with suppress(SomaError):
            peer = open_peer(folder, identity)
            with closing(peer.home):
                try:
                    check_join(peer)
                except JoinRefusedError as error:
                    if error.reason != "unknown" and not peer.home.state.has(state_keys.HEARTBEAT):
                        refused.append((folder, identity))
    return refused
