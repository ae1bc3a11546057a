"""Run a brain's planning cycle on request (`peer autonomy plan`) and wait for its decision."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.autonomy import brain, brain_prompt
from peer.autonomy.brain_triggers import build_cycle_origin
from peer.core.local_peer import LocalPeer
from peer.governance.refresh import read_local_documents
from peer.storage.tasks.options import TaskOptions
from peer.tasks.dispatch.select_engine import predict_engine
from peer.tasks.lifecycle import transitions
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.tasks import THINK

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.views.models import TaskSummary

_TRIGGER_TEXT = "the user asked what to do next"
_TIMEOUT_S = 3_600


def preview_planning_prompt(peer: LocalPeer) -> str:
    """Return the prompt that would ask an agent to choose the peer's next task from its goals."""
    _prepare_brain(peer)
    return brain_prompt.build_planning_prompt(peer, _TRIGGER_TEXT)


def run_planning_cycle(peer: Peer, on_start: Callable[[str, TaskSummary], object]) -> TaskSummary:
    """Have an agent choose the peer's next task from its goals, and wait for the decision.

    The planning task is returned, with the decision as its result.

    Args:
        peer: The peer whose goals are reviewed.
        on_start: Called with the engine's name and the task once the task is submitted.

    Raises:
        UsageError: The peer has no goal.
        HumanNeededError: The task needs a steward's approval.
        SomaError: Another cycle is running, or the agent made no decision.
    """
    folder = _prepare_brain(peer.context)
    if not brain.load_goals(peer.context):
        raise UsageError(f"{peer.name} has no goal yet; write one into {folder}/GOALS.md")
    engine = predict_engine(peer.context, TaskOptions())
    if transitions.has_active_brain_cycle(peer.context):
        raise SomaError("a planning cycle is already running; see `peer task list --label think`")
    task = peer.do(
        _TRIGGER_TEXT,
        method=THINK,
        options=TaskOptions(labels=(THINK,)),
        origin=build_cycle_origin(peer.context),
    )
    on_start(engine, task)
    task = peer.wait_for(task, _TIMEOUT_S, wait_if_deferred=False)
    if task.awaiting_approval:
        raise HumanNeededError(
            "a steward has to approve the planning task first; `peer steward approvals` lists it"
        )
    if task.state == "waiting":  # The delay could last hours, and the user wanted an answer now.
        peer.stop_task(task.id, task.reason or "")
    if task.state != "done":
        reason = task.reason or task.state
        raise SomaError(
            f"{task.engine or engine} came to no decision: {reason}; "
            f"see `peer task log {task.id[:8]}`"
        )
    return task


def _prepare_brain(peer: LocalPeer) -> str:
    """Create missing brain files, load newly signed goals and return the brain's folder."""
    folder = brain.initialize_brain(peer)
    read_local_documents(peer)
    return folder
