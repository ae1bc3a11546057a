"""Collect the usage of all members, from which every view takes its totals.

Each member's figures cover the engines that ran on it. They come from the first of these sources
that exists, so nothing is counted twice:

1. Its database, if that is in the local home. Only its own user gets the private names.
2. The report in its latest heartbeat.
3. The usage that the user's work had there, for a worker that publishes no report.

An agent's tasks then move from its host's figures to its own.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from peer.bus.delivery import spending
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.storage.usage import Usage, UsageStore, get_period_start
from peer.home.text import Row
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_pool_worker
from peer.trust.policy import build_classifier
from soma_protocol import DAY_MS
from soma_protocol.errors import SomaError


class MemberUsage(NamedTuple):
    """The usage that is booked to one peer.

    Attributes:
        address: The peer's full address.
        state: `current`; `stale` if its heartbeats are overdue; `left`; `silent` if none was ever
            seen; `external` for a worker in another cluster; or `removed` if its key was revoked.
        reported_ms: The local time up to which the figures are complete, if there is one.
        has_report: Whether its own figures are known, even if they are for another period.
        is_from_report: Whether they come from its report, which has only the last `REPORTED_DAYS`.
    """

    address: str
    state: str
    reported_ms: int | None
    entries: Sequence[Usage]
    has_report: bool = False
    is_from_report: bool = True


def sum_usage(entries: Sequence[Usage]) -> Row:
    """Return the tokens, the known cost in dollars, and the numbers of all and of unpriced runs."""
    return {
        "tokens": sum(usage.tokens for usage in entries),
        "cost": sum(usage.micro_usd for usage in entries) / 1_000_000,
        "runs": sum(usage.runs for usage in entries),
        "unpriced_runs": sum(usage.unpriced_runs for usage in entries),
    }


def collect_usage(
    peer: LocalPeer, since_ms: int, *, by_local_day: bool = False
) -> list[MemberUsage]:
    """Return the usage since a time of each member, and of other workers for the user.

    Args:
        peer: The local peer.
        since_ms: The start of the period.
        by_local_day: Whether each entry's time must name its day in the local time zone. That is
            exact for a database, and the best estimate for a report.
    """
    members = _read_members(peer, since_ms, by_local_day=by_local_day)

    def find_payer(reporter: str, name: str) -> str:
        agent = members.get(peer.full_address(name or reporter), members[reporter])
        is_own = build_classifier(peer).belongs_to_user_of(agent.address, reporter)
        is_active = "removed" not in (agent.state, members[reporter].state)
        return agent.address if is_own and is_active else reporter

    reporters = {address for address, member in members.items() if member.has_report}
    booked: dict[str, list[Usage]] = {address: [] for address in members}
    for member in members.values():
        names = {usage.agent for usage in member.entries}
        payers = {name: find_payer(member.address, name) for name in names}
        for usage in member.entries:
            if not usage.worker:
                booked[payers[usage.agent]].append(usage)
            elif usage.worker not in reporters and not is_pool_worker(usage.worker):
                model = f"unknown, run by {peer.short_name(usage.worker)}"
                booked.setdefault(usage.worker, []).append(usage._replace(model=model))
    described = [
        (members.get(address) or _describe_neighbour(peer, address))._replace(entries=entries)
        for address, entries in sorted(booked.items())
    ]
    return [member for member in described if member.state != "removed" or member.entries]


def list_own_usage(peer: LocalPeer, since_ms: int) -> list[Usage]:
    """Return the usage since a time on the user's peers, and that of the user's work elsewhere."""
    has_same_user = build_classifier(peer).has_same_user
    members = [
        member
        for address, member in _read_members(peer, since_ms).items()
        if member.state != "removed" and (address == peer.address or has_same_user(address))
    ]
    entries = [usage for member in members for usage in member.entries]
    counted = {member.address for member in members if member.has_report}
    if any(usage.model.partition(" ")[0] == "pool" for usage in entries):  # Its coordinator's.
        counted.update(filter(is_pool_worker, (usage.worker for usage in entries)))
    return [usage for usage in entries if usage.worker not in counted]


def _read_members(
    peer: LocalPeer, since_ms: int, *, by_local_day: bool = False
) -> dict[str, MemberUsage]:
    """Return each member's own figures by its address, with those that it has of other workers."""
    now_ms = peer.clock.wall_ms()
    start_ms = get_period_start(since_ms, now_ms)
    members = {
        member.address: member
        for member in _read_local_peers(peer, start_ms, by_local_day=by_local_day)
    }
    reporters = spending.list_reporters(peer)
    for name in {*get_authorization(peer).active_members, *reporters}:
        if (address := peer.full_address(name)) not in members and not is_pool_worker(address):
            members[address] = _describe_neighbour(peer, address)._replace(
                entries=spending.list_remote_usage(peer, name, start_ms),
                has_report=name in reporters,
            )

    def select(member: MemberUsage) -> list[Usage]:
        if not by_local_day:
            return _select_since(member.entries, since_ms, now_ms)
        dated = (
            _centre(each, now_ms) if member.is_from_report else each for each in member.entries
        )
        return [usage for usage in dated if usage.at_ms >= since_ms]

    return {address: member._replace(entries=select(member)) for address, member in members.items()}


