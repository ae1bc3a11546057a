"""Fetch, verify and store the summaries of other clusters that the local bridges publish.

A bridge announces its bundle of summaries by hash in its heartbeat, so an unchanged bundle is never
read. Bridges fetch in every tick. Other members do so only when the user
asks. `peer.extensions.collective.regions.summaries` writes the bundles.

The summaries of each bridge are stored separately, so that one bridge cannot displace those of
another. A summary that a bridge withdraws is kept, because an older one could then replace it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256

from peer.extensions.collective.state_keys import (
    BUNDLE_FETCH,
    BUNDLE_REJECTIONS,
    BUNDLE_ROSTER_UPDATES,
    OWN_SUMMARY,
    SUMMARY_BUNDLE,
    SUMMARY_REVISION,
)
from peer.extensions.collective.wire.limits import bundle_bytes_max
from peer.extensions.collective.wire.summary import (
    MAX_CLOCK_LEAD_MS,
    MAX_RENEWAL_MS,
    BundleEntry,
    Summary,
    SummaryBundle,
    check_summary_signer,
    verify_summary,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import (
    fetch_remote_roster,
    get_remote_roster,
)
from soma_protocol import canonical, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    RuleError,
    ShareDeniedError,
    UnknownKeyError,
)
from soma_protocol.governance.documents import Roster
from soma_protocol.records import record, replace
from soma_protocol.relay import linked_clusters
from soma_registry import layout

RENEWAL_TICKS = 4
_MAX_RETRY_TICKS = 32


@record
class StoredSummary:
    """A summary of another cluster that was valid when it arrived.

    Attributes:
        bridge: The short name of the local member that published it.
        entry: Its signed form and its route.
        signed_ms: The time of signing, capped at the local time of arrival.
        is_withdrawn: Whether the bridge no longer offers a valid summary of that cluster.
    """

    bridge: str
    entry: BundleEntry
    summary: Summary
    signed_ms: int
    is_withdrawn: bool = False


def fetch_summaries(peer: LocalPeer, *, retry: bool = False) -> None:
    """Read the bundles whose announced hash has changed.

    A bundle with rejected entries is read again with exponential backoff, because a synchronized
    drive may deliver a roster after the summary that depends on it.

    Args:
        peer: The local peer.
        retry: Whether to read such bundles again without waiting.

    Raises:
        ShareError: The shared folder is unavailable.
    """
    state = peer.home.state
    tick = state.get(state_keys.TICK)
    roster = get_authorization(peer).roster
    for bridge in list(state.list_suffixes(state_keys.ANNOUNCED_BUNDLE_HASH)):
        if roster is None or not list_bridge_links(peer, bridge):
            continue
        digest = state.get(state_keys.ANNOUNCED_BUNDLE_HASH[bridge])
        stamp = f"{digest}/{roster.version}/{len(roster.invitations)}"
        last_stamp, due_tick, delay = (state.get(BUNDLE_FETCH[bridge]) or "- 0 0").split()
        if last_stamp != stamp:
            delay = "0"
        elif delay == "0" or (tick < int(due_tick) and not retry):
            continue
        is_complete = _fetch_bundle(peer, bridge, digest)
        delay_ticks = 0 if is_complete else min(2 * int(delay) or 1, _MAX_RETRY_TICKS)
        with peer.home.transaction(durable=False):
            state.put(BUNDLE_FETCH[bridge], f"{stamp} {tick + delay_ticks} {delay_ticks}")


def list_bridge_links(peer: LocalPeer, bridge: str) -> set[str]:
    """Return the clusters from which a member may forward, given its short name."""
    member = get_authorization(peer).find_member(bridge)
    return set(linked_clusters(member.roles)) if member is not None and member.active else set()


def _fetch_bundle(peer: LocalPeer, bridge: str, digest: str | None) -> bool:
    """Store a bundle's valid summaries, and return whether it was as announced and all valid."""
    links = list_bridge_links(peer, bridge)
    previous = {stored.entry.cluster: stored for stored in _load_from_bridge(peer, bridge)}
    try:
        data = peer.share.read(layout.summaries_path(bridge), bundle_bytes_max)
        # Each summary is checked for canonical form on its own, so that one cannot spoil the rest.
        bundle = wire.validate(SummaryBundle, data, "SUM-6")
    except MissingError, ShareDeniedError, UnknownKeyError:
        return False
    except (RuleError, *INVALID_FILE_ERRORS):
        reason = "the file of summaries is malformed or too large"
        _store(peer, bridge, list(previous.values()), dict.fromkeys(links, reason))
        return False
    _follow_roster_updates(peer, bridge, bundle.roster_updates)
    accepted = {}
    rejected = {}
    for entry in {entry.cluster: entry for entry in bundle.summaries}.values():
        if entry.route[0] not in links or peer.identity.cluster in entry.route:
            continue
        try:
            accepted[entry.cluster] = _accept_entry(
                peer, bridge, entry, previous.get(entry.cluster)
            )
        except RuleError as error:
            rejected[entry.cluster] = error.reason
    free_bytes = bundle_bytes_max
    for cluster, stored in previous.items():
        if cluster not in accepted:
            free_bytes -= len(canonical.encode_unchecked(stored.entry.summary))
            if free_bytes >= 0:
                accepted[cluster] = replace(stored, is_withdrawn=True)
    _store(peer, bridge, list(accepted.values()), rejected)
    is_announced = sha256(data).hexdigest() == digest
    return is_announced and not rejected


