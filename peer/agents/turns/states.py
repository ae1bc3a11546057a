"""The states of a cause, and the events that change them.

A cause is a *request*, which a turn serves, or an *outcome* that a turn waits for, such as the
answer to its question. Both name the journal of that turn. `peer.agents.turns.store` describes
each state.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from peer.agents.turns.store import Cause, CauseState, TurnStore
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer

MAX_CHAIN_TURNS = 10

CauseEvent = Literal[
    "begin",  # A turn that has it begins.
    "succeed",  # That turn has succeeded, and waits for nothing.
    "wait",  # That turn has succeeded, and waits for outcomes.
    "fail",  # That turn has failed, and is repeated.
    "set_aside",  # That turn has failed for the last time.
    "continue",  # The outcomes of its turn are complete.
    "hold",  # Its chain of turns is too long.
    "withhold",  # Its sender needs the owner's acceptance.
    "accept",  # The owner has accepted its sender.
    "retry",  # The owner has resumed the agent.
    "replace",  # A later slot of its routine is due.
    "drop",  # It was cancelled or erased, or its sender is no longer trusted.
    "arrive",  # The outcome has happened, and its text describes it.
    "settle",  # The question has its last reply. Each reply is an outcome of its own.
    "reopen",  # An interim reply to the question has come late.
]

TRANSITIONS: Mapping[CauseState, Mapping[CauseEvent, CauseState]] = {
    "passive": {"begin": "pending", "withhold": "unaccepted", "drop": "dropped"},
    "pending": {
        "begin": "pending",
        "succeed": "handled",
        "wait": "waiting",
        "fail": "pending",
        "set_aside": "failed",
        "hold": "held",
        "withhold": "unaccepted",
        "replace": "dropped",
        "drop": "dropped",
    },
    "waiting": {"continue": "pending", "drop": "dropped"},
    "held": {"retry": "pending", "replace": "dropped", "drop": "dropped"},
    "unaccepted": {"accept": "pending", "drop": "dropped"},
    "failed": {"retry": "pending", "replace": "dropped", "drop": "dropped"},
    "awaited": {"arrive": "arrived", "settle": "handled", "drop": "dropped"},
    "arrived": {
        "begin": "arrived",
        "succeed": "handled",
        "settle": "handled",
        "reopen": "awaited",
        "drop": "dropped",
    },
    "handled": {"continue": "pending", "reopen": "awaited"},
    "dropped": {},
}
UNFINISHED_REQUEST_STATES: tuple[CauseState, ...] = (
    "pending",
    "waiting",
    "held",
    "unaccepted",
    "failed",
)


def apply_event(peer: LocalPeer, cause: Cause, event: CauseEvent) -> Cause:
    """Store a cause in the state that follows an event, and return it. Requires a transaction.

    Raises:
        ValueError: The event cannot happen in the cause's state.
    """
    state = TRANSITIONS[cause.state].get(event)
    if state is None:
        raise ValueError(f"a cause that is {cause.state} has no event {event}")
    changed = cause._replace(state=state)
    peer.home[TurnStore].save_cause(changed)
    is_finished_mail = cause.kind == "message" and state in ("handled", "dropped")
    message = find_message(peer, cause.subject) if is_finished_mail else None
    if message and message.audience == peer.address and not message.is_internal:
        peer.home.received.schedule_receipt(message.author, is_urgent=False)  # It is processed.
    return changed


def activate_cause(peer: LocalPeer, cause: Cause) -> None:
    """Store a request as pending, or hold it if its chain is too long (CAUSE-4).

    Requires a transaction.
    """
    pending = cause._replace(state="pending")
    if cause.depth >= MAX_CHAIN_TURNS:
        apply_event(peer, pending, "hold")
    else:
        peer.home[TurnStore].save_cause(pending)
