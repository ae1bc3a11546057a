"""`peer simulate`: run the user's agents on a simulated clock."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext, redirect_stdout
from functools import partial
from pathlib import Path

import click

from peer.engines.variables import override_environment
from peer.home.text import format_count, one_line
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.expectations import format_expectations
from peer.interfaces.parameters import parse_path
from peer.simulation import report
from peer.simulation.functions import REPORT_INFIX
from peer.simulation.results import SimulationResult, SimulationSeries
from soma_protocol.errors import SomaError

MAX_LISTED_ERRORS = 3


@click.command(
    cls=PeerCommand,
    callers=("agent",),
    examples=["peer simulate team.toml", "peer simulate team.toml --budget 2 --seeds 10"],
)
@click.argument("scenario", type=parse_path)
@click.option("--seed", default=1, metavar="N", help="Vary the run  [default: 1]")
@click.option(
    "--budget", type=float, metavar="DOLLARS", help="Run the real engines, until this is spent"
)
@click.option(
    "--seeds",
    type=click.IntRange(min=1),
    metavar="N",
    help="Run N seeds from --seed on, and give each expectation's rate",
)
def command(
    invocation: Invocation, scenario: str, seed: int, budget: float | None, seeds: int | None
) -> None:
    """Run your agents on a simulated clock, and check your expectations.

    SCENARIO is a TOML file that names teams or the agents' functions, and optionally clusters,
    links, messages, e-mails, faults and expectations.

    Note: This scenario asks five agents a question:

    \b
      duration = "2d"
      agents = [{name = "scout", function = "agent.py:turn", count = 5}]
      messages = [{to = "scout", text = "Any news?", every = "6h"}]

    Without --budget, the same seed repeats a run exactly. For team.toml, the report replaces
    team.report.html and team.report.json in the current directory. The exit code is 1 if an
    expectation has failed or could not be checked. A failed turn alone does not change it.

    With --budget, a team's models take their own turns, with your engine settings and logins, so
    runs differ. All seeds share the budget, and stopping at it exits with 1.

    Your agents and network are not changed, but the functions run without a sandbox.
    """  # noqa: D301 - Click needs the backspace character.
    from peer.interfaces.api.simulate import simulate_seeds  # Its models need pydantic.

    report_path = Path(f"{Path(scenario).stem}{REPORT_INFIX}html").absolute()
    report.check_writable(report_path)
    # Anything that an agent prints must stay out of the result.
    with Progress() as progress, redirect_stdout(sys.stderr), _select_peer(invocation, budget):
        show = partial(_show_progress, progress, set())
        chosen = range(seed, seed + (seeds or 1))
        series = simulate_seeds(scenario, chosen, budget=budget, on_progress=show)
    result = next((run for run in series.failed_runs if run.turns), series.runs[0])
    report.write_report(result, Path(scenario).name, report_path, series if seeds else None)
    value = result.to_json() | (series.to_json() if seeds else {}) | {"report": str(report_path)}
    output.print_result(invocation, value, lambda: _format_summary(result, series, report_path))
    for omission in result.omissions:
        output.print_warning(omission)
    last = series.runs[-1]
    if last.stopped_at_s is not None:
        time = report.format_time(last.stopped_at_s)
        skipped = format_count(len(series.skipped_seeds), "more seed")
        remark = f", with {skipped} to go" if series.skipped_seeds else ""
        raise SomaError(f"seed {last.seed} stopped at {time}{remark}: {last.stop_reason}")
    if series.failed_runs:
        raise click.exceptions.Exit(1)


def _select_peer(invocation: Invocation, budget: float | None) -> AbstractContextManager[None]:
    """Let `--home`, `--network` and `--as` choose the peer whose engine settings apply."""
    if budget is None:
        return nullcontext()
    invocation.refresh_environment()  # The engines get the home's record of proxies.
    name, network = invocation.name, invocation.network
    return override_environment(
        {"PEER_HOME": invocation.home, "PEER_NAME": name, "PEER_NETWORK": network}
    )


def _show_progress(progress: Progress, shown: set[int], fraction: float, turns: int) -> None:
    """Show each new percentage on a terminal, and otherwise print a line for each tenth."""
    step = 1 if progress.enabled else 10
    percent = int(100 * fraction) // step * step
    if not shown:
        output.print_note("The agents' functions run without a sandbox, with all of your rights.")
    text = f"simulated {percent} %, {format_count(turns, 'turn')}"
    if percent not in shown and not progress.enabled:
        output.print_note(text)
    elif percent not in shown:
        progress.update(text)
    shown.add(percent)


def _format_summary(
    result: SimulationResult, series: SimulationSeries, report_path: Path
) -> Iterator[str]:
    remark = f", one of {len(series.runs)} runs" if series.runs[1:] else ""
    yield output.bold(report.describe_run(result) + remark)
    figures = report.summarize(result) | report.describe_levels(result)
    for label, text in (*figures.items(), *report.describe_takeovers(result)):
        first, *rest = text.splitlines()
        yield f"{output.dim(label.ljust(9))}  {first}"
        yield from (f"{'':9}  {line}" for line in rest)
    for label, text in report.describe_costs(result, series):
        yield f"{output.dim(label.ljust(9))}  {output.sanitize_line(text)}"
    errors = Counter(turn.error for turn in result.failed_turns)
    for error, count in errors.most_common(MAX_LISTED_ERRORS):
        agent = next(turn.agent for turn in result.failed_turns if turn.error == error)
        text = output.sanitize_line(f"{format_count(count, 'turn')}, first of {agent}: {error}")
        yield f"{output.style_error('failed'.ljust(9))}  {one_line(text, 69)}"
    if len(errors) > MAX_LISTED_ERRORS:
        remainder = format_count(len(errors) - MAX_LISTED_ERRORS, "more error")
        yield f"{'':9}  the report has {remainder}"
    yield f"{output.dim('report'.ljust(9))}  {output.sanitize_line(report_path.name)}"
    yield from format_expectations(series)
