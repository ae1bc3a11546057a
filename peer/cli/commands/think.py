"""`peer think`: run one planning cycle of a peer's brain."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.progress import Progress
from peer.formatting import output
from peer.governance.refresh import read_local_documents
from peer.storage.task_options import TaskOptions
from peer.tasks import brain, queue
from peer.worker.select_engine import predict_engine
from soma_protocol.errors import HumanNeededError, SomaError, UsageError
from soma_protocol.tasks import THINK

_TRIGGER_TEXT = "the user asked what to do next"


@click.command(epilog=output.format_examples("peer think", "peer think --dry-run"))
@click.option("--dry-run", is_flag=True, help="Print the planning prompt without running an agent")
@common_options
def command(invocation: Invocation, dry_run: bool) -> None:
    """Let this peer choose its next task from its goals.

    An agent reviews the goals, recent events and recent results, and adds at most one task. The
    setting brain.every runs this automatically. `peer brain` shows where the goals are stored.
    """
    peer = invocation.open_peer()
    folder = brain.initialize_brain(peer.context)
    read_local_documents(peer.context)  # Pick up a goal that was signed since the last tick.
    if dry_run:
        text = brain.build_planning_prompt(peer.context, _TRIGGER_TEXT)
        output.print_result(
            invocation, {"page": text}, lambda: output.sanitize_text(text).splitlines()
        )
        return
    if not brain.load_goals(peer.context):
        raise UsageError(f"{peer.name} has no goal yet; write one into {folder}/GOALS.md")
    agent = predict_engine(peer.context, TaskOptions())
    if queue.has_active_brain_cycle(peer.context):
        raise SomaError("a planning cycle is already running; see `peer tasks --label think`")
    task = peer.do(_TRIGGER_TEXT, method=THINK, options=TaskOptions(labels=("think",)))
    short_id = task.id[: output.ID_CHARS]
    with Progress() as progress:
        progress.update(f"{agent} is thinking · `peer task watch {short_id}`")
        task = peer.wait_for(task, 3_600, wait_if_deferred=False)
    if task.held:
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if task.state == "waiting":  # The delay could last hours, and the user wanted an answer now.
        peer.stop_task(task.id, task.why)
    if task.state != "done":
        reason = task.why or task.state
        raise SomaError(f"{agent} came to no decision: {reason}; see `peer task tail {short_id}`")
    output.print_result(invocation, task, lambda: [output.sanitize_line(task.result or "")])
