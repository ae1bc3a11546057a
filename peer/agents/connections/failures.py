"""Decide which of an agent's calls have failed in a way that its owner must see (CALL-24).

`peer status` imports this module, so it only reads the stored calls and requests.
"""

from __future__ import annotations

from http import HTTPStatus

from peer.agents.connections.store import OPEN_STATES, THE_OWNER, CallStore, StoredCall
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer


def is_open_failure(agent: LocalPeer, call: StoredCall) -> bool:
    """Return whether a call has failed, or may have, and is not replaced.

    Only the same call replaces it. One with the same target may be another customer's refund.

    Args:
        agent: The agent, or a copy of it.
        call: One of its calls.
    """
    is_owners_decision = call.state == "denied" and call.decided_by in ("", THE_OWNER)
    if call.outcome == "done" or call.state in OPEN_STATES or is_owners_decision:
        return False  # An open call has an approval of its own, or is being sent.
    # The owner has one report of a connection that does not work, for all of its calls (CALL-6).
    is_outage = call.state == "failed" and call.status in (0, HTTPStatus.UNAUTHORIZED)
    if not concerns_owner(call) and (call.outcome != "refused" or is_outage):
        return False
    store = agent.home[TurnStore]
    turn = store.find_turn(call.turn_id)
    request = store.find_request(turn.request_id) if turn else None
    if request and request.cancelled_at and call.outcome == "denied":
        return False
    calls = agent.home[CallStore].list_of_other_inputs(request.id, 0) if request else []
    return not any(
        later.outcome == "done" or _was_approved(later)
        for later in calls
        if later.entry_id > call.entry_id
        if call.is_identical(later.call) or call.is_identical(later.original)
    )


def concerns_owner(call: StoredCall) -> bool:
    """Return whether a call's failure needs the owner even if an answer has listed it."""
    return call.is_in_doubt or _was_approved(call)


def _was_approved(call: StoredCall) -> bool:
    return bool(call.is_approved or call.approved_until)
