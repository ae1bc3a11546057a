"""Signed summaries of clusters, and the bundles in which bridges pass them on.

A bridge signs a summary of its own cluster. Other bridges copy it unchanged, so a reader at any
distance can verify it against that cluster's roster. Its figures are the signer's report.

Regions follow from names: `lab.eu` lies in the region `eu`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import pairwise
from typing import Annotated, Any, Final, Literal

from peer.extensions.collective.wire.limits import (
    bundle_bytes_max,
    summaries_max,
    summary_alerts_max,
    summary_bytes_max,
    summary_topics_max,
)
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, Roster, is_below
from soma_protocol.peer_documents import verify_peer_document
from soma_protocol.records import record, replace
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Between,
    ClusterName,
    Count,
    Hash,
    Key,
    Line,
    Millis,
    NetworkId,
    PeerName,
    Seq,
    Word,
)

SUMMARY: Final = "soma/summary/1"
SPENDING_DAYS: Final = 7
MAX_RENEWAL_MS: Final = 7 * DAY_MS
MAX_CLOCK_LEAD_MS: Final = DAY_MS


@record(kw_only=True)
class Totals:
    """The figures of one cluster, or their sums over several.

    Attributes:
        clusters: The number of clusters counted.
        uncounted: The number of clusters that were left out for lack of a current summary.
        members: The active members, except stewards' mailboxes and members that have left.
        alive: The members whose heartbeats are on time or merely late.
        critical: The open critical alerts.
        micro_usd: The cost of agents in the last `SPENDING_DAYS` days, in millionths of a dollar.
        unpriced_runs: The number of `runs` that reported no cost.
    """

    clusters: Count = 0
    uncounted: Count = 0
    members: Count = 0
    alive: Count = 0
    critical: Count = 0
    tokens: Count = 0
    micro_usd: Count = 0
    runs: Count = 0
    unpriced_runs: Count = 0


@record(kw_only=True)
class OpenAlert:
    """The author and the start of the text of an unresolved critical alert."""

    author: PeerName
    text: Line


@record(kw_only=True)
class OrderConfirmation:
    """The number of members whose heartbeats include a halt, pause or resume order."""

    order: Hash
    members: Count


@record(kw_only=True)
class Summary:
    """A bridge's signed report on its own cluster.

    Attributes:
        renew_ms: The interval at which the author signs again if nothing changes.
        roster: The version of the author's effective roster.
        halted: Whether a halt or pause covers the whole cluster.
        region: The sums over this cluster and the clusters inside it, if there are any.
        topics: The most frequent topics of the cluster's own insights.
    """

    type: Literal["soma/summary/1"] = SUMMARY
    network: NetworkId
    author: AddressText
    key: Key
    at: Millis
    renew_ms: Annotated[int, Between(1, MAX_RENEWAL_MS)]
    roster: Seq
    halted: bool = False
    totals: Totals
    region: Totals | None = None
    alerts: Annotated[tuple[OpenAlert, ...], AtMost(summary_alerts_max)] = ()
    topics: Annotated[tuple[Word, ...], AtMost(summary_topics_max)] = ()
    orders: Annotated[tuple[OrderConfirmation, ...], AtMost(limits.heads_max)] = ()


@record(kw_only=True)
class BundleEntry:
    """A signed summary of `cluster`, and the clusters in between, nearest first."""

    cluster: ClusterName
    via: Annotated[tuple[ClusterName, ...], AtMost(limits.path_max - 1)] = ()
    summary: dict[str, Any]

    @property
    def route(self) -> tuple[str, ...]:
        """The clusters from the directly linked one to the summarized one."""
        return (*self.via, self.cluster)


@record(kw_only=True)
class SummaryBundle:
    """The summaries that one bridge publishes for the members of its cluster.

    Attributes:
        roster_updates: Changes when a roster from a region above the cluster may have changed.
    """

    summaries: Annotated[tuple[BundleEntry, ...], AtMost(summaries_max)]
    roster_updates: Count = 0


@memoized
def verify_summary(data: bytes) -> Summary:
    """Parse a summary and verify its self-signature, or raise RuleError (SUM-1, SUM-3)."""
    return verify_peer_document(data, SUMMARY, Summary, "SUM", {}, summary_bytes_max)


def check_summary_signer(summary: Summary, roster: Roster | None) -> None:
    """Check that a summary was signed by a bridge of the cluster that `roster` describes.

    Raises:
        RuleError: It belongs to another cluster (SUM-2), or its signer is not authorized (SUM-4).
    """
    if roster is None:
        raise RuleError("SUM-4", "the cluster's roster cannot be verified")
    name, _, cluster = summary.author.partition("@")
    if (summary.network, cluster) != (roster.network, roster.cluster):
        raise RuleError("SUM-2", "the summary belongs to another cluster")
    if summary.roster > roster.version:
        raise RuleError("SUM-4", f"version {summary.roster} of its roster has not arrived")
    member = roster.get_member(name)
    if (
        member is None
        or member.get_key_state(summary.key) != "active"
        or not any(role.startswith(LINK_ROLE_PREFIX) for role in member.roles)
    ):
        raise RuleError("SUM-4", "the summary is not signed by a bridge of that cluster")


def encode_bundle(entries: Iterable[BundleEntry], roster_updates: int = 0) -> bytes:
    """Encode as many summaries as the limits allow, the nearest and then the smallest first."""
    sized = [(len(canonical.encode_unchecked(wire.dump(entry))) + 1, entry) for entry in entries]
    bundle = SummaryBundle(summaries=(), roster_updates=roster_updates)
    free_bytes = bundle_bytes_max - len(canonical.encode_unchecked(wire.dump(bundle)))
    fitting: list[BundleEntry] = []
    for size, entry in sorted(sized, key=lambda pair: (len(pair[1].via), pair[0], pair[1].cluster)):
        if size <= free_bytes and len(entry.route) <= limits.path_max:
            fitting.append(entry)
            free_bytes -= size
    bundle = replace(bundle, summaries=tuple(fitting[:summaries_max]))
    return canonical.encode_unchecked(wire.dump(bundle))


def add_totals(parts: Iterable[Totals]) -> Totals:
    """Add up figures, capping each sum so that an exaggerated part cannot make it invalid."""
    sums: dict[str, int] = {}
    for part in parts:
        for name, value in wire.dump(part).items():
            sums[name] = min(sums.get(name, 0) + value, limits.int_abs_max)
    return Totals(**sums)


def is_summary_passed(reader: str, route: Iterable[str]) -> bool:
    """Return whether a summary reaches a cluster along a route, given nearest first (SUM-150).

    A summary that has gone up to a region never goes down, or each leaf would store all of them.
    """
    has_left_region = False
    for near, far in pairwise((reader, *route)):
        if has_left_region and is_below(far, near):
            return False
        has_left_region |= is_below(near, far)
    return True


def select_outermost(clusters: Collection[str]) -> list[str]:
    """Return the sorted clusters that lie in none of the others, so that none counts twice."""
    return sorted(
        cluster for cluster in clusters if not any(is_below(cluster, other) for other in clusters)
    )


def list_links(roster: Roster) -> set[str]:
    """Return the clusters for which a roster pins a root or lists an active bridge."""
    roles = {role for member in roster.members if member.active for role in member.roles}
    links = {role.partition("/")[2] for role in roles if role.startswith(LINK_ROLE_PREFIX)}
    return links.union(link.cluster for link in roster.linked or ()) - {roster.cluster}


def list_subclusters(roster: Roster) -> list[str]:
    """Return the linked clusters that make up the region of a roster's cluster."""
    return select_outermost([link for link in list_links(roster) if is_below(link, roster.cluster)])
