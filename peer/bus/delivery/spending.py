"""Put the local runs' usage into heartbeats, and store the usage that neighbours report.

Every heartbeat holds its author's whole report for the last `REPORTED_DAYS` days. A newcomer or a
peer that was offline therefore needs no history, and the report of an offline member stays
readable. A peer reports only the engines that ran on it, so no run is counted twice (SPEND-1).

If the report must withhold a name, it also holds a version with all names, which is encrypted for
the other machines of its author's user (SPEND-3).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from peer.bus.delivery.hooks import may_disclose
from peer.bus.delivery.pool_heartbeats import derive_wrapped_key, unwrap_key
from peer.home.local_peer import LocalPeer
from peer.home.secrets import find_secret, mask_secrets
from peer.home.storage import state_keys
from peer.home.storage.usage import REPORTED_DAYS, Usage, UsageStore, get_period_start
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import WORK_TITLES_KIND, evaluate_policy
from peer.trust.policy import build_classifier
from soma_protocol import DAY_MS, HOUR_MS, canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.encrypted_fields import (
    PADDING_BYTES,
    build_heartbeat_context,
    decrypt_fields,
    encrypt_fields,
)
from soma_protocol.errors import SomaError
from soma_protocol.page import ALL
from soma_protocol.peer_documents import Heartbeat, Spending, SpendingGroup
from soma_protocol.records import replace
from soma_protocol.relay import cluster_of

MAX_SPENDING_BYTES = 12 * 1024  # Of each version.
_KEY_INFO = b"soma/spending-key/1"

_Totals = tuple[tuple[int, SpendingGroup, Usage], ...]  # Each with the start of its period.


def build_own_report(peer: LocalPeer, free_bytes: int) -> Spending | None:
    """Return the report for the local peer's heartbeat, or None if there is nothing to report.

    If a version is too large, the smallest amounts lose their names. The totals stay complete.

    Args:
        peer: The local peer.
        free_bytes: The room for the report in the heartbeat.
    """
    now_ms, store = peer.clock.wall_ms(), peer.home[UsageStore]
    room = min(free_bytes, 3 * MAX_SPENDING_BYTES)
    stamp = *store.get_stamp(now_ms), now_ms // HOUR_MS, room, may_disclose(peer, "usage names")
    reports = peer.home.documents.get_derived(f"spending:{peer.signer.key}", dict[object, Any])
    if stamp not in reports:
        store.keep_totals(now_ms)
        reports.clear()
        reports[stamp] = _build_report(peer, room)
    report: Spending | None = reports[stamp]
    return report


def _build_report(peer: LocalPeer, free_bytes: int) -> Spending | None:
    public = _group_totals(peer, is_public=True)
    report = _pack(public, min(free_bytes, MAX_SPENDING_BYTES))
    readers = [member.name for member in build_classifier(peer).list_copy_holders()]
    if not readers or (complete := _group_totals(peer, is_public=False)) == public:
        return report if public else None
    key, wrapped_keys = derive_wrapped_key(peer, _KEY_INFO, readers)
    wrapped = replace(report or Spending(), wrapped_keys=wrapped_keys)
    # Base64 adds a third. The padding and the header each take less than one block.
    room = (free_bytes - len(canonical.encode(wire.dump(wrapped)))) * 3 // 4 - 2 * PADDING_BYTES
    if (private := _pack(complete, min(room, MAX_SPENDING_BYTES))) is None:
        return report
    context = build_heartbeat_context(peer.identity.network, peer.address)
    return replace(wrapped, encrypted=encrypt_fields(key, context, wire.dump(private)))


def list_published_usage(peer: LocalPeer) -> list[Usage]:
    """Return the local peer's usage as the members of other users see it."""
    return _expand_report(_pack(_group_totals(peer, is_public=True), MAX_SPENDING_BYTES))


def _group_totals(peer: LocalPeer, *, is_public: bool) -> _Totals:
    """Return the local totals, under the names for all members or for the user's machines."""
    now_ms = peer.clock.wall_ms()
    totals = peer.home[UsageStore].list_usage(now_ms - REPORTED_DAYS * DAY_MS, now_ms)
    if not totals:
        return ()
    verdict = evaluate_policy(peer, WORK_TITLES_KIND, ALL).verdict
    may_name = verdict == "allowed" and may_disclose(peer, "usage names")
    grouped, build_group = [], cache(_build_group)
    for usage in totals:
        # Any other user's worker is listed, because its report does not say who it ran for.
        if usage.worker and (is_public or build_classifier(peer).has_same_user(usage.worker)):
            continue
        is_local = not usage.submitter or cluster_of(usage.submitter) == peer.identity.cluster
        is_named = not is_public or (may_name and is_local and not usage.is_private)
        group = build_group(Usage(0, 0, 0, 0, 0, *usage[5:]), is_named=is_named)
        grouped.append((get_period_start(usage.at_ms, now_ms), group, usage))
    return tuple(grouped)


