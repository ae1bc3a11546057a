"""Total the token usage and cost of all members' agents, for `peer status spend` and the dashboard.

Each member's figures cover the agents that ran on it. They come from the first of these sources
that exists, so nothing is counted twice:

1. The local database, for the local peer.
2. The database of another peer in the same home, reduced to the report that it would publish.
3. The report in the member's latest heartbeat.
4. The usage that the local user's work had there, for a worker that publishes no report.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import Literal, NamedTuple

from peer.bus.delivery import spending
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.storage.usage import Usage, UsageStore
from peer.home.text import Row, format_timestamp
from peer.home.validation import format_label, select_dimension
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker
from soma_protocol.errors import SomaError

Grouping = Literal["peer", "project", "model", "label", "pillar", "department"]
_NO_NAME = "(none)"
_PRIVATE = "(private)"
_NOT_ITEMIZED = "(not itemized)"


class MemberUsage(NamedTuple):
    """The usage of one peer's agents.

    Attributes:
        address: The peer's full address.
        state: `current`; `stale` if its heartbeats are overdue; `left`; `silent` if none was ever
            seen; `external` for a worker in another
            cluster; or `removed` if its key was revoked.
        reported_ms: The local time up to which the figures are complete, if there is one.
    """

    address: str
    state: str
    reported_ms: int | None
    entries: Sequence[Usage]


def collect_usage(peer: LocalPeer, since_ms: int) -> list[MemberUsage]:
    """Return the usage since a time of each member, and of other workers for the user."""
    now_ms = peer.clock.wall_ms()
    own_usage = [
        usage._replace(is_private=False) for usage in spending.list_local_usage(peer, since_ms)
    ]
    members = {peer.address: MemberUsage(peer.address, "current", now_ms, own_usage)}
    members |= {member.address: member for member in _read_local_peers(peer, since_ms)}
    delegated: dict[str, list[Usage]] = {}
    for usage in peer.home[UsageStore].list_usage(since_ms, now_ms):
        if usage.worker and usage.at_ms >= since_ms:
            model = f"unknown, run by {peer.short_name(usage.worker)}"
            usages = delegated.setdefault(usage.worker, [])
            usages.append(usage._replace(model=model, is_private=False))
    names = {*get_authorization(peer).active_members, *spending.list_reporters(peer)}
    for address in {*map(peer.full_address, names), *delegated} - set(members):
        if is_pool_worker(address):  # Its coordinator reports its usage.
            continue
        members[address] = _read_neighbour(peer, address, since_ms, delegated.get(address, ()))
    return [
        member
        for _, member in sorted(members.items())
        if member.state != "removed" or member.entries
    ]


def _read_local_peers(peer: LocalPeer, since_ms: int) -> Iterator[MemberUsage]:
    """Yield the usage of the other members in the same home, whose heartbeats may be older."""
    if peer.folder is None:
        return
    authorization = get_authorization(peer)
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        is_member = identity.network == peer.identity.network and authorization.admits(
            identity.address
        )
        if not is_member or identity.address == peer.address:
            continue
        with suppress(SomaError):  # Its heartbeat is used instead.
            other = open_peer(folder, identity, clock=peer.clock)
            with closing(other.home):
                # A copy that was replaced no longer has the member's figures.
                if get_authorization(other).member is None:
                    continue
                report = spending.build_own_report(other)
            recent = list(spending.expand_report(report, since_ms)) if report else []
            yield MemberUsage(identity.address, "current", peer.clock.wall_ms(), recent)


def _read_neighbour(
    peer: LocalPeer, address: str, since_ms: int, delegated: Sequence[Usage]
) -> MemberUsage:
    """Return another peer's report, or else `delegated`, the usage of the user's work there."""
    name = peer.short_name(address)
    if "@" in name:
        return MemberUsage(address, "external", None, delegated)
    has_report = name in spending.list_reporters(peer)
    entries = spending.list_remote_usage(peer, name, since_ms) if has_report else delegated
    neighbour = peer.home.neighbours.all().get(name)
    if not get_authorization(peer).admits(address):
        return MemberUsage(address, "removed", None, entries)
    if neighbour is None:
        return MemberUsage(address, "silent", None, entries)
    reported_ms = min(neighbour.seen_wall_ms, neighbour.at)
    is_overdue = peer.clock.wall_ms() - reported_ms > 2 * neighbour.next_tick_ms + 60_000
    state = "left" if neighbour.lifecycle == "left" else "stale" if is_overdue else "current"
    return MemberUsage(address, state, reported_ms, entries)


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
    groups: dict[str, list[Usage]] = {}
    for member in counted:
        for usage in member.entries:
            for name in dict.fromkeys(_list_groups(member.address, usage, by)):
                groups.setdefault(name, []).append(usage)
    rows = [{by: name} | _sum_usage(entries) for name, entries in groups.items()]
    now_ms = peer.clock.wall_ms()
    return {
        "groups": sorted(rows, key=lambda row: (-row["cost"], -row["tokens"], row[by])),
        **_sum_usage([usage for member in counted for usage in member.entries]),
        "members": [_describe_member(member, now_ms) for member in members],
    }


def _sum_usage(entries: Sequence[Usage]) -> Row:
    return {
        "tokens": sum(usage.tokens for usage in entries),
        "cost": sum(usage.micro_usd for usage in entries) / 1_000_000,
        "runs": sum(usage.runs for usage in entries),
        "unpriced_runs": sum(usage.unpriced_runs for usage in entries),
    }


def _describe_member(member: MemberUsage, now_ms: int) -> Row:
    reported_ms = member.reported_ms
    return {
        "peer": member.address,
        "state": member.state,
        "reported_at": None if reported_ms is None else format_timestamp(reported_ms),
        "age_s": None if reported_ms is None else max(now_ms - reported_ms, 0) // 1000,
        **_sum_usage(member.entries),
    }


def _list_groups(address: str, usage: Usage, by: str) -> list[str]:
    """Return the names of the groups that a peer's usage counts towards."""
    if by == "peer":
        return [address]
    if by == "model":
        return [usage.model or _NOT_ITEMIZED]
    if by == "project":
        names = [usage.project] if usage.project else []
    elif by == "label":
        names = [format_label(label) for label in usage.labels]
    else:
        names = [label.partition("/")[2] for label in select_dimension(usage.labels, by)]
    if names:
        return names
    if usage.is_private:
        return [_PRIVATE]
    return [_NO_NAME if usage.model else _NOT_ITEMIZED]
