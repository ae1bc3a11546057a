"""Sign a bridge's summary of its cluster, and publish the summaries from its linked clusters.

Each identity of a bridge signs in its own tick, so the summary of a cluster whose folder is
unreachable grows stale. The other identity publishes it with the summaries from beyond that
cluster, except those that came from the destination (path-vector routing). Summaries that have gone
up to a region do not go down again.

Like heartbeats, summaries are written during a halt, because they confirm it. They are written only
after a change or a renewal. Renewals are aligned to the wall clock, so that those of many clusters
share one write.
"""

from __future__ import annotations

from contextlib import ExitStack
from hashlib import sha256

from peer.extensions.collective.regions.summarize import build_summary, compute_input_stamp
from peer.extensions.collective.state_keys import (
    BUNDLE_STAMP,
    OWN_SUMMARY,
    SUMMARY_REVISION,
    SUMMARY_STAMP,
)
from peer.extensions.collective.summaries import (
    fetch_summaries,
    load_own_summary,
    select_reachable,
)
from peer.extensions.collective.wire.summary import (
    MAX_CLOCK_LEAD_MS,
    SUMMARY,
    BundleEntry,
    encode_bundle,
    is_summary_passed,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.knowledge.gossip.link import open_linked_identity
from peer.knowledge.insights.visibility import is_blocked_by_charter
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import publish_remote_rosters
from soma_protocol import canonical, wire
from soma_protocol.errors import HomeError, ShareError, UsageError
from soma_protocol.governance.documents import is_below
from soma_protocol.records import replace
from soma_protocol.signing import sign_envelope
from soma_registry import layout, peer_folder
from soma_registry.batch import get_batching


def exchange_summaries(peer: LocalPeer, *, publish: bool = True) -> list[str]:
    """Publish, fetch and sign summaries as a bridge, and return any problems.

    Args:
        peer: One of the bridge's identities.
        publish: False if its linked identities are about to tick and may bring newer summaries.
    """
    if peer.identity.partner:  # Health and spending do not cross a link folder.
        return []
    problems = []
    try:
        if publish:
            _publish_bundle(peer)
    except (HomeError, ShareError, UsageError) as error:
        problems.append(f"cannot publish the summaries of other clusters: {error}")
    fetch_summaries(peer)
    _sign_own_summary(peer)
    return problems


def _sign_own_summary(peer: LocalPeer) -> None:
    """Sign a summary of the local cluster if it has changed or its renewal is due."""
    state = peer.home.state
    stamp = compute_input_stamp(peer)
    if stamp == state.get(SUMMARY_STAMP):
        return
    summary = build_summary(peer, for_export=True)
    previous = load_own_summary(peer)
    is_due = True
    if previous is not None and previous.at <= summary.at + MAX_CLOCK_LEAD_MS:
        is_due = (
            replace(summary, at=previous.at) != previous
            or summary.at // summary.renew_ms > previous.at // summary.renew_ms
        )
        summary = replace(summary, at=max(summary.at, previous.at + 1))
    with peer.home.transaction(durable=False):
        state.put(SUMMARY_STAMP, stamp)
        if is_due:
            state.put(OWN_SUMMARY, sign_envelope(SUMMARY, wire.dump(summary), [peer.signer]))
            state.put(SUMMARY_REVISION, state.get(SUMMARY_REVISION) + 1)


def _publish_bundle(peer: LocalPeer) -> None:
    """Write the bundle if it changed, and daily in case it was deleted."""
    state = peer.home.state
    linked = get_authorization(peer).linked_clusters
    if not peer.share.can_write(layout.summaries_path(peer.name)):
        return
    last_stamp = state.get(BUNDLE_STAMP) or ""
    with ExitStack() as stack:
        opened = [stack.enter_context(open_linked_identity(peer, cluster)) for cluster in linked]
        remotes = [
            remote
            for remote in opened
            if remote and not is_blocked_by_charter(remote, remote.address, "summary")
        ]
        roster_updates = sum(
            remote.home.state.get(state_keys.ROSTER_UPDATES)
            for remote in remotes
            if is_below(peer.identity.cluster, remote.identity.cluster)
        )
        location = f"{peer.share_stamp} {roster_updates}|"
        stamp = location + " ".join(
            f"{remote.home.state.epoch}/{remote.home.state.get(SUMMARY_REVISION)}"
            for remote in remotes
        )
        if stamp == last_stamp:
            return
        entries = _collect_entries(remotes, peer.identity.cluster)
        data = encode_bundle(entries, roster_updates)
        digest = sha256(data).hexdigest()
        is_changed = digest != state.get(state_keys.ANNOUNCED_BUNDLE_HASH[peer.name])
        if is_changed or not last_stamp.startswith(location):
            with get_batching(peer.share).batch():
                for remote in remotes:  # Readers need the rosters to verify the summaries.
                    publish_remote_rosters(
                        peer, remote, linked, [entry.cluster for entry in entries]
                    )
                path = layout.summaries_path(peer.name)
                peer_folder.write_own_file(peer.share, peer.name, path, data)
    with peer.home.transaction(durable=False):
        state.delete(BUNDLE_STAMP)
        state.put(state_keys.ANNOUNCED_BUNDLE_HASH[peer.name], digest)

    def record_outcome(is_durable: bool) -> None:
        if is_durable:  # Without the stamp, the next tick writes the bundle again.
            with peer.home.transaction(durable=False):
                state.put(BUNDLE_STAMP, stamp)

    get_batching(peer.share).after_batch(record_outcome)


def _collect_entries(remotes: list[LocalPeer], destination: str) -> list[BundleEntry]:
    """Return the nearest summary of each cluster that the linked identities reach."""
    entries = []
    for remote in remotes:
        source = remote.identity.cluster
        if own := remote.home.state.get(OWN_SUMMARY):
            entries.append(BundleEntry(cluster=source, summary=canonical.decode(own)))
        entries += [
            replace(stored.entry, via=(source, *stored.entry.via))
            for stored in select_reachable(remote, destination).values()
            if is_summary_passed(destination, (source, *stored.entry.route))
        ]
    entries.sort(key=lambda entry: -len(entry.via))
    return list({entry.cluster: entry for entry in entries}.values())
