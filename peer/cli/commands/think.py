"""`peer think`: one cycle of the brain."""

from __future__ import annotations

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.progress import Progress
from peer.cli.where import Where
from protocol.errors import HumanNeededError, SomaError, UsageError

_WHY = "a person asked what to do next"


@click.command(epilog=output.examples("peer think", "peer think --dry-run"))
@click.option("--dry-run", is_flag=True, help="Show what the brain would be told, and ask no agent")
@common
def command(where: Where, dry_run: bool) -> None:
    """Let this peer think about what to do next by itself, and do it.

    It looks at its goals, at what happened and at what came of its last tasks, and adds one task or
    none. With the setting brain.every it thinks by itself; `peer brain` shows where its goals are.
    """
    from peer.governance.refresh import read_signed_here
    from peer.storage.task_options import Options
    from peer.tasks import brain, queue
    from peer.worker.choice import expected
    from protocol.tasks import THINK

    peer = where.peer()
    folder = brain.begin(peer.running)
    read_signed_here(peer.running)  # a goal of a moment ago
    if dry_run:
        text = brain.page_now(peer.running, _WHY)
        output.answer(where, {"page": text}, lambda: output.harmless(text).splitlines())
        return
    if not brain.goals(peer.running):
        raise UsageError(f"{peer.name} has no goal yet; write one into {folder}/GOALS.md")
    agent = expected(peer.running, Options())
    if queue.is_thinking(peer.running):
        raise SomaError("it is thinking already; `peer tasks --label think` shows it")
    task = peer.do(_WHY, method=THINK, options=Options(labels=("think",)))
    short = task.id[: output.ID_CHARS]
    with Progress() as live:
        live.say(f"{agent} is thinking · `peer task watch {short}`")
        task = peer.wait_for(task, 3_600, pauses=False)
    if task.held:
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if task.state == "waiting":  # for minutes or hours, and the person asked for now
        peer.stop_task(task.id, task.why)
    if task.state != "done":
        why = task.why or task.state
        raise SomaError(f"{agent} came to no decision: {why}; see `peer task tail {short}`")
    output.answer(where, task, lambda: [output.line(task.result or "")])
