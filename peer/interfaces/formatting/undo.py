"""Describe an undo, for the command and the dashboard."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.agents.connections.store import CALL
from peer.agents.definition.directory import DEFINITION_FILE, find_pending_edit
from peer.agents.journal.descriptions import format_action
from peer.agents.snapshots.changes import MAX_LISTED_FILES
from peer.agents.snapshots.undo import UndoPlan
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import format_count, one_line
from peer.interfaces.formatting import output

_VERBS = {"added": "restore", "modified": "change back", "deleted": "delete"}
_ACTION_CHARS = 140


def format_subject(name: str, plan: UndoPlan) -> str:
    """Return the thing that a plan takes back, such as `turn 3 of books`."""
    return f"{'the undo of ' if plan.is_redo else ''}turn {plan.turn} of {name}"


def list_steps(plan: UndoPlan) -> list[str]:
    """Return an imperative phrase for each file that a plan changes."""
    return _shorten([f"{_VERBS[file.change]} {file.path}" for file in plan.files])


def format_outcome(agent: LocalPeer, plan: UndoPlan) -> Iterator[str]:
    """Yield the lines that confirm an applied plan."""
    name = agent.name
    yield f"{format_subject(name, plan)} is taken back in {format_count(len(plan.files), 'file')}"
    if sequel := describe_sequel(agent, plan.turn):
        yield sequel
    if find_pending_edit(agent.home):
        yield f"{DEFINITION_FILE} is not in effect; apply it with `peer agent add {name}`"


def describe_sequel(agent: LocalPeer, turn_id: int) -> str:
    """Return how the unfinished work of a turn goes on, which no undo prevents, or ""."""
    store = agent.home[TurnStore]
    turn = store.find_turn(turn_id)
    states = {cause.state for cause in store.list_inputs(turn.journal_id)} if turn else set()
    if turn is None or states.isdisjoint(("pending", "waiting")):
        return ""
    last = store.list_journal_turns(turn.journal_id)[-1]
    if last.outcome == "running":
        return ""
    verb = "run again" if last.outcome == "failed" or last.is_suspended else "continue"
    condition = " when its wait is over" if "pending" not in states else ""
    if agent.home.state.get(state_keys.AGENT_PAUSED_AT):
        condition = f"{condition}{' and' if condition else ' when'} {agent.name} is resumed"
    return f"its request will {verb}{condition}, and may change the files again"


def list_warnings(plan: UndoPlan) -> Iterator[str]:
    """Yield a line for each effect of the turn that a plan does not take back."""
    for action in plan.actions:
        text = output.sanitize_line(f"{format_action(action)}: {action.text}")
        text = one_line(text, _ACTION_CHARS)
        if action.kind == CALL and action.result:  # It may still wait for approval.
            text += f" ({one_line(output.sanitize_line(action.result), _ACTION_CHARS)})"
        yield f"not taken back: {text}"
    yield from _shorten([f"not taken back: {file.path} ({file.reason})" for file in plan.not_saved])
    if plan.unchecked:
        names = ", ".join(_shorten(plan.unchecked))
        yield f"cannot check whether a program of another user or machine is using: {names}"
    if plan.skipped:
        yield f"not in snapshots, so left alone: {', '.join(_shorten(plan.skipped))}"


def _shorten(lines: Sequence[str]) -> list[str]:
    excess = len(lines) - MAX_LISTED_FILES
    return [*lines[:MAX_LISTED_FILES], *([f"and {excess:,} more"] if excess > 0 else [])]
