"""Show the results of a scenario's expectations in 80 columns."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence

from peer.home.text import collapse_whitespace, format_count
from peer.interfaces.formatting import output
from peer.simulation.results import ExpectationRate, SimulationSeries

_LABEL_CHARS = 13
_TEXT_CHARS = 80 - _LABEL_CHARS
_MAX_DETAILS = 4
_MAX_LINES = 4  # Of one text.


def format_expectations(series: SimulationSeries) -> Iterator[str]:
    """Yield each expectation's outcome or rate, and the details of its first run without a pass."""
    rates, count = series.rates, len(series.runs)
    if not rates:
        yield from ["", f"The {count} runs have no expectations to rate."] if count > 1 else ()
        return
    yield ""
    for index, rate in enumerate(rates):
        results = [(run.seed, run.expectations[index]) for run in series.runs]
        unmet = [(seed, result) for seed, result in results if result.outcome != "passed"]
        label = results[0][1].outcome if count == 1 else f"{count - len(unmet)} of {count}"
        style = output.style_error if unmet else output.style_success
        first, *rest = _wrap(rate.text)
        yield style(label.ljust(_LABEL_CHARS)) + first
        rest += _format_details(sorted({result.warning for _, result in results} - {""}))
        for seed, result in unmet[:1]:
            rest += _wrap(_describe_seeds(rate, seed), "  ") if count > 1 else ()
            rest += _format_details(result.details)
        yield from (" " * _LABEL_CHARS + line for line in rest)
    passed = f"{sum(rate.rate == 1 for rate in rates)} of {format_count(len(rates), 'expectation')}"
    seeds = f" with every seed from {series.runs[0].seed} to {series.runs[-1].seed}"
    yield output.bold(f"{passed} passed{seeds if count > 1 else ''}")


def _describe_seeds(rate: ExpectationRate, shown_seed: int) -> str:
    phrases = [
        f"{outcome} with seed {', '.join(map(str, seeds))}"
        for outcome, seeds in (("failed", rate.failed_seeds), ("not checked", rate.unchecked_seeds))
        if seeds
    ]
    return f"{'; '.join(phrases)}. With seed {shown_seed}:"


def _format_details(details: Sequence[str]) -> Iterator[str]:
    for text in details[:_MAX_DETAILS]:
        yield from _wrap(text, "  ")
    if details[_MAX_DETAILS:]:
        yield f"  and {len(details) - _MAX_DETAILS} more"


def _wrap(text: str, indent: str = "") -> list[str]:
    return textwrap.wrap(
        output.sanitize_line(collapse_whitespace(text)),
        _TEXT_CHARS,
        initial_indent=indent,
        subsequent_indent=indent * 2,
        max_lines=_MAX_LINES,
        placeholder=" …",
        break_on_hyphens=False,
    )
