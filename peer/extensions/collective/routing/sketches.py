"""Publish a sketch of the insights beyond each of a bridge's links (QUERY-1).

A link's sketch covers the source cluster's own insights that may cross, and the sketches of that
cluster's other branches. It is always built anew, so the words of withdrawn insights disappear.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256

from peer.extensions.collective.routing.branches import Router
from peer.extensions.collective.state_keys import FETCHED_SKETCH_HASH, SKETCH_FILE, SKETCH_STAMP
from peer.extensions.collective.summaries import list_summaries
from peer.extensions.collective.wire.branches import encode_sketches
from peer.extensions.collective.wire.sketch import build_sketch, merge_sketches
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import statistics
from peer.knowledge.gossip.appraisal import filter_exportable
from peer.knowledge.gossip.link import Link
from peer.knowledge.insights.visibility import is_blocked_by_charter
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.messages import Insight, Relay

MAX_SKETCHED_INSIGHTS = 20_000  # The authors take turns if a cluster has more.
_BATCH_INSIGHTS = 1_000


def refresh_sketches(peer: LocalPeer, remotes: Sequence[LocalPeer]) -> str | None:
    """Rebuild a bridge's file of sketches in its home, at most hourly and only after a change.

    Args:
        peer: The bridge's identity that publishes the file.
        remotes: Its identities in the linked clusters that let summaries leave.

    Returns:
        The file's hash, or None if the bridge has never had anything to advertise.
    """
    state = peer.home.state
    clusters = ",".join(remote.identity.cluster for remote in remotes)
    period = f"{peer.clock.wall_ms() // HOUR_MS}/{clusters}"
    last_period, last_inputs, digest = (state.get(SKETCH_STAMP) or "||").split("|")
    if period == last_period or not all(get_authorization(end).may_act for end in (peer, *remotes)):
        return digest or None
    inputs = sha256(repr([clusters, *map(_describe_inputs, remotes)]).encode()).hexdigest()
    if inputs == last_inputs:
        return digest or None
    links = [Link(peer, remote) for remote in remotes]
    sketches = {link.source: sketch for link in links if (sketch := _build_link_sketch(link))}
    with peer.home.transaction(durable=False):
        if sketches or digest:
            data = encode_sketches(sketches)
            state.put(SKETCH_FILE[peer.name], data)
            digest = sha256(data).hexdigest()
        state.put(SKETCH_STAMP, f"{period if digest else ''}|{inputs}|{digest}")
    return digest or None


def _describe_inputs(remote: LocalPeer) -> object:
    """Return a value that changes whenever a link's sketch may have changed, and daily."""
    state = remote.home.state
    hashes = [
        state.get(FETCHED_SKETCH_HASH[bridge])
        for bridge in sorted(state.list_suffixes(FETCHED_SKETCH_HASH))
    ]
    if len(get_authorization(remote).linked_clusters) > 1:
        hashes.append((state.get(SKETCH_STAMP) or "").rpartition("|")[2])
    knowledge = statistics.summarize_knowledge(remote.home.db)
    erased_count = len(remote.home.erasures.list_erased_since(state.age_days))
    return (knowledge, erased_count, hashes, state.age_days) if knowledge or hashes else None


def _build_link_sketch(link: Link) -> bytes | None:
    """Return the sketch of everything beyond a link, or None if there is nothing."""
    is_blocked = is_blocked_by_charter(link.remote, link.remote.address, Insight.kind)
    if is_blocked or not link.may_publish(Relay.kind):
        return None
    destination = link.peer.identity.cluster
    # Bits that travelled around a cycle of links would never disappear.
    leading_back = {destination} | {
        stored.entry.route[0]
        for stored in list_summaries(link.remote)
        if not stored.is_withdrawn and destination in stored.entry.route
    }
    parts = [
        branch.sketch
        for name, branch in Router(link).branches.items()
        if branch.sketch and not branch.is_unreliable and name not in leading_back
    ]
    if texts := list(_iter_own_texts(link)):
        parts.append(build_sketch(texts))
    return merge_sketches(parts) if parts else None


def _iter_own_texts(link: Link) -> Iterator[str]:
    """Yield the texts of the insights that were written in the source cluster and may cross."""
    nodes = link.remote.home.knowledge.list_cluster_insights(link.source, MAX_SKETCHED_INSIGHTS)
    for start in range(0, len(nodes), _BATCH_INSIGHTS):
        for node in filter_exportable(link, nodes[start : start + _BATCH_INSIGHTS]):
            yield node.text
