"""`peer simulate`: a network of simulated peers, with faults. Needs no home, network or extra.

`peer simulate levels` reckons with networks that are too large to be played.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.progress import Progress
from peer.cli.where import Where
from peer.storage.paths import expanded
from protocol import DAY_MS, HOUR_MS
from protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.simulation.outcome import Outcome, Round, Violation
    from peer.simulation.plan import Plan

SCENARIO = "five-at-home"
SEED = 1  # whoever names none plays the same story as everybody else
RATE_PERMILLE = 10
seed_max = 2**53 - 1  # as any number on the wire, so that every JSON reader keeps it
answers_max = 3


class _Simulate(click.Group):
    """A scenario alone is short for the command `run` with it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """As any group, but who names no command means `run`."""
        named = args[:1] in (["-h"], ["--help"]) or not self.commands.keys().isdisjoint(args)
        return super().parse_args(ctx, args if named else ["run", *args])


@click.group(
    cls=_Simulate,
    epilog=output.examples(
        "peer simulate", "peer simulate flaky-drive --seed 7", "peer simulate levels --peers 1e10"
    ),
)
@common
def command(where: Where) -> None:
    """Play a network of peers with faults, or see how far a claim goes in one of any size.

    Without a command it plays: a scenario alone is short for `peer simulate run` with it.
    """


@command.command(
    epilog=output.examples(
        "peer simulate",
        "peer simulate run flaky-drive --seed 7",
        "peer simulate --peers 7 --ticks 100 --faults kill=20,deleted,torn",
        "peer simulate my-office.toml --plot office.png",
        "peer simulate --list",
    ),
)
@click.argument("scenario", default=SCENARIO)
@click.option("--peers", type=int, metavar="N", help="How many peers  [as the scenario says]")
@click.option(
    "--ticks", type=int, metavar="N", help="Rounds with faults in them  [as the scenario says]"
)
@click.option("--seed", type=int, default=SEED, metavar="N", help=f"Which story  [{SEED}]")
@click.option(
    "--faults", metavar="WORDS",
    help="none, all, or NAME or NAME=RATE with commas: what goes wrong, and how often in a"
    f" thousand ticks of a peer  [{RATE_PERMILLE}]",
)  # fmt: skip
@click.option(
    "--plot", metavar="FILE", type=expanded, help="Draw what happened: .png, .svg or .pdf"
)
@click.option("--list", "listed", is_flag=True, help="List scenarios, faults and checkers")
@common
def run(
    where: Where, scenario: str, peers: int | None, ticks: int | None, seed: int,
    faults: str | None, plot: str | None, listed: bool,
) -> None:  # fmt: skip
    """Play a network of peers, with faults.

    Time, drive and chance are made up; the peers run the very code that runs on machines. Watchers
    from outside check every promise: nothing lost, nothing twice, nobody impersonated. Equal seeds
    give equal runs, to the last byte.

    SCENARIO is a name from --list, or a file of your own that ends in .toml. Exits with 0 where
    every promise was kept, 1 where one was broken.
    """
    if listed:
        _list(where)
        return
    from peer.simulation.plan import Plan
    from peer.simulation.scenario import load, peers_max, rounds_max

    _in_range("--peers", peers, 1, peers_max)
    _in_range("--ticks", ticks, 1, rounds_max)
    _in_range("--seed", seed, 0, seed_max)
    plan = Plan(load(scenario), seed, peers=peers, ticks=ticks, **_struck_by(faults))
    if plot is not None:
        from peer.simulation import plots

        plots.check(plot)
    outcome = play(plan)
    value = {**outcome.as_json(), "replay": plan.command()}
    output.answer(where, value, lambda: lines(outcome, plan.command()))
    if plot is not None:
        plots.draw(outcome, plot)
        output.aside(f"wrote {plot}")
    raise click.exceptions.Exit(0 if outcome.ok else 1)


def _in_range(name: str, value: float | None, least: int, most: int) -> None:
    if value is not None and not least <= value <= most:
        raise UsageError(f"{name} is a number from {least} to {most}, not {value}")


