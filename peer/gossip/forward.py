"""Gossip published knowledge from a linked cluster into the local cluster.

A link consists of two identities in one home, each a member of a different cluster. A steward on
each side grants it in the roster. Gossip needs no handshake and no state about other peers: the
bridge finds the missing items by comparing its two local databases.

In each tick the bridge queues the items that are new in the source cluster. It then forwards,
defers or drops each item that is due, by the rules in `soma_protocol.relay` and within a budget.

Forwarded items and the scan position are committed in one transaction. Neither identity forwards
while the other one is halted or paused.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.key_state import LINK_STARTED_PREFIX
from peer.gossip.audit import audit_other_bridges
from peer.gossip.erasure import forward_erasures
from peer.gossip.link import Link, get_target_id, has_body, open_linked_identity
from peer.gossip.routing import route_messages
from peer.governance.authorization import Authorization, get_authorization
from peer.governance.muting import is_muted
from peer.governance.refresh import refresh_documents
from peer.governance.remote_members import publish_remote_rosters
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.visibility import filter_visible, find_released_lessons
from peer.storage.knowledge import KnowledgeNode
from peer.storage.relays import PendingForward
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, ShareError
from soma_protocol.knowledge import OPINION_EDGES, IncomingEdge
from soma_protocol.messages import (
    KNOWLEDGE_KINDS,
    Answer,
    Dispute,
    Insight,
    Question,
    Relay,
    Retraction,
)
from soma_protocol.relay import (
    OPINION_KINDS,
    cluster_of,
    daily_forwarding_limit,
    decide_forwarding,
    forwarding_weight,
    linked_clusters,
)

MAX_ITEMS_PER_TICK = 1_000  # per link
# A deferred item is dropped after this time. An insight that only lacks budget joins the backlog.
MAX_PENDING_MS = 7 * DAY_MS
REVIEW_TICKS = 2  # Local ticks during which others can dispute a claim before it is forwarded.


def forward_knowledge(peer: Context, report: TickReport) -> None:
    """Run one round of gossip: forward items from every linked cluster into the peer's own.

    Args:
        peer: The bridge's identity in the destination cluster.
        report: The tick report, which receives the number of published items and any problems.
    """
    linked = get_authorization(peer).linked_clusters
    for cluster in {*peer.home.state.list_suffixes(LINK_STARTED_PREFIX)}.difference(linked):
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
    for cluster in linked:
        try:
            report.published += _forward_from_cluster(peer, cluster, linked)
        except HomeError as error:  # A broken home of the linked identity must not stop the tick.
            report.problems.append(f"cannot forward items from {cluster}: {error}")


def get_forwarding_budget(authorization: Authorization, source_cluster: str, days: int = 7) -> int:
    """Return how many items one bridge may forward from a cluster in a period.

    The budget is divided among clusters and bridges, so that the volume of gossip does not grow
    with the number of links. Unused budget accumulates, for bridges that connect only weekly.

    Args:
        authorization: The effective documents of the destination cluster.
        source_cluster: The cluster that the items come from.
        days: The length of the period.
    """
    members = authorization.roster.members if authorization.roster else ()
    links_by_member = [linked_clusters(member.roles) for member in members if member.active]
    remote_clusters = {cluster for links in links_by_member for cluster in links}
    bridge_count = sum(source_cluster in links for links in links_by_member)
    return days * daily_forwarding_limit(len(remote_clusters), bridge_count)


def _forward_from_cluster(peer: Context, cluster: str, all_linked: tuple[str, ...]) -> int:
    """Forward over one link and return the number of items published."""
    with open_linked_identity(peer, cluster) as remote:
        if remote is None or peer.home.state.get_text(LINK_STARTED_PREFIX + cluster) is None:
            _start_link(peer, cluster)
        if remote is None or not _may_act(remote):
            return 0
        link = Link(peer, remote)
        # Rosters go first, because recipients need them to verify the mail.
        with suppress(ShareError):
            publish_remote_rosters(peer, remote, all_linked)
        route_messages(link)
        count = forward_erasures(link)
        if link.may_publish(Relay.kind):
            count += _Forwarder(link).forward()
        if link.may_publish(Dispute.kind):
            count += audit_other_bridges(link)
        return count


def _may_act(remote: Context) -> bool:
    """Return whether the linked identity may act, including halts since its last tick."""
    with suppress(ShareError):  # A removable drive is unavailable most of the time.
        refresh_documents(remote, fail_fast=True)
    return get_authorization(remote).may_act


def _start_link(peer: Context, cluster: str) -> None:
    """Reset a link, so that only items that arrive from now on are forwarded."""
    state = peer.home.state
    newest = str(peer.home.knowledge.get_newest_row_id())
    started_at = state.get_text(LINK_STARTED_PREFIX + cluster)
    if started_at != newest or state.get_text(f"link:{cluster}") is not None:
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
            state.put(LINK_STARTED_PREFIX + cluster, newest)


def _clear_link_state(peer: Context, cluster: str) -> None:
    """Delete the cursor and queue of a link. Must be called inside a transaction."""
    peer.home.state.delete(LINK_STARTED_PREFIX + cluster)
    peer.home.state.delete(f"link:{cluster}")
    peer.home.relays.clear_pending(cluster)


class _Decision(NamedTuple):
    """Whether to forward an item now, defer it or drop it.

    Attributes:
        due_ms: The home's age at which to decide again, or None if the item is not deferred.
        reason: Why the item is deferred, as shown to the user.
        drop: Whether the item will never be forwarded.
        budget_exempt: Whether the item is forwarded even if the budget is exhausted.
    """

    due_ms: int | None = None
    reason: str = ""
    drop: bool = False
    budget_exempt: bool = False


_FORWARD = _Decision()
_FORWARD_EXEMPT = _Decision(budget_exempt=True)
_DROP = _Decision(drop=True)
_AFTER_TARGET = "the item that it refers to must be forwarded first"


def _may_join_backlog(node: KnowledgeNode, decision: _Decision) -> bool:
    """Return whether an item stays queued beyond `MAX_PENDING_MS`, as after a large import."""
    if node.kind in OPINION_KINDS:
        return decision.due_ms is None or decision.reason == _AFTER_TARGET
    return node.kind == Insight.kind and decision.due_ms is None


class _Forwarder:
    """Selects and publishes the knowledge items that cross one link in one tick."""

    def __init__(self, link: Link) -> None:
        peer = link.peer
        remote = link.remote
        self.link = link
        self.peer = peer
        self.remote = remote
        self.source = link.source
        self.age_ms = peer.age_ms
        self.backlog_ms = self.age_ms - MAX_PENDING_MS
        self.remote_beliefs = Beliefs(remote.home, remote.address, peer.clock.wall_ms())
        self.weights: dict[str, float] = {}
        # The (claim id, kind) of each opinion forwarded in this tick.
        self.forwarded_opinions: set[tuple[str, str]] = set()
        # The bridges that forwarded each item from a third cluster.
        self.bridges_by_id: dict[str, list[str]] = {}
        self.visible_ids: set[str] = set()  # The due items that this cluster may see.
        self.stewards = {remote.full_address(name) for name in get_authorization(remote).mailboxes}

    def forward(self) -> int:
        """Queue new items, forward the due ones and return the number of relays published."""
        self._queue_lost_items()
        self._queue_new_items()
        relays = self.peer.home.relays
        due = {
            pending.id: pending
            for pending in relays.list_due(
                self.source, self.age_ms, MAX_ITEMS_PER_TICK, self.backlog_ms
            )
        }
        if not due:
            return 0
        nodes = self.remote.home.knowledge.get_many(due)
        visible = filter_visible(self.remote, [self.peer.address], nodes.values())
        self.visible_ids = {node.id for node in visible}
        local_nodes = self.peer.home.knowledge.get_many(due)
        self.bridges_by_id = self.remote.home.knowledge.get_bridges(due)
        edges_by_id = self.remote.home.knowledge.get_incoming_links(
            list(nodes), (*OPINION_EDGES, "answers")
        )
        backlog_ids = {entry.id for entry in due.values() if entry.since_ms <= self.backlog_ms}
        chosen = list[tuple[KnowledgeNode, bool]]()
        deferred = list[tuple[str, int, str]]()
        finished_ids = [item_id for item_id in due if item_id not in nodes]
        for item_id, node in nodes.items():
            decision = (
                _DROP
                if item_id in local_nodes
                else self._decide(node, due[item_id], edges_by_id.get(item_id, []))
            )
            if decision.drop or (item_id in backlog_ids and not _may_join_backlog(node, decision)):
                finished_ids.append(item_id)
            elif decision.due_ms is None:
                chosen.append((node, decision.budget_exempt))
            else:
                deferred.append((item_id, decision.due_ms, decision.reason))
        to_forward, over_budget = self._split_by_budget(chosen, backlog_ids)
        next_ms = self.age_ms + self.peer.next_beat_ms
        deferred += [
            (node.id, next_ms, "the forwarding budget is exhausted") for node in over_budget
        ]
        bundles, unpaged_ids = self.link.build_relays(to_forward)
        deferred += [
            (item_id, next_ms, "the item's author has not published it yet")
            for item_id in unpaged_ids
        ]
        unpaged = set(unpaged_ids) - backlog_ids
        # These were either forwarded or too large for a relay.
        finished_ids += [node.id for node in to_forward if node.id not in unpaged]
        with self.peer.home.transaction():
            self.link.publish(bundles)
            relays.postpone(self.source, deferred)
            relays.remove_pending(self.source, finished_ids)
        return len(bundles)

    def _queue_lost_items(self) -> None:
        """Queue the items that another bridge withdrew although their author did not."""
        lost_ids = self.peer.home.relays.list_withdrawn(self.peer.home.state.age_days - 7)
        available_ids = [
            node.id
            for node in self.remote.home.knowledge.get_many(lost_ids).values()
            if has_body(node)
        ]
        if available_ids:
            with self.peer.home.transaction(durable=False):
                self.peer.home.relays.add_pending(self.source, available_ids, self.age_ms)

    def _queue_new_items(self) -> None:
        """Queue the items that the linked identity has received since the last scan.

        The first scan starts at the linked identity's first tick as a bridge. Older items are never
        forwarded, and items published between that tick and the first scan are not lost.
        """
        state = self.peer.home.state
        cursor_key = f"link:{self.source}"
        newest = self.remote.home.knowledge.get_newest_row_id()
        epoch = self.remote.home.state.epoch
        after = self.remote.home.state.get_text(LINK_STARTED_PREFIX + self.peer.identity.cluster)
        # A home restored from a backup reuses row ids, so the cursor is valid for one epoch only.
        if state.get_text(f"{cursor_key}:epoch") == epoch:
            after = state.get_text(cursor_key) or after
        if after is None or newest <= int(after):
            return
        nodes = self.remote.home.knowledge.list_public(int(after), MAX_ITEMS_PER_TICK)
        last_row_id = nodes[-1].row_id if len(nodes) == MAX_ITEMS_PER_TICK else newest
        forwardable = [node for node in nodes if self._is_forwardable(node)]
        with self.peer.home.transaction(durable=False):
            relays = self.peer.home.relays
            relays.add_pending(self.source, [node.id for node in forwardable], self.age_ms)
            target_ids = {get_target_id(node) for node in forwardable if node.kind in OPINION_KINDS}
            relays.add_pending(
                self.source, relays.filter_pending(self.source, target_ids), self.age_ms
            )
            # A lesson was dropped when it arrived, and its endorsement may release it now.
            released_ids = target_ids and target_ids & find_released_lessons(self.remote)
            lessons = self.remote.home.knowledge.get_many(released_ids).values()
            lesson_ids = [node.id for node in lessons if self._is_forwardable(node)]
            relays.add_pending(self.source, lesson_ids, self.age_ms)
            state.put_all({cursor_key: last_row_id, f"{cursor_key}:epoch": epoch})

    def _is_forwardable(self, node: KnowledgeNode) -> bool:
        """Return whether an item is unerased knowledge from outside the destination cluster."""
        is_local = cluster_of(node.author) == self.peer.identity.cluster
        return node.kind in KNOWLEDGE_KINDS and not is_local and has_body(node)

    def _decide(
        self, node: KnowledgeNode, pending: PendingForward, edges: list[IncomingEdge]
    ) -> _Decision:
        """Decide whether to forward an item that the destination cluster does not have."""
        if node.kind == Retraction.kind:
            claim = self.peer.home.knowledge.get(get_target_id(node))
            if claim is not None and claim.author == node.author:
                # A retraction follows its claim regardless of the current policy.
                return _FORWARD_EXEMPT
        topics = self.remote.home.knowledge.get_topics([node.row_id]).get(node.row_id, [])
        if node.id not in self.visible_ids or is_muted(self.peer.home, node.author, topics):
            return _DROP
        if node.kind in OPINION_KINDS:
            return self._decide_opinion(node)
        is_superseded = any(
            edge.link == "supersedes" and edge.author == node.author for edge in edges
        )
        is_answered = node.kind == Question.kind and find_closed_ids(self.remote, [node])
        if is_answered or is_superseded:
            return _DROP
        get_reputation = self.remote_beliefs.evidence.get_author_reputation
        bridges = self.bridges_by_id.get(node.id)
        expectation = get_reputation(node.author).expectation
        if bridges:
            expectation = min(
                expectation, max(get_reputation(bridge).expectation for bridge in bridges)
            )
        outcome = decide_forwarding(
            expectation,
            min(
                self.remote_beliefs.get_reputation(node.author).expectation,
                self.remote_beliefs.evidence.get_reputation(node.author).expectation,
            ),
            self._get_weight(node.author),
            [self._get_weight(edge.author) for edge in edges if edge.link == "supports"],
            [
                self._get_weight(edge.author)
                for edge in edges
                if edge.link in ("refutes", "supersedes")
            ],
        )
        if outcome == "held":
            return self._defer("the item is disputed, or its author has a poor reputation")
        if outcome == "now" or (node.kind == Answer.kind and self._is_target_known(node)):
            return _FORWARD
        ready_ms = pending.since_ms + REVIEW_TICKS * self.peer.next_beat_ms
        is_ready = self.age_ms >= ready_ms
        return (
            _FORWARD
            if is_ready
            else _Decision(
                ready_ms, "other peers get time to review the item before it is forwarded"
            )
        )

    def _decide_opinion(self, node: KnowledgeNode) -> _Decision:
        """Forward an opinion after its claim, unless a more trusted one like it was forwarded."""
        target = get_target_id(node)
        if not self._is_target_known(node):
            if self.peer.home.relays.filter_pending(self.source, [target]):
                return self._defer(_AFTER_TARGET)
            return _DROP
        if node.kind == Retraction.kind:
            return _DROP  # Only the author can retract an item.
        if (target, node.kind) in self.forwarded_opinions:
            return self._defer("another opinion on the same claim is forwarded first")
        edge_kinds = OPINION_EDGES[:1] if node.kind == "endorsement" else OPINION_EDGES[1:2]
        edges = self.peer.home.knowledge.get_incoming_links([target], edge_kinds).get(target, [])
        bridges_by_id = self.peer.home.knowledge.get_bridges([edge.id for edge in edges])
        forwarded_authors = [
            edge.author for edge in edges if self.peer.address in bridges_by_id.get(edge.id, ())
        ]
        highest_trust = max(
            (self.remote_beliefs.get_trust(author) for author in forwarded_authors), default=-1.0
        )
        if self.remote_beliefs.get_trust(node.author) <= highest_trust:
            return _DROP
        self.forwarded_opinions.add((target, node.kind))
        return _FORWARD

    def _is_target_known(self, node: KnowledgeNode) -> bool:
        """Return whether the destination cluster has the item that this one refers to."""
        return self.peer.home.knowledge.get(get_target_id(node)) is not None

    def _defer(self, reason: str) -> _Decision:
        return _Decision(self.age_ms + self.peer.next_beat_ms, reason)

    def _get_weight(self, author: str) -> float:
        if author not in self.weights:
            is_fully_trusted = author == self.remote.address or author in self.stewards
            trust = (
                1.0 if is_fully_trusted else self.remote_beliefs.get_reputation(author).lower_bound
            )
            self.weights[author] = forwarding_weight(trust)
        return self.weights[author]

    def _split_by_budget(
        self, chosen: list[tuple[KnowledgeNode, bool]], backlog_ids: set[str]
    ) -> tuple[list[KnowledgeNode], list[KnowledgeNode]]:
        """Split items into those within the budget and the rest.

        Questions come first, and authors are served round-robin. The backlog comes last and leaves
        half of the budget unused, so that it never delays new items for long.
        """
        used = self.peer.home.relays.count_forwarded(
            self.peer.address, self.source, self.peer.home.state.age_days - 7
        )
        budget = get_forwarding_budget(get_authorization(self.peer), self.source)
        turns: dict[str, int] = defaultdict(int)
        ordered = []
        for node, _ in sorted(chosen, key=lambda entry: entry[0].row_id):
            turns[node.author] += 1
            ordered.append((node.kind != Question.kind, turns[node.author], node.row_id, node))
        exempt_ids = {node.id for node, is_exempt in chosen if is_exempt}
        budgeted = [node for *_, node in sorted(ordered) if node.id not in exempt_ids]
        to_forward = [node for node, is_exempt in chosen if is_exempt]
        over_budget = []
        for node in sorted(budgeted, key=lambda node: node.id in backlog_ids):
            if used < budget - (budget // 2 if node.id in backlog_ids else 0):
                to_forward.append(node)
                used += 1
            else:
                over_budget.append(node)
        return to_forward, over_budget
