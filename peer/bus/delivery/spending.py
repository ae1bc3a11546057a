"""Put the local agents' usage into heartbeats, and store the usage that neighbours report.

Every heartbeat holds its author's whole report for the last `REPORTED_DAYS` days. A newcomer or a
peer that was offline therefore needs no history, and the report of an offline member stays
readable. A peer reports only the agents that ran on it, so no run is counted twice (SPEND-1).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.bus.delivery.hooks import may_disclose
from peer.home.local_peer import LocalPeer
from peer.home.secrets import find_secret, mask_secrets
from peer.home.storage import state_keys
from peer.home.storage.usage import Usage, UsageStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import WORK_TITLES_KIND, evaluate_policy
from soma_protocol import DAY_MS, HOUR_MS, canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.page import ALL
from soma_protocol.peer_documents import Heartbeat, Spending, SpendingGroup
from soma_protocol.relay import cluster_of

REPORTED_DAYS = 35
MAX_SPENDING_BYTES = 12 * 1024
_HOURLY_MS = 2 * DAY_MS  # Older usage is added up by day.
_MAX_NAME_CHARS = 100

_PeriodKey = tuple[int, SpendingGroup | None]


def list_local_usage(peer: LocalPeer, since_ms: int) -> list[Usage]:
    """Return the usage of the runs on this peer since a time, by period and oldest first."""
    totals = peer.home[UsageStore].list_usage(since_ms, peer.clock.wall_ms())
    return [usage for usage in totals if usage.at_ms >= since_ms and not usage.worker]


def build_own_report(peer: LocalPeer, free_bytes: int = MAX_SPENDING_BYTES) -> Spending | None:
    """Return the report for the local peer's heartbeat, or None if there is nothing to report.

    If the report is too large, the smallest amounts lose their names. The totals stay complete.

    Args:
        peer: The local peer.
        free_bytes: The room for the report in the heartbeat.
    """
    now_ms = peer.clock.wall_ms()
    runs = list_local_usage(peer, now_ms - REPORTED_DAYS * DAY_MS)
    if not runs:
        return None
    verdict = evaluate_policy(peer, WORK_TITLES_KIND, ALL).verdict
    may_name = verdict == "allowed" and may_disclose(peer, "usage names")
    hourly_since_ms = (now_ms - _HOURLY_MS) // DAY_MS * DAY_MS
    groups: dict[tuple[object, ...], SpendingGroup] = {}
    periods: dict[_PeriodKey, list[Usage]] = {}
    for usage in runs:
        is_local = not usage.submitter or cluster_of(usage.submitter) == peer.identity.cluster
        is_named = may_name and is_local and not usage.is_private
        names = (usage.model, usage.project, usage.labels, is_named)
        if names not in groups:
            groups[names] = _build_group(usage, is_named=is_named)
        length_ms = HOUR_MS if usage.at_ms >= hourly_since_ms else DAY_MS
        periods.setdefault((usage.at_ms - usage.at_ms % length_ms, groups[names]), []).append(usage)
    totals = {key: _add_up(members) for key, members in periods.items()}
    group_count = limits.spending_groups_max
    while True:
        report = _fit_report(totals, group_count)
        if len(canonical.encode(wire.dump(report))) <= min(free_bytes, MAX_SPENDING_BYTES):
            return report
        if not group_count:
            return None
        group_count = group_count * 3 // 4


def _build_group(usage: Usage, *, is_named: bool) -> SpendingGroup:
    """Return the names under which a run's usage may be disclosed (SPEND-2)."""
    if not is_named:
        return SpendingGroup(model=_clean_name(usage.model), private=True)
    return SpendingGroup(
        model=_clean_name(usage.model),
        project=_clean_name(usage.project) or None,
        labels=tuple(label for label in usage.labels if not find_secret(label)) or None,
    )


def _clean_name(name: str) -> str:
    """Make a name fit for a heartbeat, which one invalid character would invalidate."""
    return "".join(filter(str.isprintable, mask_secrets(name)))[:_MAX_NAME_CHARS]


