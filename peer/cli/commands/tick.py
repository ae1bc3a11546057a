"""`peer tick`: one heartbeat session."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.progress import Progress
from peer.core.clock import sleep_ms
from peer.formatting import output
from soma_protocol.errors import HomeError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.api.identity import Identities
    from peer.core.tick_report import TickReport
    from peer.storage.paths import Identity

MAX_PROBLEMS = 10
EXIT_HUMAN_NEEDED = 6


@click.command(
    epilog=output.format_examples("peer tick", "peer tick --as core --json", "peer tick --all")
)
@click.option("--all", "everybody", is_flag=True, help="Every peer of this home in turn")
@click.option(
    "--spread", is_flag=True, help="Wait a while first, so that not all peers come at once"
)
@common_options
def command(invocation: Invocation, everybody: bool, spread: bool) -> None:
    """Sync with the shared folder once: receive, process and deliver, then show a sign of life.

    It can be repeated or killed at any time. With --all, --json prints a list of reports, in which
    a peer that could not sync has an `error`, and the exit code is the highest one; who has left or
    moved is passed over. --spread is for schedulers (setting `schedule.spread_s`).
    """
    if everybody:
        _tick_all(invocation, spread)
        return
    folder, identity = invocation.identity()
    if spread:
        sleep_ms(_prepare_spread_delay_ms(folder, identity))
    report = _run_tick(folder, identity)
    output.print_committed(invocation, report, lambda: format_tick_report(report))
    raise click.exceptions.Exit(_report_exit_code(report))


def _tick_all(invocation: Invocation, spread: bool) -> None:
    done: list[dict[str, Any]] = []
    worst = waited = 0
    faults: list[HomeError] = []
    mine = [one for one in invocation.identities(faults) if _is_active_here(one[0])]
    called = label_identities(mine)
    for delay, folder, identity in _order_by_delay(mine, spread):
        sleep_ms(delay - waited)
        waited = delay
        who = {"peer": identity.name, "network": identity.network}
        try:
            report = _run_tick(folder, identity)
        except (SomaError, OSError) as error:
            code = getattr(error, "exit_code", 1)
            done.append(who | {"error": str(error)})
            output.print_note(f"peer: {called[folder]}: {output.sanitize_line(str(error))}")
        else:
            done.append(report.to_json() | who)
            if not invocation.json:
                output.print_committed(
                    invocation, report, partial(format_tick_report, report, called[folder])
                )
            code = _report_exit_code(report, called[folder])
        worst = max(worst, code)
    for fault in faults:
        done.append({"peer": None, "error": str(fault)})
        output.print_note(f"peer: {output.sanitize_line(str(fault))}")
        worst = max(worst, fault.exit_code)
    if invocation.json:
        output.print_committed(invocation, done, list)
    raise click.exceptions.Exit(worst)


def _is_active_here(folder: str) -> bool:
    """Whether an identity neither left the network nor moved; its tick says what else is wrong."""
    from peer.storage import open_home_in

    try:
        with closing(open_home_in(folder)) as home:
            return not home.state.get_many("left", "moved")
    except HomeError:
        return True


def _order_by_delay(identities: Identities, spread: bool) -> list[tuple[int, str, Identity]]:
    """(ms to wait from the beginning, directory, identity), the shortest wait first."""
    found = [
        (_prepare_spread_delay_ms(folder, identity) if spread else 0, folder, identity)
        for folder, identity in identities
    ]
    return sorted(found, key=lambda one: one[0])


def _prepare_spread_delay_ms(folder: str, identity: Identity) -> int:
    """What a scheduler's call waits for; its log is kept small by the way.

    Whose settings are damaged waits for nothing: its tick says what is wrong.
    """
    from peer.core.schedule import Timetable
    from peer.core.settings import load_settings
    from peer.scheduling.log import trim_log

    trim_log(folder)
    try:
        said = load_settings(folder, os.environ).schedule
    except UsageError:
        return 0
    table = Timetable(said.cron, said.zone, said.active_hours, said.spread_s, identity.address)
    return table.jitter_ms()


def _run_tick(folder: str, identity: Identity) -> TickReport:
    from peer.api.runtime import RuntimeApi

    with Progress() as progress:
        return RuntimeApi(folder, identity, exit_on_hang=True).tick(
            lambda done, of, what: progress.update(f"{identity.name}  {done:,} of {of:,} {what}")
        )


def _report_exit_code(report: TickReport, label: str | None = None) -> int:
    """The exit code of a tick that came to its end; what a human must do is said aloud."""
    if report.human is None:
        return 0
    output.print_note(f"peer: {f'{label}: ' if label else ''}{output.sanitize_line(report.human)}")
    return EXIT_HUMAN_NEEDED


def label_identities(identities: Identities) -> dict[str, str]:
    """What to call the identity of each directory; with its shared folder where names repeat."""
    names = Counter(identity.name for _, identity in identities)
    return {
        folder: one.name
        if names[one.name] == 1
        else f"{one.name} on {output.sanitize_line(one.share)}"
        for folder, one in identities
    }


def format_tick_report(report: TickReport, label: str | None = None) -> Iterator[str]:
    """A tick in words: a line, and one for each problem."""
    name = output.bold(label or report.peer)
    if report.state == "busy":
        yield f"{name}  busy: another tick of this peer is running"
    elif report.state == "away":
        yield f"{name}  away: the folder of this link is not there; `peer link` says since when"
    elif not report.seq:
        yield f"{name}  paused" + ("" if report.human else "; see `peer attention`")
    else:
        yield f"{name}  tick {report.tick}: {_format_counters(report)}; {_format_neighbour_states(report)}"
    for problem in report.problems[:MAX_PROBLEMS]:
        yield f"  ! {output.sanitize_line(problem)}"
    if len(report.problems) > MAX_PROBLEMS:
        yield f"  ! and {len(report.problems) - MAX_PROBLEMS} more: peer tick --json"


def _format_counters(report: TickReport) -> str:
    counts = (
        (report.received, "received"),
        (report.processed, "processed"),
        (report.quarantined, "quarantined"),
        (report.delivered, "delivered"),
        (report.published, "published"),
    )
    return ", ".join(f"{number} {what}" for number, what in counts if number) or "nothing new"


def _format_neighbour_states(report: TickReport) -> str:
    states = Counter(row["state"] for row in report.peers)
    if not states:
        return "no other members yet, stewards aside"
    return "others: " + ", ".join(f"{number} {state}" for state, number in states.most_common())
