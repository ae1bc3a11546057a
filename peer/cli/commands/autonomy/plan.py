"""`peer autonomy plan`: run one planning cycle of a peer's brain."""

from __future__ import annotations

import click

from peer.cli.commands.autonomy import group
from peer.cli.invocation import Invocation
from peer.cli.planning import preview_planning_prompt, run_planning_cycle
from peer.cli.progress import Progress
from peer.formatting import output


@group.command("plan", examples=["peer autonomy plan", "peer autonomy plan --dry-run"])
@click.option("--dry-run", is_flag=True, help="Print the planning prompt without running an agent")
def command(invocation: Invocation, dry_run: bool) -> None:
    """Let this peer choose its next task from its goals.

    An agent reviews the goals, recent events, shared knowledge and other peers' work. It adds at
    most one task, or asks a question, or starts a vote. `peer autonomy on` runs this automatically.
    `peer autonomy brain` shows where the goals are stored.
    """
    peer = invocation.open_peer()
    if dry_run:
        text = preview_planning_prompt(peer.context)
        output.print_result(
            invocation, {"prompt": text}, lambda: output.sanitize_text(text).splitlines()
        )
        return
    with Progress() as progress:
        decided = run_planning_cycle(
            peer,
            lambda engine, task: progress.update(
                f"{engine} is thinking · `peer task log --follow {task.id[: output.ID_CHARS]}`"
            ),
        )
    output.print_result(invocation, decided, lambda: [output.sanitize_line(decided.result or "")])
