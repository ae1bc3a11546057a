"""Run a turn with an agent program or a model API, in the sandbox."""

from __future__ import annotations

from peer.runner.context import RunningTurn
from peer.turns.result import TurnResult


def run_engines(turn: RunningTurn) -> TurnResult:
    """Run the agent's first available engine."""
    return TurnResult(error=f"{turn.config.engines[0]} cannot run turns", is_unavailable=True)