def _list(where: Where) -> None:
    from peer.simulation import checkers, faults, scenario

    found = {
        "scenarios": {name: scenario.load(name).about for name in scenario.names()},
        "faults": {name: faults.about(name) for name in faults.known()},
        "checkers": {name: checkers.about(name) for name in checkers.known()},
    }
    value = {
        part: [{"name": name, "about": about} for name, about in rows.items()]
        for part, rows in found.items()
    }
    widest = max(len(name) for rows in found.values() for name in rows)

    def told() -> Iterator[str]:
        for part, rows in found.items():
            yield output.bold(part)
            for name, about in rows.items():
                yield f"  {name.ljust(widest)}  {about}"

    output.answer(where, value, told)


def _struck_by(text: str | None) -> dict[str, Any]:
    """What `--faults` changes in a plan: rates in permille, of which the last one wins."""
    from peer.simulation import faults
    from peer.simulation.scenario import check_fault, permille_max

    if text is None:
        return {}
    if text.strip() == "none":  # not even what a scenario has in store for certain
        return {"faults": {}, "only": frozenset()}
    rates: dict[str, int] = {}
    for part in text.split(","):
        name, given, number = part.strip().partition("=")
        rate = int(number) if number.isascii() and number.isdigit() else -1
        rate = rate if given else RATE_PERMILLE
        if not 0 <= rate <= permille_max:
            raise UsageError(f"--faults {part.strip()[:80]}: a rate is from 0 to {permille_max}")
        names = faults.known() if name == "all" else [check_fault(name, "--faults")]
        rates.update(dict.fromkeys(names, rate))
    return {"faults": rates}


def play(plan: Plan) -> Outcome:
    """Play a plan, with progress on a terminal."""
    from peer.simulation import run as simulation

    with Progress() as progress:

        def watch(now: Round, rounds: int) -> None:
            quiet = ", no faults any more" if now.quiet else ""
            progress.say(
                f"{plan.scenario.name}, seed {plan.seed}: round {now.number + 1} of {rounds},"
                f" {output.counted(now.under_way, 'message')} on the way{quiet}"
            )

        return simulation.run(plan, watch if progress.live else None)


# ------------------------------------------------------------------------- a run for a person


def lines(outcome: Outcome, again: str) -> Iterator[str]:
    """The verdict first, then what struck and what peers made of it, then figures."""
    name = output.line(f"{outcome.scenario}, seed {outcome.seed}")
    if outcome.ok:
        yield f"{output.good('every promise was kept')}: {name}"
    else:
        yield f"{output.bad('A PROMISE WAS BROKEN')}: {name}"
    yield from (output.bad(f"  {said(violation)}") for violation in outcome.violations)
    rounds = outcome.ticks + outcome.quiet
    yield output.dim(
        f"{output.counted(len(outcome.names), 'peer')}, {output.counted(rounds, 'round')} of"
        f" {_span(outcome.every_ms)} ({_span(rounds * outcome.every_ms)}),"
        f" the last {outcome.quiet} without faults"
    )
    if outcome.strikes:
        yield ""
        yield from _faults(outcome)
    yield ""
    for what, text in [*_figures(outcome), ("again", again)]:
        yield f"{output.dim(what.ljust(8))}  {text}"


def said(violation: Violation) -> str:
    """What was broken, when, and at whom."""
    who = f", {violation.who}" if violation.who else ""
    return output.line(f"{violation.checker}, round {violation.round}{who}: {violation.text}")


def _faults(outcome: Outcome) -> list[str]:
    struck = Counter(strike.fault for strike in outcome.strikes)
    rows = []
    for fault, times in sorted(struck.items(), key=lambda row: (-row[1], row[0])):
        seen = Counter(outcome.answers.get(fault, {})).most_common()
        texts = [f"{word} {count}" for word, count in seen[:answers_max]]
        rows.append((fault, str(times), ", ".join(texts + ["…"] * (len(seen) > answers_max))))
    return output.table(("FAULT", "STRUCK", "SEEN AT PEERS IN THAT ROUND AND THE NEXT"), rows)


