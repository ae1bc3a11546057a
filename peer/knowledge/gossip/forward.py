"""Gossip published knowledge from a linked cluster into the local cluster.

A link consists of two identities in one home, each a member of a different cluster. A steward on
each side grants it in the roster. Gossip needs no handshake and no state about other peers: the
bridge finds the missing items by comparing its two local databases.

In each tick the bridge queues the items that are new in the source cluster. A new link starts by
queueing all stored insights (backfill). `peer.knowledge.gossip.selection` then decides which items
cross. The bridge also scans the destination's new items, and queues the corrections that the source
has for them. A correction therefore follows a copy in either order, whichever bridge brought it.

Forwarded items and the scan position are committed in one transaction. Neither identity forwards
while the other one is halted or paused. An erasure follows its item to every cluster that has it.
"""

from __future__ import annotations

from contextlib import suppress

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.home.tick_report import TickReport
from peer.knowledge.gossip.link import (
    Link,
    add_deadline,
    find_partner_bridge,
    get_target_id,
    has_body,
    has_partner_left,
    is_linked,
    list_superseded_ids,
    open_linked_identity,
    refresh_linked_documents,
)
from peer.knowledge.gossip.matching import is_recent, list_affected_questions
from peer.knowledge.gossip.routing import route_messages
from peer.knowledge.gossip.selection import BATCH_ITEMS, Selection
from peer.knowledge.questions.linked import list_upward_bridges
from peer.knowledge.storage.gossip import GossipStore
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import fetch_remote_roster, publish_remote_rosters
from soma_protocol import limits
from soma_protocol.errors import HomeError, ShareError, UsageError
from soma_protocol.messages import KNOWLEDGE_KINDS, Erasure, Insight, Question, Relay
from soma_protocol.relay import (
    OPINION_KINDS,
    cluster_of,
)

_BACKFILLED_KINDS = (Insight.kind, *OPINION_KINDS)


def forward_knowledge(peer: LocalPeer, report: TickReport) -> None:
    """Run one round of gossip: forward items from every linked cluster into the peer's own.

    Args:
        peer: The bridge's identity in the destination cluster.
        report: The tick report, which receives the number of published items and any problems.
    """
    linked = get_authorization(peer).linked_clusters
    for cluster in {*peer.home.state.list_suffixes(state_keys.LINK_START_ROW_ID)}.difference(
        linked
    ):
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
    for cluster in linked:
        try:
            report.published += _forward_from_cluster(peer, cluster, linked)
        except (HomeError, UsageError) as error:  # The linked home or its settings are broken.
            report.problems.append(f"cannot forward items from {cluster}: {error}")


def _forward_from_cluster(peer: LocalPeer, cluster: str, all_linked: tuple[str, ...]) -> int:
    """Forward over one link and return the number of items published."""
    with open_linked_identity(peer, cluster) as remote:
        if remote is None or not peer.home.state.has(state_keys.LINK_START_ROW_ID[cluster]):
            _start_link(peer, cluster)
        if remote is None or not _may_forward(remote, peer):
            return 0
        link = Link(peer, remote)
        # Rosters go first, because recipients need them to verify the mail.
        with suppress(ShareError):
            if remote.identity.partner and (partner_bridge := find_partner_bridge(remote)):
                fetch_remote_roster(add_deadline(remote), cluster, partner_bridge.name)
            publish_remote_rosters(peer, remote, all_linked)
        route_messages(link)
        count = forward_erasures(link)
        if link.may_publish(Relay.kind):
            _queue_new_items(link)
            _queue_reported_questions(link)
            _queue(link, _list_lost_items(link))
            _queue_followers(link)
            count += _forward_queued_items(link)
            while _queue_followers(link):
                count += _forward_queued_items(link)
        return count


def _may_forward(remote: LocalPeer, peer: LocalPeer) -> bool:
    """Return whether the link is open, including halts and removals since the last tick."""
    with suppress(ShareError):  # A removable drive is unavailable most of the time.
        refresh_linked_documents(remote)
    if peer.identity.partner and has_partner_left(peer):
        return False
    return get_authorization(remote).may_act and is_linked(remote, peer)


def _start_link(peer: LocalPeer, cluster: str) -> None:
    """Reset a link, and record which of the peer's items predate it."""
    state = peer.home.state
    newest = peer.home.nodes.get_newest_row_id()
    start_key = state_keys.LINK_START_ROW_ID[cluster]
    is_current = state.has(start_key) and state.get(start_key) == newest
    if not is_current or state.has(state_keys.LINK_CURSOR[cluster]):
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
            state.put(start_key, newest)


