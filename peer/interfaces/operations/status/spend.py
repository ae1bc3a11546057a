"""`peer status spend`: show the token usage and cost of all members' agents."""

from __future__ import annotations

from typing import Annotated

from peer.agents.spending import collect_usage
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import REPORTED_DAYS
from peer.home.text import Row
from peer.home.validation import parse_duration_ms
from peer.interfaces.formatting.spending import format_spending
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from peer.interfaces.views.spending import Grouping, summarize_spending
from peer.service.tick.receiving import fetch_presence
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError


@operation(
    "status spend",
    callers=("agent",),
    is_query=True,
    examples=[
        "peer status spend",
        "peer status spend --by peer",
        "peer status spend --by project --since 30d",
    ],
)
def spending(
    peer: LocalPeer, *, by: Grouping = "model", since: Annotated[str, Param(metavar="TIME")] = "7d"
) -> Result[Row]:
    """Show the team's token usage and cost.

    Note: The cost is the price of the tokens, even if a subscription covers it. It is unknown if
    the engine reports none, and the model has no price. An agent's turns and tasks count for it,
    and any other task for the peer that ran it. Usage is dated by the hour, and after two days by
    the day.

    Args:
        by: Group the usage by this.
        since: Period to cover.

    Returns:
        The total `tokens`, `cost` in US dollars, `runs`, and `unpriced_runs`, which reported no
        cost. `groups` lists the same figures for each group, whose name is untrusted text.
        `members` lists them for each peer, with the `state` and `age_s` of its report.
    """
    period_ms = parse_duration_ms(since, "--since")
    try:
        is_alone = not get_authorization(peer).active_members - {peer.name}
        is_current = fetch_presence(peer) or is_alone
    except HomeError:  # An agent's sandbox can read the home, but not write to it.
        is_current = False
    summary = summarize_spending(peer, collect_usage(peer, peer.clock.wall_ms() - period_ms), by)
    warnings = [None if is_current else "could not read the latest heartbeats; see `peer status`"]
    if period_ms > REPORTED_DAYS * DAY_MS and len(summary["members"]) > 1:
        warnings.append(f"other members report only their last {REPORTED_DAYS} days")
    return Result(summary, format_spending(summary, by, since), warnings)
