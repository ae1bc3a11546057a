"""`peer autonomy plan`: run one planning cycle of a peer's brain."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from peer.autonomy import brain, brain_prompt
from peer.autonomy.brain_triggers import build_cycle_origin
from peer.cli.commands.autonomy import group
from peer.cli.invocation import Invocation
from peer.cli.progress import Progress
from peer.formatting import output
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


@group.command("plan", examples=["peer autonomy plan", "peer autonomy plan --dry-run"])
@click.option("--dry-run", is_flag=True, help="Print the planning prompt without running an agent")
def command(invocation: Invocation, dry_run: bool) -> None:
    """Let this peer choose its next task from its goals.

    An agent reviews the goals, recent events, shared knowledge and other peers' work. It adds at
    most one task, or asks a question, or starts a vote. `peer autonomy on` runs this automatically.
    `peer autonomy brain` shows where the goals are stored.
    """
    peer = invocation.open_peer()
    folder = brain.initialize_brain(peer.local)
    read_local_documents(peer.local)  # Pick up a goal that was signed since the last tick.
    if dry_run:
        text = brain_prompt.build_planning_prompt(peer.local, _TRIGGER_TEXT)
        output.print_result(
            invocation, {"prompt": text}, lambda: output.sanitize_text(text).splitlines()
        )
        return
    if not brain.load_goals(peer.local):
        raise UsageError(f"{peer.name} has no goal yet; write one into {folder}/GOALS.md")
    decided = _run_planning_cycle(peer)
    output.print_result(invocation, decided, lambda: [output.sanitize_line(decided.result or "")])


def _run_planning_cycle(peer: Peer) -> TaskSummary:
    """Have an agent choose the peer's next task from its goals, and wait for the decision.

    The planning task is returned, with the decision as its result.

    Raises:
        HumanNeededError: The task needs a steward's approval.
        SomaError: Another cycle is running, or the agent made no decision.
    """
    engine = predict_engine(peer.local, TaskOptions())
    if transitions.has_active_brain_cycle(peer.local):
        raise SomaError("a planning cycle is already running; see `peer task list --label think`")
    task = peer.do(
        _TRIGGER_TEXT,
        method=THINK,
        options=TaskOptions(labels=(THINK,)),
        origin=build_cycle_origin(peer.local),
    )
    with Progress() as progress:
        progress.update(
            f"{engine} is thinking · `peer task log --follow {task.id[: output.ID_CHARS]}`"
        )
        task = peer.wait_for(task, _TIMEOUT_S, wait_if_deferred=False)
    if task.awaiting_approval:
        raise HumanNeededError(
            "a steward has to approve the planning task first; `peer steward approvals` lists it"
        )
    if task.state == "waiting":  # The delay could last hours, and the user wanted an answer now.
        peer.cancel_task(task.id, task.reason or "")
    if task.state != "done":
        reason = task.reason or task.state
        raise SomaError(
            f"{task.engine or engine} came to no decision: {reason}; "
            f"see `peer task log {task.id[:8]}`"
        )
    return task
