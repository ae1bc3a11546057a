"""Summary statistics for comparing two simulation runs."""

from __future__ import annotations

from collections.abc import Sequence

from peer.simulation.results import RunResult


def summarize_result(result: RunResult) -> dict[str, str]:
    """Return the main statistics of a run as formatted values, keyed by label."""
    rounds = result.rounds
    last = result.rounds[-1]
    ticks = sum(stats.ticks for stats in rounds) or 1
    return {
        "violations": f"{len(result.violations)}",
        "messages sent": f"{last.promised}",
        "messages processed": f"{last.promised - last.in_flight}",
        "latency in rounds, median": f"{nearest_rank_percentile(result.latencies, 50)}",
        "latency, 95th percentile": f"{nearest_rank_percentile(result.latencies, 95)}",
        "latency, maximum": f"{nearest_rank_percentile(result.latencies, 100)}",
        "quiet rounds until all arrived": f"{count_rounds_until_delivered(result)}",
        "calls per tick": f"{sum(stats.calls for stats in rounds) / ticks:.1f}",
        "bytes read per tick": f"{sum(stats.read_bytes for stats in rounds) / ticks:,.0f}",
        "bytes written per tick": f"{sum(stats.written_bytes for stats in rounds) / ticks:,.0f}",
        "files on the drive": f"{last.files:,}",
        "bytes on the drive": f"{last.share_bytes:,}",
        "bytes in homes": f"{last.home_bytes:,}",
        "faults injected": f"{len(result.injected_faults)}",
        "quarantined": f"{sum(stats.quarantined for stats in rounds)}",
        "ticks while paused": f"{sum(stats.paused for stats in rounds)}",
    }


def nearest_rank_percentile(ascending: Sequence[int], percent: int) -> int | None:
    """Return the nearest-rank percentile of sorted values, or None if there are none."""
    if not ascending:
        return None
    return ascending[max(-(-percent * len(ascending) // 100), 1) - 1]


def count_rounds_until_delivered(result: RunResult) -> int | None:
    """Return the quiet round, counted from 1, after which no message was pending, or None."""
    quiet = [stats.in_flight for stats in result.rounds if stats.quiet]
    if not quiet or quiet[-1]:
        return None
    return max((number for number, pending in enumerate(quiet, 1) if pending), default=0) + 1