def _follow_roster_updates(peer: LocalPeer, bridge: str, roster_updates: int) -> None:
    """Fetch the stored rosters again if a bridge announces a change that no summary shows."""
    state = peer.home.state
    if roster_updates != state.get(BUNDLE_ROSTER_UPDATES[bridge]):
        for cluster in list(state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE)):
            fetch_remote_roster(peer, cluster, bridge)
        with peer.home.transaction(durable=False):
            state.put(BUNDLE_ROSTER_UPDATES[bridge], roster_updates)


def _accept_entry(
    peer: LocalPeer, bridge: str, entry: BundleEntry, previous: StoredSummary | None
) -> StoredSummary:
    """Return the summary to store for a bundle's entry, or raise RuleError (SUM-1 to SUM-5)."""
    if previous is not None and previous.entry.summary == entry.summary:
        return replace(previous, entry=replace(previous.entry, via=entry.via), is_withdrawn=False)
    try:
        # The wrapper rejects a summary that is nested too deeply to be stored or passed on.
        canonical.encode({"summaries": [{"summary": entry.summary}]})
    except ValueError as error:
        raise RuleError("SUM-1", "the summary is not canonical JSON") from error
    summary = verify_summary(canonical.encode_unchecked(entry.summary))
    now_ms = peer.clock.wall_ms()
    if summary.at > now_ms + MAX_CLOCK_LEAD_MS:
        raise RuleError("SUM-5", "the summary is dated in the future; check both clocks")
    stored = StoredSummary(bridge, entry, summary, min(summary.at, now_ms))
    if previous is not None:
        is_same_clock = previous.summary.author == summary.author
        if summary.at <= (previous.summary.at if is_same_clock else previous.signed_ms):
            return previous
        # A revocation changes the number of members, but not the roster's version.
        membership = (summary.roster, summary.totals.members)
        if membership == (previous.summary.roster, previous.summary.totals.members):
            with suppress(RuleError):
                check_summary_signer(summary, get_remote_roster(peer, entry.cluster))
                return stored
    fetch_remote_roster(peer, entry.cluster, bridge)
    check_summary_signer(summary, get_remote_roster(peer, entry.cluster))
    return stored


def _store(
    peer: LocalPeer, bridge: str, summaries: list[StoredSummary], rejected: dict[str, str]
) -> None:
    state = peer.home.state
    rows = [
        wire.dump(stored.entry) | {"signed_ms": stored.signed_ms, "withdrawn": stored.is_withdrawn}
        for stored in summaries
    ]
    data = canonical.encode_unchecked({"summaries": rows})
    reasons = canonical.encode({"rejected": [list(pair) for pair in sorted(rejected.items())]})
    with peer.home.transaction(durable=False):
        state.put(BUNDLE_REJECTIONS[bridge], reasons)
        if data != state.get(SUMMARY_BUNDLE[bridge]):
            state.put(SUMMARY_BUNDLE[bridge], data)
            state.put(SUMMARY_REVISION, state.get(SUMMARY_REVISION) + 1)
            routes = (f"{stored.entry.route[0]}>{stored.entry.cluster}" for stored in summaries)
            state.put(state_keys.BRIDGE_ROUTES[bridge], " ".join(routes))


