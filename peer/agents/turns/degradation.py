"""Warn an agent's team while its turns fail or need a fallback engine (ASSIGN-9).

The warning is an automatic alert, so it wakes nobody. It follows from the latest turns, and ends
with the first good one, or after a day without any.
"""

from __future__ import annotations

from peer.agents.turns.store import TurnStore
from peer.bus.health.alerts import RESOLVED_TEXT, publish_alert
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_protocol import DAY_MS

_FAILURES_IN_A_ROW = 3
_SCANNED_TURNS = 20


def record_engine(agent: LocalPeer, *, is_fallback: bool) -> None:
    """Record whether the engine that has just completed a turn was a fallback."""
    if is_fallback or agent.home.state.has(state_keys.FAILOVER_AT):
        with agent.home.transaction(durable=False):
            now_ms = agent.clock.wall_ms()
            agent.home.state.put(state_keys.FAILOVER_AT, now_ms if is_fallback else None)


def update_warning(agent: LocalPeer) -> None:
    """Raise or resolve the warning. Requires a transaction."""
    state = agent.home.state
    symptom, alert_id = _find_symptom(agent), state.get(state_keys.DEGRADATION_ALERT)
    if symptom and not alert_id:
        text = f"{agent.name} is degraded: {symptom}"
        state.put(state_keys.DEGRADATION_ALERT, publish_alert(agent, text, "warn", None))
    elif alert_id and not symptom:
        text = f"{RESOLVED_TEXT}: {agent.name} has had no further trouble"
        if publish_alert(agent, text, "info", alert_id):
            state.delete(state_keys.DEGRADATION_ALERT)
            state.delete(state_keys.FAILOVER_AT)


def _find_symptom(agent: LocalPeer) -> str:
    """Describe the trouble without its error, because every member reads the alert."""
    since_ms = agent.clock.wall_ms() - DAY_MS
    turns = [
        turn
        for turn in agent.home[TurnStore].list_own_turns(_SCANNED_TURNS)
        if turn.outcome != "running" and not turn.is_postponed
    ][:_FAILURES_IN_A_ROW]
    failure_count = sum(turn.outcome == "failed" for turn in turns)
    if failure_count == _FAILURES_IN_A_ROW and turns[0].started_at > since_ms:
        return "three of its turns in a row have failed"
    if agent.home.state.get(state_keys.FAILOVER_AT) > since_ms:
        return "it has had to use a fallback engine"
    return ""
