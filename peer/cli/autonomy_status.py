"""Format the state of autonomy, for `peer autonomy` and `peer connect`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.core.text import format_usd
from peer.formatting import output
from peer.views.autonomy import AutonomyStatus


def format_autonomy_status(status: AutonomyStatus) -> Iterator[str]:
    """Yield the switch, the budget, the scope of the work and the unmet requirements."""
    if not status.enabled:
        yield f"Autonomy is off for {status.peer}; turn it on with `peer autonomy on`"
        return
    yield f"Autonomy is on for {output.bold(status.peer)}"
    reserved = f", {format_usd(status.reserved)} reserved" if status.reserved else ""
    yield (
        f"  budget  {format_usd(status.budget)} a day; {format_usd(status.spent)} spent in the "
        f"last 24 hours{reserved}"
    )
    yield f"  goals   {', '.join(status.goals) or 'none'}"
    no_repository = "none; add one with `peer autonomy on --repo DIR`"
    yield f"  repo    {output.sanitize_line(status.repository or no_repository)}"
    yield f"  runs on {', '.join(status.runs_on) or 'this machine'}"
    yield f"  votes   {', '.join(status.votable) or 'none; the charter has no votable key'}"
    for requirement in status.missing:
        yield f"  ! {output.sanitize_line(requirement.text)}"
        yield f"    → {requirement.remedy}"
