"""`peer think`: one cycle of the brain."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.progress import Progress
from peer.formatting import output
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

_TRIGGER_TEXT = "a person asked what to do next"


@click.command(epilog=output.format_examples("peer think", "peer think --dry-run"))
@click.option("--dry-run", is_flag=True, help="Show what the brain would be told, and ask no agent")
@common_options
def command(invocation: Invocation, dry_run: bool) -> None:
    """Let this peer think about what to do next by itself, and do it.

    It looks at its goals, at what happened and at what came of its last tasks, and adds one task or
    none. With the setting brain.every it thinks by itself; `peer brain` shows where its goals are.
    """
    from peer.governance.refresh import read_local_documents
    from peer.storage.task_options import TaskOptions
    from peer.tasks import brain, queue
    from peer.worker.select_engine import predict_engine
    from soma_protocol.tasks import THINK

    peer = invocation.open_peer()
    folder = brain.initialize_brain(peer.context)
    read_local_documents(peer.context)  # a goal of a moment ago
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
        raise SomaError("it is thinking already; `peer tasks --label think` shows it")
    task = peer.do(_TRIGGER_TEXT, method=THINK, options=TaskOptions(labels=("think",)))
    short = task.id[: output.ID_CHARS]
    with Progress() as live:
        live.update(f"{agent} is thinking · `peer task watch {short}`")
        task = peer.wait_for(task, 3_600, wait_if_deferred=False)
    if task.held:
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if task.state == "waiting":  # for minutes or hours, and the person asked for now
        peer.stop_task(task.id, task.why)
    if task.state != "done":
        why = task.why or task.state
        raise SomaError(f"{agent} came to no decision: {why}; see `peer task tail {short}`")
    output.print_result(invocation, task, lambda: [output.sanitize_line(task.result or "")])