def _add_up(members: Sequence[Usage]) -> Usage:
    """Return the total of some usage, dated at the latest of it."""
    return Usage(
        at_ms=max(usage.at_ms for usage in members),
        tokens=min(sum(usage.tokens for usage in members), limits.usage_max),
        micro_usd=min(sum(usage.micro_usd for usage in members), limits.usage_max),
        runs=sum(usage.runs for usage in members),
        unpriced_runs=sum(usage.unpriced_runs for usage in members),
    )


def _fit_report(totals: dict[_PeriodKey, Usage], group_count: int) -> Spending:
    """Name the largest amounts, in up to `group_count` groups, and add up the rest by period."""
    # Each period may need one entry for the amounts without a name.
    free_entries = limits.spending_entries_max - len({start_ms for start_ms, _ in totals})
    numbers: dict[SpendingGroup | None, int] = {}
    entries: dict[tuple[int, int], list[Usage]] = {}
    by_size = sorted(totals.items(), key=lambda item: (-item[1].micro_usd, -item[1].tokens))
    for (start_ms, group), usage in by_size:
        number = 0
        if free_entries > 0 and (group in numbers or len(numbers) < group_count):
            number = numbers.setdefault(group, len(numbers) + 1)
            free_entries -= 1
        entries.setdefault((start_ms, number), []).append(usage)
    sums = [(number, _add_up(members)) for (_, number), members in sorted(entries.items())]
    return Spending(
        groups=tuple(filter(None, numbers)),
        entries=tuple(
            (usage.at_ms, number, usage.tokens, usage.micro_usd, usage.runs, usage.unpriced_runs)
            for number, usage in sums
        ),
    )


def list_reporters(peer: LocalPeer) -> list[str]:
    """Return the short names of the neighbours whose latest heartbeat reports any usage."""
    return peer.home.state.list_suffixes(state_keys.SPENDING_REPORT)


def store_remote_report(peer: LocalPeer, name: str, heartbeat: Heartbeat) -> None:
    """Replace a neighbour's report with that of its new heartbeat. Call inside a transaction."""
    key = state_keys.SPENDING_REPORT[name]
    if heartbeat.spending is None:
        peer.home.state.delete(key)
    else:
        peer.home.state.put(key, canonical.encode(wire.dump(heartbeat.spending)))


def list_remote_usage(peer: LocalPeer, name: str, since_ms: int) -> list[Usage]:
    """Return the usage that a neighbour reports since a time. Its names are untrusted."""
    data = peer.home.state.get(state_keys.SPENDING_REPORT[name])
    if data is None:
        return []
    entries = expand_report(_parse_report(data), since_ms)
    until_ms = peer.clock.wall_ms() + DAY_MS
    return [usage for usage in entries if usage.at_ms <= until_ms]


@memoized
def _parse_report(data: bytes) -> Spending:
    return wire.trusted(Spending, canonical.decode(data))


def expand_report(report: Spending, since_ms: int) -> Iterable[Usage]:
    """Yield the entries of a report with their names.

    Args:
        report: A validated report.
        since_ms: The local time of the earliest entry to yield.
    """
    for at_ms, number, tokens, micro_usd, runs, unpriced_runs in report.entries:
        if at_ms < since_ms:
            continue
        usage = Usage(at_ms, tokens, micro_usd, runs, min(unpriced_runs, runs))
        if 0 < number <= len(report.groups):
            group = report.groups[number - 1]
            usage = usage._replace(
                model=group.model,
                project=group.project or "",
                labels=group.labels or (),
                is_private=bool(group.private),
            )
        yield usage


def list_usage_by_member(peer: LocalPeer, since_ms: int) -> dict[str, list[Usage]]:
    """Return the usage since a local time of the local peer and each valid reporter, by name."""
    return {
        name: list_remote_usage(peer, name, since_ms)
        for name in list_reporters(peer)
        if name in get_authorization(peer).active_members
    } | {peer.name: list_local_usage(peer, since_ms)}
