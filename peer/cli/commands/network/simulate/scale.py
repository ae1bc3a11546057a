"""`peer network simulate hierarchy` and `levels`: measure and predict the speed of gossip."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import asdict
from math import ceil
from typing import Any

import click

from peer.cli.arguments import parse_path
from peer.cli.commands.network.simulate import group
from peer.cli.invocation import Invocation
from peer.cli.progress import Progress
from peer.core.text import format_count
from peer.formatting import output
from peer.simulation import plots, scale_model
from peer.simulation.hierarchy import measure_coverage
from peer.simulation.plan import (
    MAX_PEERS,
)
from peer.simulation.spread import HALF, MAX_DAYS, NEARLY_ALL, Coverage, Experiment
from peer.simulation.world import SEED_RANGE
from soma_protocol.errors import UsageError
from soma_protocol.limits import link_daily_max, members_max
from soma_protocol.records import replace

MAX_INSIGHTS = 10_000
MAX_DELIVERIES = 500_000
MAX_ROUNDS_PER_DAY = 24
MAX_MISSED_PERCENT = 50
MAX_REVIEW_ROUNDS = 10
MAX_TABLE_ROWS = 16
_TEXT_WIDTH = 79
_DEFAULT = Experiment()

_Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


def check_range(name: str, value: float | None, minimum: int, maximum: int) -> None:
    """Raise `UsageError` if an option was given and is out of range."""
    if value is not None and not minimum <= value <= maximum:
        raise UsageError(f"{name} must be a number from {minimum} to {maximum}, not {value}")


def _make_number_option(
    name: str, default: int, minimum: int, maximum: int, text: str
) -> _Decorator:
    def validate(_context: click.Context, _option: click.Parameter, value: int) -> int:
        check_range(name, value, minimum, maximum)
        return value

    return click.option(
        name, default=default, show_default=True, callback=validate, metavar="N", help=text
    )


def _make_experiment_options(default: Experiment) -> _Decorator:
    """Return a decorator that adds an option for each numeric field of `Experiment`."""
    fields = (
        ("cluster_peers", 2, members_max, "Peers per cluster, with its bridges"),
        ("bridges", 1, scale_model.MAX_BRIDGES, "Forwarding peers per link"),
        ("insights", 1, MAX_INSIGHTS, "Insights that each cluster publishes"),
        ("daily_budget", 1, link_daily_max, "Items that a link carries per day"),
        ("rounds_per_day", 1, MAX_ROUNDS_PER_DAY, "Ticks of each peer per day"),
        ("missed_percent", 0, MAX_MISSED_PERCENT, "Share of ticks that are missed"),
    )

    def add_options(function: Callable[..., Any]) -> Callable[..., Any]:
        for field, minimum, maximum, text in reversed(fields):
            name = f"--{field.replace('_', '-')}"
            option = _make_number_option(name, getattr(default, field), minimum, maximum, text)
            function = option(function)
        return function

    return add_options


def _build_experiment(shape: str | None, fields: dict[str, int]) -> Experiment:
    """Build an experiment from the options, or raise `UsageError` if they do not fit together."""
    if shape is not None and not re.fullmatch(r"[1-9][0-9]{0,2}(x[1-9][0-9]{0,2}){0,3}", shape):
        raise UsageError("--shape is invalid; give up to four numbers from 1 to 999, such as 3x9")
    experiment = Experiment(tuple(map(int, shape.split("x"))) if shape else (), **fields)
    if experiment.cluster_peers <= experiment.bridges:
        raise UsageError("a cluster would have only bridges; increase --cluster-peers")
    if (max(experiment.shape, default=0) + 1) * experiment.bridges > members_max:
        raise UsageError(
            f"a region would have more than {members_max:,} members; reduce --shape or --bridges"
        )
    return experiment


@group.command(
    "hierarchy",
    short_help="Measure how fast insights spread between real peers.",
    examples=[
        "peer network simulate hierarchy --plot spread.png",
        "peer network simulate hierarchy --shape 3x3 --bridges 2",
        "peer network simulate hierarchy --daily-budget 1 --rounds-per-day 1",
    ],
)
@click.option(
    "--shape",
    default="x".join(map(str, _DEFAULT.shape)),
    show_default=True,
    metavar="NxN",
    help="Regions, and clusters per region",
)
@_make_experiment_options(_DEFAULT)
@_make_number_option("--seed", 1, 0, SEED_RANGE - 1, "Random seed")
@click.option("--plot", metavar="FILE", type=parse_path, help="Save a plot: .png, .svg or .pdf")
def measure_hierarchy(
    invocation: Invocation, /, shape: str, seed: int, plot: str | None, **fields: int
) -> None:
    """Measure how fast insights spread through a hierarchy of clusters.

    The peers run the production code on simulated drives, without faults. By default, 162 peers
    form 27 clusters in 3 regions below one top folder. Every cluster publishes, and the result is
    the share of the other peers that have an insight after each round. The prediction of `peer
    network simulate levels` is shown next to it.
    """
    experiment = _build_experiment(shape, fields)
    if experiment.peers > MAX_PEERS or experiment.deliveries > MAX_DELIVERIES:
        raise UsageError(
            f"cannot simulate more than {MAX_PEERS:,} peers or {MAX_DELIVERIES:,}"
            " deliveries; reduce --shape, --cluster-peers or --insights, or use"
            " `peer network simulate levels`"
        )
    if plot is not None:
        plots.validate_plot_path(plot)
    with Progress() as progress:

        def show_round(number: int, fraction: float) -> None:
            progress.update(f"round {number + 1}: {100 * fraction:.0f} % coverage")

        measured = measure_coverage(experiment, seed, show_round)
    predicted = scale_model.predict_coverage(experiment)
    rounds = range(measured.last_round + 1)
    value = {
        "peers": experiment.peers,
        "clusters": experiment.clusters,
        "levels": experiment.levels,
        "seed": seed,
        **asdict(experiment),
        **{
            name: {**curve.summarize(), "coverage": [*map(curve.get_fraction, rounds)]}
            for name, curve in (("measured", measured), ("predicted", predicted))
        },
        "assumptions": scale_model.list_assumptions(experiment),
    }
    title = (
        f"{experiment.peers} peers in {format_count(experiment.clusters, 'cluster')},"
        f" {experiment.levels} levels, {format_count(experiment.bridges, 'bridge')} per link,"
        f" seed {seed}"
    )
    output.print_result(
        invocation, value, lambda: [title, "", *_format_coverage(measured, predicted)]
    )
    if plot is not None:
        plots.plot_coverage({title: ([measured], predicted)}, plot)
        output.print_note(f"wrote {plot}")


def _format_coverage(measured: Coverage, predicted: Coverage) -> Iterator[str]:
    """Yield a table of coverage by round, and the times to 50 % and 99 %."""
    stride = max(ceil(measured.last_round / MAX_TABLE_ROWS), 1)
    rows = [
        (
            str(number),
            *(_format_percent(curve.get_fraction(number)) for curve in (measured, predicted)),
        )
        for number in range(stride, measured.last_round + stride, stride)
    ]
    yield from output.format_table(("ROUND", "MEASURED", "PREDICTED"), rows)
    yield ""
    for fraction in (HALF, NEARLY_ALL):
        measured_text, predicted_text = (
            _format_rounds(curve.find_rounds_until(fraction), f"over {MAX_DAYS} days")
            for curve in (measured, predicted)
        )
        yield (
            f"rounds to {_format_percent(fraction)} coverage: {measured_text} measured,"
            f" {predicted_text} predicted"
        )


@group.command(
    "levels",
    short_help="Estimate how fast insights spread in larger networks.",
    examples=[
        "peer network simulate levels",
        "peer network simulate levels --peers 5000 --cluster-peers 50 --insights 50",
        "peer network simulate levels --shape 3x9 --cluster-peers 6 --bridges 2",
    ],
)
@click.option(
    "--peers", type=float, default=1e6, metavar="N", help="Largest network size  [default: 1e6]"
)
@click.option("--shape", metavar="NxN", help="Estimate only this tree, such as 3x9")
@_make_experiment_options(replace(_DEFAULT, cluster_peers=members_max, insights=members_max))
@_make_number_option(
    "--review-rounds",
    scale_model.CALIBRATED.review_rounds,
    0,
    MAX_REVIEW_ROUNDS,
    "Review delay; 0 or 1 for an endorsed insight",
)
# Accepted for consistency with `run`; the model is deterministic.
@click.option("--seed", type=int, hidden=True, expose_value=False)
def estimate_scaling(
    invocation: Invocation, /, peers: float, shape: str | None, review_rounds: int, **fields: int
) -> None:
    """Estimate how fast insights spread by gossip in networks of increasing size.

    Nothing is simulated. The figures come from a model of review delays, link budgets and bridges,
    whose assumptions are printed with them. `peer network simulate hierarchy` compares that model
    with real peers.
    """
    check_range("--peers", peers, 2, scale_model.MAX_PEERS)
    template = _build_experiment(shape, fields)
    parameters = replace(scale_model.CALIBRATED, review_rounds=review_rounds)
    experiments = {template.peers: template}
    if shape is None:
        sizes = [*(10**power for power in range(3, 12) if 10**power < peers), int(peers)]
        experiments = {size: scale_model.resize_network(template, size) for size in sizes}
    networks = [
        {"peers": size, **scale_model.estimate_network(experiment, parameters)}
        for size, experiment in experiments.items()
    ]
    assumptions = scale_model.list_assumptions(template, parameters)
    value = {**fields, **asdict(parameters), "assumptions": assumptions, "networks": networks}
    output.print_result(invocation, value, lambda: _format_estimates(networks, assumptions))


def _format_estimates(networks: list[dict[str, Any]], assumptions: dict[str, str]) -> Iterator[str]:
    """Yield one row per network size, a legend and the assumptions."""
    legend = {
        "IDLE": "Rounds until 50 % and 99 % of the peers have a single insight.",
        "LOADED": f"The same under the load below; - is more than {MAX_DAYS} days.",
        "ARRIVED": f"The share of that load that a peer has after {MAX_DAYS} days.",
        "READ": "Data that a peer reads in a tick without new items.",
        "CUT OFF": "Peers out of reach if 10 % of the bridges fail at random.",
    }
    rows = [
        (
            f"{network['peers']:,}",
            str(network["levels"]),
            _format_times(network),
            _format_times(network["loaded"]),
            _format_percent(network["loaded"]["final_coverage"]),
            f"{network['peer_bytes'] / 1e6:.2g} MB",
            _format_percent(network["out_of_reach"]["10%"]),
        )
        for network in networks
    ]
    yield from output.format_table(("PEERS", "LEVELS", *legend), rows)
    yield ""
    yield from _format_definitions(legend)
    yield ""
    yield from _format_question_limits(networks)
    yield output.bold("These are estimates, not measurements. Assumptions:")
    yield from _format_definitions(assumptions)


def _format_question_limits(networks: list[dict[str, Any]]) -> Iterator[str]:
    """Yield a table of the networks that have links, if there are any."""
    legend = {
        "HOPS": "Links between a question and the most distant answer.",
        "QUESTIONS": "Questions a day, from all peers together, that full links carry.",
        "SKETCHED": "The share of the load that the top folder's sketches describe.",
        "SKETCHES": "The uncompressed size of the sketches in the widest folder.",
    }
    rows = [
        (
            f"{network['peers']:,}",
            str(questions["hops"]),
            f"{questions['daily_questions']:.3g}",
            _format_percent(questions["sketched"]),
            f"{questions['sketch_bytes'] / 1e6:.1f} MB",
        )
        for network in networks
        if (questions := network["questions"])
    ]
    if rows:
        yield from output.format_table(("PEERS", *legend), rows)
        yield ""
        yield from _format_definitions(legend)
        yield ""


def _format_definitions(texts: dict[str, str]) -> Iterator[str]:
    indent = max(map(len, texts)) + 2
    for term, text in texts.items():
        yield from textwrap.wrap(
            text, _TEXT_WIDTH, initial_indent=term.ljust(indent), subsequent_indent=" " * indent
        )


def _format_times(summary: dict[str, Any]) -> str:
    times = (summary["half_ticks"], summary["nearly_all_ticks"])
    return ", ".join(_format_rounds(rounds, "-") for rounds in times)


def _format_rounds(rounds: float | None, unreached_text: str) -> str:
    return unreached_text if rounds is None else f"{rounds:.1f}"


def _format_percent(fraction: float) -> str:
    percent = round(100 * fraction, 1)
    return "<0.1 %" if fraction and not percent else f"{percent:g} %"
