"""Format tick reports, for `peer tick` and `peer run`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from peer.interfaces.formatting import output
from soma_protocol.names import get_worker_pool

if TYPE_CHECKING:
    from peer.home.storage.paths import Identity
    from peer.home.tick_report import TickReport


MAX_PROBLEMS = 10


def label_identities(identities: list[tuple[str, Identity]]) -> dict[str, str]:
    """Map each peer's directory to its name, adding the shared folder if names repeat."""
    names = Counter(identity.name for _, identity in identities)
    return {
        folder: identity.name
        if names[identity.name] == 1
        else f"{identity.name} on {output.sanitize_line(identity.share)}"
        for folder, identity in identities
    }


def format_tick_report(report: TickReport, label: str | None = None) -> Iterator[str]:
    """Yield a one-line summary of a tick, then one line per problem.

    Args:
        report: The tick's report.
        label: The name to show instead of the peer's own.
    """
    name = output.bold(label or report.peer)
    if report.state == "busy":
        yield f"{name}  busy: another tick of this peer is running"
    elif report.state == "outage":
        yield f"{name}  unavailable: this link's shared folder is missing; see `peer network show`"
    elif not report.seq:
        yield f"{name}  paused" + (
            "" if report.required_action else "; see `peer status attention`"
        )
    elif get_worker_pool(report.peer) or report.health is list:  # It has read no heartbeats.
        yield f"{name}  tick {report.tick}: {_format_counters(report)}"
    else:
        yield (
            f"{name}  tick {report.tick}: {_format_counters(report)}; "
            f"{_format_neighbour_states(report)}"
        )
    for problem in report.problems[:MAX_PROBLEMS]:
        yield f"  ! {output.sanitize_line(problem)}"
    if len(report.problems) > MAX_PROBLEMS:
        yield f"  ! and {len(report.problems) - MAX_PROBLEMS} more: peer tick --json"


def _format_counters(report: TickReport) -> str:
    """Format the tick's non-zero counters."""
    counts = (
        (report.received, "received"),
        (report.processed, "processed"),
        (report.quarantined, "quarantined"),
        (report.delivered, "delivered"),
        (report.published, "published"),
    )
    return ", ".join(f"{number} {label}" for number, label in counts if number) or "nothing new"


def _format_neighbour_states(report: TickReport) -> str:
    """Format how many other members are in each liveness state."""
    states = Counter(row["state"] for row in report.peers)
    if not states:
        return "no other permanent members, apart from stewards"
    return "others: " + ", ".join(f"{number} {state}" for state, number in states.most_common())