def _load_from_bridge(peer: LocalPeer, bridge: str) -> tuple[StoredSummary, ...]:
    data = peer.home.state.get(SUMMARY_BUNDLE[bridge])
    return () if data is None else _parse_stored(bridge, data)


@memoized
def _parse_stored(bridge: str, data: bytes) -> tuple[StoredSummary, ...]:
    return tuple(
        StoredSummary(
            bridge,
            wire.trusted(BundleEntry, row),
            wire.trusted(Summary, row["summary"]["signed"]),
            row["signed_ms"],
            row["withdrawn"],
        )
        for row in canonical.decode(data)["summaries"]
    )


def list_summaries(peer: LocalPeer) -> list[StoredSummary]:
    """Return every stored copy that came over a current link, the newest and nearest first."""
    summaries = []
    for bridge in peer.home.state.list_suffixes(SUMMARY_BUNDLE):
        links = list_bridge_links(peer, bridge)
        summaries += [
            stored for stored in _load_from_bridge(peer, bridge) if stored.entry.route[0] in links
        ]
    return sorted(summaries, key=lambda stored: (-stored.signed_ms, len(stored.entry.via)))


def select_reachable(peer: LocalPeer, exclude_link: str = "") -> dict[str, StoredSummary]:
    """Return the newest summary of each cluster whose route does not include `exclude_link`."""
    return {
        stored.entry.cluster: stored
        for stored in reversed(list_summaries(peer))
        if not stored.is_withdrawn and exclude_link not in stored.entry.route
    }


def iter_rejections(peer: LocalPeer) -> Iterator[tuple[str, str]]:
    """Yield each cluster whose latest summary from some bridge was rejected, with the reason."""
    for bridge in peer.home.state.list_suffixes(BUNDLE_REJECTIONS):
        data = peer.home.state.get(BUNDLE_REJECTIONS[bridge])
        if data is not None and list_bridge_links(peer, bridge):
            for cluster, reason in canonical.decode(data)["rejected"]:
                yield cluster, f"{reason} (from {bridge})"


def load_own_summary(peer: LocalPeer) -> Summary | None:
    """Return the summary that the local peer signed last, or None if it has none."""
    data = peer.home.state.get(OWN_SUMMARY)
    return None if data is None else wire.trusted(Summary, canonical.decode(data)["signed"])


def is_stale(peer: LocalPeer, stored: StoredSummary, clusters_between: int = 0) -> bool:
    """Return whether two renewals are overdue, allowing for a slower local bridge.

    Args:
        peer: The reader.
        stored: The summary.
        clusters_between: The number of clusters on the way, each of which can delay a renewal by
            one tick. It must come from verified rosters, because an entry's `via` is not signed.
    """
    bridge = peer.home.neighbours.all().get(stored.bridge)
    tick_ms = peer.next_tick_ms if bridge is None else bridge.next_tick_ms
    renew_ms = min(max(stored.summary.renew_ms, RENEWAL_TICKS * tick_ms), MAX_RENEWAL_MS)
    transit_ms = clusters_between * renew_ms // RENEWAL_TICKS
    max_age_ms = min(2 * renew_ms + transit_ms, 2 * MAX_RENEWAL_MS)
    return peer.clock.wall_ms() - stored.signed_ms > max_age_ms


class ClusterDirectory:
    """Looks up the rosters and summaries of clusters, checking them against current revocations.

    Each roster is verified once, so an instance must not outlive one query.
    """

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._rosters = {peer.identity.cluster: get_authorization(peer).roster}
        self.copies: dict[str, list[StoredSummary]] = {}
        for stored in list_summaries(peer):
            self.copies.setdefault(stored.entry.cluster, []).append(stored)

    def get_roster(self, cluster: str) -> Roster | None:
        """Return a cluster's verified roster, or None."""
        if cluster not in self._rosters:
            self._rosters[cluster] = get_remote_roster(self._peer, cluster)
        return self._rosters[cluster]

    def list_valid(self, cluster: str) -> list[StoredSummary]:
        """Return a cluster's summaries whose signers are still authorized, newest first."""
        valid = []
        for stored in self.copies.get(cluster, ()):
            with suppress(RuleError):
                check_summary_signer(stored.summary, self.get_roster(cluster))
                valid.append(stored)
        return valid
