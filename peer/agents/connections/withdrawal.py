"""Let a turn take back a call that still waits for the owner's approval (CALL-11)."""

from __future__ import annotations

from peer.agents.connections.approvals import list_approvers
from peer.agents.connections.kept_servers import find_request_id
from peer.agents.connections.permissions import find_connection
from peer.agents.connections.states import compute_approval_id, save_call, settle_call
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.journal.replay import find_calling_turn
from peer.agents.turns.requests import check_may_end
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol.errors import NotFoundError, UsageError

_MIN_ID_CHARS = 8


def withdraw_call(agent: LocalPeer, id: str) -> StoredCall:
    """Withdraw a held call of any of the agent's requests, and return it. Repeating it is safe.

    The turn that waits for the call continues with that outcome.

    Args:
        agent: The agent, opened by its running turn.
        id: At least eight characters of the ID of the call, or of its approval.

    Raises:
        NotFoundError: No such call is open, so it may have been made.
        UsageError: The caller is no running turn, or the call is approved or may have been sent.
        HumanNeededError: The turn serves a colleague who has neither asked for it nor may deny it.
    """
    with agent.home.transaction():
        turn = find_calling_turn(agent)
        if turn is None or turn.is_restricted or agent.home[TurnStore].is_cancelled(turn.id):
            raise UsageError(
                "only an agent's running turn can withdraw a call",
                "deny it with `peer approve ID --deny`",
            )
        call = _find_call(agent, id.lower())
        if call.state == "withdrawn":
            return call
        if call.state == "unknown":
            raise UsageError(
                f"call {id[:8]} may have taken effect, so only your owner or an approver decides "
                "whether it is sent again",
                "check by reading whether it has, and tell your owner what you found",
            )
        if call.state != "held":
            raise UsageError(
                f"call {id[:8]} is approved or may have been made, so it cannot be withdrawn",
                "check its result before you make another in its place",
            )
        approvers = list_approvers(agent, find_connection(agent, call.connection))
        check_may_end(agent, turn, find_request_id(agent, call), f"call {call.id[:8]}", approvers)
        reason = f"{agent.name} decided against it in turn {turn.id}"
        call = save_call(agent, call._replace(state="withdrawn", reason=reason))
        if call.journal_id == turn.journal_id:
            settle_call(agent, call)
        return call


def _find_call(agent: LocalPeer, prefix: str) -> StoredCall:
    store = agent.home[CallStore]
    for call in (*store.list_open(), *store.list_withdrawn()):
        ids = (call.id, compute_approval_id(agent.name, call))
        if len(prefix) >= _MIN_ID_CHARS and any(id.startswith(prefix) for id in ids):
            return call
    raise NotFoundError(
        f"no held call has the ID {one_line(prefix, 40)}; it may be decided, and even made",
        "use an ID from your briefing, and check its result before you make another in its place",
    )
