"""The action items about calls that have not succeeded (CALL-24).

An agent reports such a call in a message, and all of the owner's machines share that message and
its read mark. The agent's records, or their copy, say whether a later call has replaced it. Without
them, the item stays until the message is read.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.agents.connections.failures import concerns_owner, is_open_failure
from peer.agents.connections.store import CALL, CallStore
from peer.agents.status import open_agent_records
from peer.agents.turns.store import TurnStore
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import MessageAction
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import one_line
from peer.interfaces.views.models import make_action_item
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

FAILED_CALL = "failed_call"
_FAILED_OUTCOMES = ("refused", "unknown")
_MARKERS = ('"outcome":"refused"', '"outcome":"unknown"', '"remark":"withdrawn')
_CALL_CHARS = 120


def list_reported_failures(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each unread message that is the first to report an open failure."""
    seen_ids: set[str] = set()
    for message in peer.home.messages.list_call_reports(_MARKERS, include_read=False):
        failures = [
            action
            for action in _list_actions(peer, message)
            if action.id not in seen_ids and _is_open(peer, message, action)
        ]
        seen_ids.update(action.id for action in failures)
        if not failures:
            continue
        first, short_id = failures[0], message.id[:8]
        name = first.agent or peer.short_name(message.author)
        text = _describe(name, first.outcome, f"{first.connection} {first.call}")
        text += f", and {len(failures) - 1} more" if failures[1:] else ""
        remedy = f"read of it with `peer message show {short_id}`"
        item = make_action_item(peer, FAILED_CALL, short_id, text, remedy, message.stored_at)
        yield replace(item, id=message.id)


def list_unreported_failures(peer: LocalPeer, agent: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each failure of a local agent that its next turn has yet to report."""
    for cause in agent.home[TurnStore].list_causes("arrived"):
        call = agent.home[CallStore].find(cause.subject) if cause.kind == CALL else None
        if call and is_open_failure(agent, call) and not _list_reports(peer, call.id, call.outcome):
            text = _describe(agent.name, call.outcome, call.connection)
            remedy = f"see `peer request show {cause.request_id[:8]}`"
            yield make_action_item(peer, FAILED_CALL, "", text, remedy, call.changed_at)


def _describe(agent_name: str, outcome: str, call: str) -> str:
    predicates = {"refused": "was refused", "unknown": "has an unknown outcome"}
    predicate = predicates.get(outcome, "was approved, but not sent")
    return f"a call of {agent_name} {predicate}: {one_line(call, _CALL_CHARS)}"


def _list_actions(peer: LocalPeer, message: StoredMessage) -> list[MessageAction]:
    """Return the calls of the user's own agents that a message reports to the user in person."""
    head = load_readable_head(message)
    if head is None or head.to_person or head.to_session:
        return []
    question = find_message(peer, head.re) if head.re else None
    asker = load_readable_head(question) if question else None
    if asker and not asker.is_by_user:
        return []
    actions = Mailbox(peer.home, peer.identity).to_message(message).actions
    return [action for action in actions if not action.claimed_by]


def _list_reports(peer: LocalPeer, call_id: str, outcome: str) -> list[StoredMessage]:
    """Return the messages that report an outcome. A lead repeats those of its helpers."""
    return [
        message
        for message in peer.home.messages.list_call_reports(
            [f'"id":"{call_id}"'], include_read=True
        )
        if (call_id, outcome) in ((each.id, each.outcome) for each in _list_actions(peer, message))
    ]


def _is_open(peer: LocalPeer, message: StoredMessage, action: MessageAction) -> bool:
    """Return whether a reported call has failed, and is neither replaced nor read of."""
    is_open = action.outcome in _FAILED_OUTCOMES
    if not (is_open or action.outcome == "denied"):
        return False
    name = action.agent or peer.short_name(message.author)
    with suppress(SomaError), open_agent_records(peer, name) as agent:
        call = agent.home[CallStore].find(action.id) if agent else None
        # A copy with another outcome may be older than the message.
        if agent and call and call.outcome in (action.outcome, "done"):
            is_open = is_open_failure(agent, call) and (bool(message.auto) or concerns_owner(call))
    return is_open and not any(
        each.read_at is not None for each in _list_reports(peer, action.id, action.outcome)
    )