def _clear_link_state(peer: LocalPeer, cluster: str) -> None:
    """Delete the cursor and queue of a link. Must be called inside a transaction."""
    peer.home.state.delete(state_keys.LINK_START_ROW_ID[cluster])
    peer.home.state.delete(state_keys.LINK_CURSOR[cluster])
    peer.home.state.delete(state_keys.LINK_COPY_CURSOR[cluster])
    peer.home[GossipStore].clear_pending(cluster)


def _forward_queued_items(link: Link) -> int:
    """Forward the best eligible items of the queue, and return the number of items published."""
    home = link.peer.home
    selection = Selection(link)
    selection.choose_items()
    if not selection.due:
        return 0
    visits = {item_id: count - 1 for item_id, count in selection.visits.items()}
    bundles = link.build_relays((node.item for node in selection.chosen.values()), visits)
    link.provide_rosters({cluster_of(node.author) for node in selection.chosen.values()})
    deferred = [(item_id, *delay) for item_id, delay in selection.deferred.items()]
    with home.transaction(durable=bool(bundles or selection.reports)):
        link.publish(bundles, selection.reports)
        if selection.free_count:
            home.relays.charge(
                link.peer.address, link.source, home.state.age_days, -selection.free_count
            )
        for row_id, weights in selection.question_words.items():
            home[GossipStore].set_question_words(link.source, row_id, weights)
        home[GossipStore].postpone(link.source, deferred)
        home[GossipStore].remove_pending(
            link.source, sorted(selection.due.keys() - selection.deferred)
        )
        selection.priority.save_counts()
        selection.corrections.save_counts()
    return len(bundles) + len(selection.reports)


def _queue(link: Link, ids: list[str]) -> None:
    if ids:
        with link.peer.home.transaction(durable=False):
            link.peer.home[GossipStore].add_pending(link.source, ids, link.peer.age_ms)


def _queue_followers(link: Link) -> bool:
    """Queue the source's corrections of the destination's new items; return whether it has any."""
    home = link.peer.home
    source_home = link.remote.home
    key = state_keys.LINK_COPY_CURSOR[link.source]
    has_queued = False
    while link.peer.should_continue() and (
        rows := home[GossipStore].list_public_ids(home.state.get(key), BATCH_ITEMS)
    ):
        follower_ids = set(source_home[GossipStore].list_followers([row[1] for row in rows]))
        nodes = source_home.nodes.get_many(follower_ids - home.nodes.get_many(follower_ids).keys())
        ids = [node.id for node in nodes.values() if _is_forwardable(link, node)]
        if link.is_downward:  # Another bridge may have taken a question up before it arrived here.
            ids += link.find_returning_items(
                [item_id for _, item_id, kind in rows if kind == Question.kind]
            )
        with home.transaction(durable=False):
            home[GossipStore].add_pending(link.source, ids, link.peer.age_ms)
            home.state.put(key, rows[-1][0])
        has_queued |= bool(ids)
    return has_queued


def _queue_reported_questions(link: Link) -> None:
    """Queue the questions from below whose search above the source has ended."""
    if not link.is_downward or not (bridges := list_upward_bridges(link.remote)):
        return
    home = link.peer.home
    key = state_keys.LINK_REPORT_CURSOR[link.source]
    ids, end = link.remote.home[GossipStore].list_researched(home.state.get(key), bridges)
    if ids or end != home.state.get(key):
        with home.transaction(durable=False):
            home[GossipStore].add_pending(
                link.source, link.find_returning_items(ids), link.peer.age_ms
            )
            home.state.put(key, end)


def _list_lost_items(link: Link) -> list[str]:
    """Return the ids of the items that another bridge withdrew although their author did not."""
    home = link.peer.home
    lost_ids = home[GossipStore].list_withdrawn(home.state.age_days - 7)
    nodes = link.remote.home.nodes.get_many(lost_ids).values()
    return [node.id for node in nodes if _is_forwardable(link, node)]


