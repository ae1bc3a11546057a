"""Group the members' token usage and cost, for `peer status spend` and the dashboard."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from peer.agents.spending import MemberUsage, collect_usage, sum_usage
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import REPORTED_DAYS, Usage
from peer.home.text import Row, format_cost, format_timestamp
from peer.home.validation import format_label, select_dimension
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS

Grouping = Literal["peer", "project", "goal", "model", "label", "pillar", "department"]
_NO_NAME = "(none)"
_PRIVATE = "(private)"
_NOT_ITEMIZED = "(not itemized)"


def summarize_spending(peer: LocalPeer, members: Sequence[MemberUsage], by: str) -> Row:
    """Group the members' usage, with the most expensive group first.

    Args:
        peer: The local peer.
        members: The result of `collect_usage`.
        by: The grouping. An agent run counts towards each of its labels.

    Returns:
        The JSON of `peer status spend`; see `Peer.spending`.
    """
    counted = [member for member in members if member.state != "removed"]
    goals = {goal.id for goal in get_authorization(peer).policy.goals}
    groups: dict[str, list[Usage]] = {}
    for member in counted:
        for usage in member.entries:
            for name in dict.fromkeys(_list_groups(member.address, usage, by, goals)):
                groups.setdefault(name, []).append(usage)
    rows = [{by: name} | sum_usage(entries) for name, entries in groups.items()]
    now_ms = peer.clock.wall_ms()
    return {
        "groups": sorted(rows, key=lambda row: (-row["cost"], -row["tokens"], row[by])),
        **sum_usage([usage for member in counted for usage in member.entries]),
        "members": [_describe_member(member, now_ms) for member in members],
    }


def describe_goal_costs(peer: LocalPeer) -> dict[str, str]:
    """Return a phrase for the cost that the reports have of each goal, by its ID."""
    members = collect_usage(peer, peer.clock.wall_ms() - REPORTED_DAYS * DAY_MS)
    rows = summarize_spending(peer, members, "goal")["groups"]
    return {row["goal"]: f"cost {format_cost(row)} in {REPORTED_DAYS} days" for row in rows}


def _describe_member(member: MemberUsage, now_ms: int) -> Row:
    reported_ms = member.reported_ms
    return {
        "peer": member.address,
        "state": member.state,
        "reported_at": None if reported_ms is None else format_timestamp(reported_ms),
        "age_s": None if reported_ms is None else max(now_ms - reported_ms, 0) // 1000,
        **sum_usage(member.entries),
    }


def _list_groups(address: str, usage: Usage, by: str, goals: set[str]) -> list[str]:
    """Return the names of the groups that a peer's usage counts towards."""
    if by == "peer":
        return [address]
    if by == "model":
        return [usage.model or _NOT_ITEMIZED]
    if by == "project":
        names = [usage.project] if usage.project else []
    elif by == "goal":  # A user's task serves the goal that it has as a label.
        names = [usage.goal] if usage.goal else [name for name in usage.labels if name in goals][:1]
    elif by == "label":
        names = [format_label(label) for label in usage.labels]
    else:
        names = [label.partition("/")[2] for label in select_dimension(usage.labels, by)]
    if names:
        return names
    if usage.is_private:
        return [_PRIVATE]
    return [_NO_NAME if usage.model else _NOT_ITEMIZED]
