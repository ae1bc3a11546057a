"""`peer autonomy`: let a peer answer questions, pursue goals and vote on its own."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from peer.cli.arguments import parse_age_ms, parse_path
from peer.cli.autonomy_status import format_autonomy_status
from peer.cli.commands.autonomy import group
from peer.cli.invocation import Invocation
from peer.core.text import format_count, format_usd, one_line
from peer.formatting import output
from peer.views.autonomy import AutonomousRun
from soma_protocol import HOUR_MS
from soma_protocol.errors import UsageError

_MAX_LISTED_RUNS = 30
_SUMMARY_CHARS = 46  # A line of the list then fits into 80 columns.


@group.command(
    "on",
    short_help="Turn autonomy on, or change its budget.",
    examples=["peer autonomy on", "peer autonomy on --budget 20 --repo ~/shop"],
)
@click.option(
    "--budget",
    type=float,
    metavar="DOLLARS_A_DAY",
    help="Maximum cost in any 24 hours  [default: the previous one, or 5]",
)
@click.option(
    "--repo",
    metavar="DIR",
    type=parse_path,
    help="Let tasks for goals work on a copy of this git repository",
)
@click.option("--no-repo", is_flag=True, help="Stop giving tasks the repository")
def turn_on(invocation: Invocation, budget: float | None, repo: str | None, no_repo: bool) -> None:
    """Turn autonomy on, or change its budget or repository, and list what it still needs.

    The budget covers everything that this peer starts on its own, including the tasks that it gives
    to other peers. Only the user can run this command, not an agent.
    """
    if repo and no_repo:
        raise UsageError("--repo and --no-repo contradict each other; remove one")
    status = invocation.open_peer().enable_autonomy(budget=budget, repo="" if no_repo else repo)
    output.print_committed(invocation, status, lambda: format_autonomy_status(status))


@group.command(
    "off", short_help="Turn autonomy off, and stop its tasks.", examples=["peer autonomy off"]
)
def turn_off(invocation: Invocation) -> None:
    """Turn autonomy off, and stop its queued and running tasks. Finished results stay."""
    peer = invocation.open_peer()
    stopped = peer.disable_autonomy()
    remark = f"; {format_count(len(stopped), 'task was', 'tasks were')} stopped" if stopped else ""
    value = {"peer": peer.name, "enabled": False, "stopped": stopped}
    output.print_committed(invocation, value, lambda: [f"Autonomy is off for {peer.name}{remark}"])


@group.command(
    "show",
    short_help="Show what ran and what it cost.",
    examples=["peer autonomy show", "peer autonomy show --since 7d --json"],
)
@click.option("--since", default="24h", metavar="TIME", help="Period to cover  [default: 24h]")
def show_autonomy(invocation: Invocation, since: str) -> None:
    """Show what autonomy ran, what that cost, and what it still needs.

    If an engine reports no cost, it is estimated from the run's tokens and duration.
    """
    status = invocation.open_peer().autonomy(hours=parse_age_ms(since) / HOUR_MS)
    output.print_result(
        invocation,
        status,
        lambda: [*format_autonomy_status(status), *_format_runs(status.runs, since)],
    )


def _format_runs(runs: Sequence[AutonomousRun], since: str) -> Iterator[str]:
    """Yield a table of the latest tasks, and the total of all."""
    yield ""
    if not runs:
        yield f"Nothing ran in the last {since}"
        return
    rows = [
        (run.id[: output.ID_CHARS], run.kind, run.state, format_usd(run.cost), _summarize_run(run))
        for run in runs[-_MAX_LISTED_RUNS:]
    ]
    yield from output.format_table(("ID", "KIND", "STATE", "COST", "SUBJECT"), rows)
    total = format_usd(sum(run.cost for run in runs))
    shown = f"; the latest {len(rows)} are listed" if len(rows) < len(runs) else ""
    yield f"{format_count(len(runs), 'task')} in the last {since} cost about {total}{shown}"
    yield f"Task details: `peer task show {runs[-1].id[: output.ID_CHARS]}`"


def _summarize_run(run: AutonomousRun) -> str:
    """Return a planning cycle's decision, or another task's description after its ballot."""
    text = run.outcome if run.kind == "plan" and run.outcome else run.text
    if run.kind == "vote" and run.state == "done":
        text = f"{run.outcome}: {text}"
    return output.sanitize_line(one_line(text, _SUMMARY_CHARS))
