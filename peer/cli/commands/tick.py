"""`peer tick`: one heartbeat session."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.progress import Progress
from peer.cli.where import Where
from peer.core.clock import pause
from protocol.errors import HomeError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.api.identity import Identities
    from peer.core.report import Report
    from peer.storage.paths import Identity

PROBLEMS_SHOWN = 10
HUMAN_NEEDED = 6


@click.command(epilog=output.examples("peer tick", "peer tick --as core --json", "peer tick --all"))
@click.option("--all", "everybody", is_flag=True, help="Every peer of this home in turn")
@click.option(
    "--spread", is_flag=True, help="Wait a while first, so that not all peers come at once"
)
@common
def command(where: Where, everybody: bool, spread: bool) -> None:
    """Sync with the shared folder once: receive, process and deliver, then show a sign of life.

    It can be repeated or killed at any time. With --all, --json prints a list of reports, in which
    a peer that could not sync has an `error`, and the exit code is the highest one; who has left or
    moved is passed over. --spread is for schedulers (setting `schedule.spread_s`).
    """
    if everybody:
        _tick_all(where, spread)
        return
    folder, identity = where.identity()
    if spread:
        pause(_delay_ms(folder, identity))
    report = _tick(folder, identity)
    output.done(where, report, lambda: lines(report))
    raise click.exceptions.Exit(_exit(report))


def _tick_all(where: Where, spread: bool) -> None:
    done: list[dict[str, Any]] = []
    worst = waited = 0
    faults: list[HomeError] = []
    mine = [one for one in where.identities(faults) if _lives_here(one[0])]
    called = labels(mine)
    for delay, folder, identity in _in_turn(mine, spread):
        pause(delay - waited)
        waited = delay
        who = {"peer": identity.name, "network": identity.network}
        try:
            report = _tick(folder, identity)
        except (SomaError, OSError) as error:
            code = getattr(error, "exit_code", 1)
            done.append(who | {"error": str(error)})
            output.aside(f"peer: {called[folder]}: {output.line(str(error))}")
        else:
            done.append(report.as_json() | who)
            if not where.json:
                output.done(where, report, partial(lines, report, called[folder]))
            code = _exit(report, called[folder])
        worst = max(worst, code)
    for fault in faults:
        done.append({"peer": None, "error": str(fault)})
        output.aside(f"peer: {output.line(str(fault))}")
        worst = max(worst, fault.exit_code)
    if where.json:
        output.done(where, done, list)
    raise click.exceptions.Exit(worst)


def _lives_here(folder: str) -> bool:
    """Whether an identity neither left the network nor moved; its tick says what else is wrong."""
    from peer.storage import home_in

    try:
        with closing(home_in(folder)) as home:
            return not home.state.some("left", "moved")
    except HomeError:
        return True


def _in_turn(mine: Identities, spread: bool) -> list[tuple[int, str, Identity]]:
    """(ms to wait from the beginning, directory, identity), the shortest wait first."""
    found = [
        (_delay_ms(folder, identity) if spread else 0, folder, identity)
        for folder, identity in mine
    ]
    return sorted(found, key=lambda one: one[0])


def _delay_ms(folder: str, identity: Identity) -> int:
    """What a scheduler's call waits for; its log is kept small by the way.

    Whose settings are damaged waits for nothing: its tick says what is wrong.
    """
    from peer.core.settings import load
    from peer.core.timetable import Timetable
    from peer.scheduling.log import keep_small

    keep_small(folder)
    try:
        said = load(folder, os.environ).schedule
    except UsageError:
        return 0
    table = Timetable(said.cron, said.zone, said.active_hours, said.spread_s, identity.address)
    return table.delay_ms()


def _tick(folder: str, identity: Identity) -> Report:
    from peer.api.ticks import Living

    with Progress() as progress:
        return Living(folder, identity, ends_when_frozen=True).tick(
            lambda done, of, what: progress.say(f"{identity.name}  {done:,} of {of:,} {what}")
        )


def _exit(report: Report, called: str | None = None) -> int:
    """The exit code of a tick that came to its end; what a human must do is said aloud."""
    if report.human is None:
        return 0
    output.aside(f"peer: {f'{called}: ' if called else ''}{output.line(report.human)}")
    return HUMAN_NEEDED


def labels(mine: Identities) -> dict[str, str]:
    """What to call the identity of each directory; with its shared folder where names repeat."""
    names = Counter(identity.name for _, identity in mine)
    return {
        folder: one.name if names[one.name] == 1 else f"{one.name} on {output.line(one.share)}"
        for folder, one in mine
    }


def lines(report: Report, called: str | None = None) -> Iterator[str]:
    """A tick in words: a line, and one for each problem."""
    name = output.bold(called or report.peer)
    if report.state == "busy":
        yield f"{name}  busy: another tick of this peer is running"
    elif report.state == "away":
        yield f"{name}  away: the folder of this link is not there; `peer link` says since when"
    elif not report.seq:
        yield f"{name}  paused" + ("" if report.human else "; see `peer attention`")
    else:
        yield f"{name}  tick {report.tick}: {_done(report)}; {_neighbours(report)}"
    for problem in report.problems[:PROBLEMS_SHOWN]:
        yield f"  ! {output.line(problem)}"
    if len(report.problems) > PROBLEMS_SHOWN:
        yield f"  ! and {len(report.problems) - PROBLEMS_SHOWN} more: peer tick --json"


def _done(report: Report) -> str:
    counts = (
        (report.received, "received"),
        (report.processed, "processed"),
        (report.quarantined, "quarantined"),
        (report.delivered, "delivered"),
        (report.published, "published"),
    )
    return ", ".join(f"{number} {what}" for number, what in counts if number) or "nothing new"


def _neighbours(report: Report) -> str:
    states = Counter(row["state"] for row in report.peers)
    if not states:
        return "no other members yet, stewards aside"
    return "others: " + ", ".join(f"{number} {state}" for state, number in states.most_common())