def _figures(outcome: Outcome) -> Iterator[tuple[str, str]]:
    if not outcome.rounds:
        return
    last, waits = outcome.rounds[-1], outcome.waits
    rest = f"{last.under_way} not processed in the end" if last.under_way else "all processed"
    yield "messages", f"{last.promised} promised, {rest}"
    if waits:
        half, most = waits[len(waits) // 2], waits[len(waits) * 95 // 100]
        yield "waits", f"half within {half} rounds, 95 % within {most}, the longest {waits[-1]}"
    if (count := Counter(outcome.totals))["tasks"]:
        lost = f"{count['agents_rounds_double']} of the {count['agents_rounds']} rounds of agents"
        yield "tasks", f"{count['tasks']}; two were at {count['tasks_double']}, which cost {lost}"
    ticks = sum(one.ticks for one in outcome.rounds)
    if ticks:
        calls = sum(one.calls for one in outcome.rounds) / ticks
        read = _size(sum(one.read_bytes for one in outcome.rounds) / ticks)
        written = _size(sum(one.written_bytes for one in outcome.rounds) / ticks)
        yield "work", f"{ticks} ticks; in each {calls:.3g} calls, {read} read, {written} written"
    files = f"{output.counted(last.files, 'file')}, {_size(last.share_bytes)}"
    yield "drive", f"{files} in the end; in homes {_size(last.home_bytes)}"
    yield "digest", outcome.digest[:16]


def _size(count: float) -> str:
    for unit in ("bytes", "kB", "MB"):
        if count < 1000:
            return f"{count:.3g} {unit}"
        count /= 1000
    return f"{count:.3g} GB"


def _span(ms: int) -> str:
    for unit, size in (("days", DAY_MS), ("hours", HOUR_MS), ("minutes", 60_000)):
        if ms >= 2 * size:
            return f"{ms / size:.3g} {unit}"
    return f"{ms / 1000:.3g} s"


# ------------------------------------------------------------------------- networks of any size


@command.command(
    epilog=output.examples("peer simulate levels", "peer simulate levels --peers 1e6 --bridges 5")
)
@click.option("--peers", type=float, default=1e10, metavar="N", help="Up to how many  [1e10]")
@click.option("--bridges", type=int, default=3, metavar="N", help="Bridges of each link  [3]")
@click.option("--seed", type=int, hidden=True)  # whatever simulates takes one; nothing is drawn
@common
def levels(where: Where, peers: float, bridges: int, seed: int | None) -> None:
    """Show how fast a claim spreads in a network of any size.

    Clusters of up to 1,000 are linked by bridges into regions, and these into larger ones. Times
    are ticks from when a claim is published until half of all peers know it, and 99.99 %. Each
    tick of a peer, and of a bridge, reads so much beside what its own cluster publishes.

    Nothing is played: the figures follow from the hops on the way of a claim. Every peer misses a
    fifth of its ticks.
    """
    from peer.simulation.levels import bridges_max, peers_max, spread

    _in_range("--peers", peers, 2, peers_max)
    _in_range("--bridges", bridges, 1, bridges_max)
    sizes = [10**power for power in range(3, 12) if 10**power < peers]
    found = [spread(size, bridges).as_json() for size in [*sizes, int(peers)]]
    output.answer(where, {"bridges": bridges, "networks": found}, lambda: _spreads(found))


def _spreads(found: list[dict[str, Any]]) -> list[str]:
    header = (
        "PEERS", "LEVELS", "HALF KNOW", "99.99 %", "A PEER READS", "A BRIDGE",
        "OUT OF REACH WITHOUT 0, 10, 20 % OF BRIDGES",
    )  # fmt: skip
    rows = [
        (
            f"{one['peers']:,}",
            f"{one['levels']}",
            f"{one['half_ticks']:.1f}",
            f"{one['nearly_all_ticks']:.1f}",
            _size(one["peer_bytes"]),
            _size(one["bridge_bytes"]) if one["bridge_bytes"] else "",
            ", ".join(f"{100 * share:.2g} %" for share in one["out_of_reach"].values()),
        )
        for one in found
    ]
    return output.table(header, rows)
