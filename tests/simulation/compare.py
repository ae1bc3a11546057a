"""The figures of two runs side by side; nothing here judges which run is better."""

from __future__ import annotations

from collections.abc import Sequence

from peer.simulation.results import RunResult


def summarize_result(result: RunResult) -> dict[str, str]:
    """What a run came to, from its rounds."""
    rounds = result.rounds
    last = result.rounds[-1]
    ticks = sum(one.ticks for one in rounds) or 1
    return {
        "promises broken": f"{len(result.violations)}",
        "messages promised": f"{last.promised}",
        "of these processed": f"{last.promised - last.under_way}",
        "rounds of waiting, median": f"{nearest_rank_percentile(result.waits, 50)}",
        "95 of 100 within": f"{nearest_rank_percentile(result.waits, 95)}",
        "worst": f"{nearest_rank_percentile(result.waits, 100)}",
        "quiet rounds until all arrived": f"{count_rounds_until_delivered(result)}",
        "calls a tick": f"{sum(one.calls for one in rounds) / ticks:.1f}",
        "bytes read a tick": f"{sum(one.read_bytes for one in rounds) / ticks:,.0f}",
        "bytes written a tick": f"{sum(one.written_bytes for one in rounds) / ticks:,.0f}",
        "files on the drive": f"{last.files:,}",
        "bytes on the drive": f"{last.share_bytes:,}",
        "bytes in homes": f"{last.home_bytes:,}",
        "strikes": f"{len(result.strikes)}",
        "quarantined": f"{sum(one.quarantined for one in rounds)}",
        "ticks while paused": f"{sum(one.paused for one in rounds)}",
    }


def nearest_rank_percentile(ascending: Sequence[int], percent: int) -> int | None:
    """The nearest-rank percentile: a value that was measured, never one in between."""
    if not ascending:
        return None
    return ascending[max(-(-percent * len(ascending) // 100), 1) - 1]


def count_rounds_until_delivered(result: RunResult) -> int | None:
    """The quiet round (1 is the first) at whose end all messages had arrived, for good."""
    quiet = [one.under_way for one in result.rounds if one.quiet]
    if not quiet or quiet[-1]:
        return None
    return max((number for number, left in enumerate(quiet, 1) if left), default=0) + 1