def _build_group(usage: Usage, *, is_named: bool) -> SpendingGroup:
    """Return the names of some usage, or only those that may always be disclosed (SPEND-2)."""
    group = SpendingGroup(model=_clean_name(usage.model), agent=usage.agent or None)
    if not is_named:
        return replace(group, private=True)
    return replace(
        group,
        project=_clean_name(usage.project) or None,
        labels=tuple(label for label in usage.labels if not find_secret(label)) or None,
        goal=usage.goal or None,
        worker=usage.worker or None,
    )


def _clean_name(name: str) -> str:
    """Make a name fit for a heartbeat, which one invalid character would invalidate."""
    return "".join(filter(str.isprintable, mask_secrets(name)))[: limits.project_chars_max]


def _add_up(members: Sequence[Usage]) -> Usage:
    """Return the total of some usage, dated at the latest of it."""
    return Usage(
        at_ms=max(usage.at_ms for usage in members),
        tokens=min(sum(usage.tokens for usage in members), limits.usage_max),
        micro_usd=min(sum(usage.micro_usd for usage in members), limits.usage_max),
        runs=sum(usage.runs for usage in members),
        unpriced_runs=sum(usage.unpriced_runs for usage in members),
    )


def _pack(totals: _Totals, max_bytes: int) -> Spending | None:
    """Return the most detailed report that fits, or None."""
    group_count = limits.spending_groups_max
    while True:
        report = _fit_report(totals, group_count)
        if len(canonical.encode(wire.dump(report))) <= max_bytes:
            return report
        if not group_count:
            return None
        group_count = group_count * 3 // 4


def _fit_report(totals: _Totals, group_count: int) -> Spending:
    """Name the largest amounts, in up to `group_count` groups, and add up the rest by period."""
    # Each period may need one entry for the amounts without a name.
    max_named = limits.spending_entries_max - len({start_ms for start_ms, _, _ in totals})
    numbers: dict[SpendingGroup, int] = {}
    named: set[tuple[int, SpendingGroup]] = set()
    entries: dict[tuple[int, int], list[Usage]] = {}
    for start_ms, group, usage in sorted(totals, key=lambda t: (-t[2].micro_usd, -t[2].tokens)):
        if len(named) < max_named and (group in numbers or len(numbers) < group_count):
            named.add((start_ms, group))
            numbers.setdefault(group, len(numbers) + 1)
        if (start_ms, group) in named:
            entries.setdefault((start_ms, numbers[group]), []).append(usage)
        elif not usage.worker:  # Without its worker's name, it would count as local usage.
            entries.setdefault((start_ms, 0), []).append(usage)
    sums = [(number, _add_up(members)) for (_, number), members in sorted(entries.items())]
    return Spending(
        groups=tuple(numbers),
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
    report = _parse_report(data)
    private = _decrypt_report(peer, peer.full_address(name), report)
    until_ms = peer.clock.wall_ms() + DAY_MS
    entries = _expand_report(private or report)
    return [
        usage
        for usage in entries
        if since_ms <= usage.at_ms <= until_ms and (private or not usage.worker)
    ]


@memoized
def _parse_report(data: bytes) -> Spending:
    return wire.trusted(Spending, canonical.decode(data))


def _decrypt_report(peer: LocalPeer, author: str, report: Spending) -> Spending | None:
    """Return the version with all names, if it is valid and from a peer of the local user."""
    if report.encrypted and build_classifier(peer).has_same_user(author):
        with suppress(SomaError):  # A sandbox hides the local key, for example.
            if key := unwrap_key(peer, author, report.wrapped_keys):
                context = build_heartbeat_context(peer.identity.network, author)
                fields = decrypt_fields(key, context, report.encrypted)
                return wire.validate(Spending, canonical.encode(fields), "SPEND-3")
    return None


def _expand_report(report: Spending | None) -> list[Usage]:
    """Return the entries of a validated report with their names."""
    entries = []
    for at_ms, number, tokens, micro_usd, runs, unpriced_runs in report.entries if report else ():
        usage = Usage(at_ms, tokens, micro_usd, runs, min(unpriced_runs, runs))
        if report and 0 < number <= len(report.groups):
            group = report.groups[number - 1]
            usage = usage._replace(
                model=group.model,
                project=group.project or "",
                labels=group.labels or (),
                is_private=bool(group.private),
                agent=group.agent or "",
                goal=group.goal or "",
                worker=group.worker or "",
            )
        entries.append(usage)
    return entries


def list_usage_by_member(peer: LocalPeer, since_ms: int) -> dict[str, list[Usage]]:
    """Return the usage since a local time of the local peer and each valid reporter, by name."""
    reports = {
        name: list_remote_usage(peer, name, since_ms)
        for name in list_reporters(peer)
        if name in get_authorization(peer).active_members
    } | {peer.name: peer.home[UsageStore].list_usage(since_ms, peer.clock.wall_ms())}
    return {
        name: [usage for usage in entries if usage.at_ms >= since_ms and not usage.worker]
        for name, entries in reports.items()
    }