def _centre(usage: Usage, now_ms: int) -> Usage:
    """Date several runs of a reported day by its middle, not by the last of them."""
    middle_ms = get_period_start(usage.at_ms, now_ms) + DAY_MS // 2
    return usage._replace(at_ms=min(usage.at_ms, middle_ms)) if usage.runs > 1 else usage


def _select_since(entries: Sequence[Usage], since_ms: int, now_ms: int) -> list[Usage]:
    """Return the periods that have a run since a time. A report cannot split a period."""
    start_ms = get_period_start(since_ms, now_ms)
    later = [get_period_start(usage.at_ms, now_ms) for usage in entries if usage.at_ms >= since_ms]
    first_ms = start_ms if start_ms in later else since_ms
    return [usage for usage in entries if usage.at_ms >= first_ms]


def _read_local_peers(
    peer: LocalPeer, since_ms: int, *, by_local_day: bool
) -> Iterator[MemberUsage]:
    """Yield the usage of each member in the local home."""
    now_ms = peer.clock.wall_ms()

    def read(other: LocalPeer) -> MemberUsage:
        member = MemberUsage(other.address, "current", now_ms, (), has_report=True)
        # A turn may serve an outsider, so an agent gets no private names, not even its own.
        is_own = other is peer or build_classifier(peer).has_same_user(other.address)
        if is_agent_home(peer.home) or not is_own:
            return member._replace(entries=spending.list_published_usage(other))
        store = other.home[UsageStore]
        totals = (store.list_daily_usage if by_local_day else store.list_usage)(since_ms, now_ms)
        entries = [usage._replace(is_private=False) for usage in totals]
        return member._replace(entries=entries, is_from_report=False)

    yield read(peer)
    if peer.folder is None:
        return
    authorization = get_authorization(peer)
    for folder, identity in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        is_other = identity.network == peer.identity.network and identity.address != peer.address
        if is_other and authorization.admits(identity.address):
            with suppress(SomaError):  # Its heartbeat is used instead.
                other = open_peer(folder, identity, clock=peer.clock)
                with closing(other.home):
                    # A copy that was replaced no longer has the member's figures.
                    if get_authorization(other).member is not None:
                        yield read(other)


def _describe_neighbour(peer: LocalPeer, address: str) -> MemberUsage:
    """Return the state of another peer's report, without its figures."""
    name = peer.short_name(address)
    if "@" in name:
        return MemberUsage(address, "external", None, ())
    if not get_authorization(peer).admits(address):
        return MemberUsage(address, "removed", None, ())
    if (neighbour := peer.home.neighbours.all().get(name)) is None:
        return MemberUsage(address, "silent", None, ())
    reported_ms = min(neighbour.seen_wall_ms, neighbour.at)
    is_overdue = peer.clock.wall_ms() - reported_ms > 2 * neighbour.next_tick_ms + 60_000
    state = "left" if neighbour.lifecycle == "left" else "stale" if is_overdue else "current"
    return MemberUsage(address, state, reported_ms, ())
