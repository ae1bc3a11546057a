"""Apply other peers' listings, signals and orders, and do a tick's work for assignments."""

from __future__ import annotations

from peer.agents.assignments.listings import store_listing
from peer.agents.assignments.reports import send_reports, store_watcher
from peer.agents.assignments.steps import (
    advance_assignments,
    apply_report,
    confirm_claim,
    control_assignment,
)
from peer.agents.requests import relay, results
from peer.agents.requests.listings import find_task, store_task_listing
from peer.agents.runner.control import receive_control
from peer.agents.turns.causes import collect_causes
from peer.agents.turns.requesters import is_from_muted_member
from peer.agents.turns.store import TurnStore
from peer.agents.turns.succession import queue_reply
from peer.bus.mail.assignments import AssignmentStore
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import StoredMessage
from peer.trust.policy import Action, build_classifier, find_allowed_ids, is_from_owner
from soma_protocol.messages import Control, Item, Listing, Signal

MAX_WATCHERS = 10_000
_WATCHES = ("watch", "recall", "await")


def receive_item(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply a `listing` or a `signal` inside a transaction, or return why it is refused."""
    if audience != peer.address:
        return None
    author, body = item.head.author, item.body
    message = peer.home.messages.get(item.id)
    is_trusted = find_allowed_ids(peer, Action.WAKE, [message], is_accepted=True)
    if not (is_trusted or _is_muted_requesters_watch(peer, message, body)):
        return f"message {item.id[:8]} is refused: {peer.short_name(author)} is not trusted"
    if isinstance(body, Listing):
        if body.task:
            store_task_listing(peer, author, body)
        else:
            awaited = () if is_agent_home(peer.home) else body.waits_for
            store_listing(peer, author, body, [each for each in awaited if find_task(peer, each)])
        return None
    assert isinstance(body, Signal)
    if body.step == "take":
        confirm_claim(peer, author, body.request)
    elif body.step not in _WATCHES:
        apply_report(peer, author, body)
        results.apply_report(peer, author, body)
    elif len(peer.home.state.list_suffixes(state_keys.WATCHER)) >= MAX_WATCHERS:
        return f"message {item.id[:8]} is refused: too many requests are being watched"
    elif is_agent_home(peer.home) or build_classifier(peer).has_same_user(author):
        store_watcher(peer, author, body)
    return None


def _is_muted_requesters_watch(peer: LocalPeer, message: StoredMessage, body: object) -> bool:
    """Return whether a muted member asks for the end of its own request (CAUSE-25)."""
    if not (isinstance(body, Signal) and body.step in _WATCHES):
        return False
    request = peer.home[TurnStore].find_request(body.request)
    is_own = request is None or request.requester == message.author
    return is_own and is_from_muted_member(peer, message)


def receive_order(peer: LocalPeer, item: Item, audience: str) -> str | None:
    """Apply a `control` like `receive_control`, or one about the peer's assignment or task."""
    assert isinstance(item.body, Control)
    assignment = peer.home[AssignmentStore].find(item.body.request or "")
    if assignment is None or assignment.requester != peer.address:
        if is_agent_home(peer.home):
            return receive_control(peer, item, audience)
        return relay.receive_control(peer, item) if audience == peer.address else None
    order, action = peer.home.messages.get(item.id), item.body.action
    is_by_owner = item.head.is_by_user and is_from_owner(peer, order)
    if not (is_by_owner and audience == peer.address and action in ("cancel", "retry")):
        return f"message {item.id[:8]} is refused: only the owner can {action} that request"
    queue_reply(peer, order, control_assignment(peer, assignment.id, action))
    return None


def follow_assignments(peer: LocalPeer) -> None:
    """Advance the peer's assignments, and report on its work. Requires a transaction."""
    advance_assignments(peer)
    if is_agent_home(peer.home):
        send_reports(peer)
        results.watch_own_tasks(peer)
        collect_causes(peer)  # A request stops waiting for an assignment that has failed.
    else:
        for report in results.send_reports(peer):
            apply_report(peer, peer.address, report)