def _queue_new_items(link: Link) -> None:
    """Queue the items that the linked identity has received since the last scan.

    Of the items that predate the link, only insights and opinions are queued (LINK-23), and in a
    hierarchy the questions that may be open.
    """
    home = link.peer.home
    knowledge = link.remote.home[KnowledgeStore]
    cursor_key = state_keys.LINK_CURSOR[link.source]
    epoch_key = state_keys.LINK_CURSOR_EPOCH[link.source]
    newest = knowledge.get_newest_row_id()
    epoch = link.remote.home.state.epoch
    after = 0
    # A home restored from a backup reuses row ids, so the cursor is valid for one epoch only.
    if home.state.get(epoch_key) == epoch:
        after = home.state.get(cursor_key)
    start_row_id = link.get_start_row_id()
    while after < newest and link.peer.should_continue():
        batch = knowledge.list_public(after, BATCH_ITEMS)
        after = batch[-1].row_id if len(batch) == BATCH_ITEMS else newest
        nodes = [
            node
            for node in batch
            if node.row_id > start_row_id
            or node.kind in _BACKFILLED_KINDS
            or (link.is_vertical and node.kind == Question.kind and is_recent(link, node))
        ]
        # An opinion changes the rank of its insight, and may release an insight that was dropped.
        target_ids = {get_target_id(node) for node in nodes if node.kind in OPINION_KINDS}
        targets = knowledge.get_many(target_ids).values()
        nodes += [node for node in targets if node.kind == Insight.kind]
        # The earlier disputes of such an insight were dropped with it.
        disputes = knowledge.get_incoming_links(target_ids, ("refutes",)).values()
        nodes += knowledge.get_many([edge.id for edges in disputes for edge in edges]).values()
        if link.is_downward:
            ids = _select_for_descent(link, nodes, target_ids)
        else:
            ids = [node.id for node in nodes if _is_forwardable(link, node)]
        ids += home[GossipStore].get_pending(link.source, target_ids)
        with home.transaction(durable=False):
            home[GossipStore].add_pending(link.source, ids, link.peer.age_ms)
            home.state.put_all({cursor_key: after, epoch_key: epoch})


def _select_for_descent(link: Link, news: list[KnowledgeNode], rated_ids: set[str]) -> list[str]:
    """Return the ids of the new items that may go down, and of the questions to search."""
    from_below = link.find_returning_items([node.id for node in news])
    ids = [node.id for node in news if node.kind == Question.kind and node.id in from_below]
    news = [node for node in news if node.kind != Question.kind and node.id not in from_below]
    changed_ids = rated_ids.union(*map(list_superseded_ids, news))
    ids += list_affected_questions(link, news, changed_ids)
    return ids + [
        node.id
        for node in news
        if node.kind != Insight.kind or link.is_from_ancestor(node) or list_superseded_ids(node)
        if _is_forwardable(link, node)
    ]


def _is_forwardable(link: Link, node: KnowledgeNode) -> bool:
    """Return whether an item is unerased knowledge from outside the destination cluster."""
    is_local = cluster_of(node.author) == link.destination
    return node.kind in KNOWLEDGE_KINDS and not is_local and has_body(node)


def forward_erasures(link: Link) -> int:
    """Erase this bridge's forwarded copies of items that their author has erased.

    The whole relay (the wrapper that carried the item between clusters) is erased. Its other items
    are published again in new relays.

    Returns:
        The number of relays erased.
    """
    home = link.peer.home
    cursor_key = state_keys.LINK_ERASURE_DAY[link.source]
    today = link.remote.home.state.age_days
    erased_ids = set(
        link.remote.home.erasures.list_erased_since(min(home.state.get(cursor_key), today))
    )
    erased_ids -= {
        node.id for node in link.remote.home.nodes.get_many(erased_ids).values() if has_body(node)
    }
    relays = home[GossipStore].find_relays(erased_ids, link.peer.address) if erased_ids else []
    if relays or home.state.get(cursor_key) != today:
        surviving_ids = {
            item_id for relay in relays for item_id in home[GossipStore].list_relay_items(relay)
        } - erased_ids
        nodes = link.remote.home.nodes.get_many(surviving_ids).values()
        bundles = link.build_relays(node.item for node in nodes if has_body(node))
        hashes = [
            digest for relay_id in relays if (digest := home.erasures.get_item_hash(relay_id))
        ]
        with home.transaction():
            for start in range(0, len(hashes), limits.erased_max):
                batch = tuple(hashes[start : start + limits.erased_max])
                erasure = link.compose(Erasure(items=batch))
                link.publish(bundles, [erasure] if erasure else [])
                bundles = []
            home.erasures.erase(link.peer.address, hashes, home.state.age_days, is_local=True)
            questions = list_affected_questions(link, [], erased_ids)
            home[GossipStore].add_pending(link.source, questions, link.peer.age_ms)
            home.state.put(cursor_key, today)
    return len(relays)
