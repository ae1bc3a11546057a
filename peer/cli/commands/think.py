"""`peer think`: one cycle of the brain."""

from __future__ import annotations

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.progress import Progress
from peer.cli.where import Where
from protocol.errors import HumanNeededError, SomaError, UsageError


@click.command(epilog=output.examples("peer think", "peer think --dry-run"))
@click.option("--dry-run", is_flag=True, help="Show what the brain would be told, and ask no agent")
@common
def command(where: Where, dry_run: bool) -> None:
    """Let this peer think about what to do next by itself, and do it.

    It looks at its goals, at what happened and at what came of its last tasks, and adds one task or
    none. With the setting brain.every it thinks by itself; `peer brain` shows where its goals are.
    """
    from peer.cli.shown import fold
    from peer.governance.refresh import read_signed_here
    from peer.storage.task_options import Options
    from peer.tasks import brain, queue
    from peer.worker.choice import expected
    from protocol.tasks import THINK

    peer = where.peer()
    folder = brain.begin(peer.running)
    read_signed_here(peer.running)  # a goal of a moment ago
    if dry_run:
        text = brain.page_now(peer.running, "a person asked")
        output.answer(where, {"page": text}, lambda: output.harmless(text).splitlines())
        return
    if not brain.goals(peer.running):
        raise UsageError(f"{peer.name} has no goal yet; write one into {folder}/GOALS.md")
    expected(peer.running, Options())
    if queue.is_thinking(peer.running):
        raise SomaError("it is thinking already; `peer tasks --label think` shows it")
    with Progress() as live:
        live.say("thinking")
        task = peer.do(
            "a person asked", method=THINK, options=Options(labels=("think",)), wait=3_600
        )  # fmt: skip
    if task.held:
        raise HumanNeededError("a steward has to approve this first; `peer approvals` lists it")
    if task.state != "done":
        raise SomaError(f"it came to no decision: {task.why or task.state}")
    output.answer(where, task, lambda: fold(output.line(task.result or ""), output.screen()))
