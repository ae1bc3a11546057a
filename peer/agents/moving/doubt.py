"""Hold the calls that both machines of a move could make (HOSTED-13)."""

from __future__ import annotations

from peer.agents.connections.states import mark_unknown, save_call
from peer.agents.connections.store import CallStore
from peer.agents.turns.store import TurnStore
from peer.agents.turns.succession import MAY_BE_MADE
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys


def end_handover(agent: LocalPeer) -> bool:
    """Keep an agent on its old machine, and return whether it had already sent a final copy.

    A machine with the final copy makes the calls for its work unasked. This one cannot know whether
    that move has been given up, so it takes on the doubt.
    """
    state = agent.home.state
    with agent.home.transaction():
        if is_handed_over := state.has(state_keys.IS_HANDED_OVER):
            doubt_unfinished_work(agent)
        state.put_all({state_keys.HANDOVER_TO: None, state_keys.IS_HANDED_OVER: None})
        state.delete(state_keys.IS_FOLDER_RELEASED)
    return is_handed_over


def doubt_unfinished_work(agent: LocalPeer) -> None:
    """Leave to the owner every call that another machine may make too. Requires a transaction."""
    home = agent.home
    now_ms = agent.clock.wall_ms()
    # The old machine's clock may have been ahead.
    home.db.write("UPDATE turn_cause SET added_at = ?1 WHERE added_at > ?1", now_ms)
    home.state.put(state_keys.DOUBT_UNTIL, now_ms)
    if turn := home[TurnStore].get_running_turn():
        error = "its machine was lost"
        home[TurnStore].update_turn(turn.id, outcome="failed", ended_at=now_ms, error=error)
    for call in home[CallStore].list_open():
        if call.state == "held":
            save_call(agent, call._replace(reason=MAY_BE_MADE, is_announced=False))
        else:
            mark_unknown(agent, call._replace(send_count=call.send_count + 1), MAY_BE_MADE)
