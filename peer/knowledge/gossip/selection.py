"""Decide which queued knowledge items cross a link, and in which order.

Every item is checked again in the tick in which it crosses, whether it is new or backfilled.
The eligible items then share the link's budget in this order:

1. Retractions, which need no budget.
2. Routed questions, their answers, and revisions of forwarded insights.
3. Endorsed insights, by the reputation of their endorsers, followed by the opinions on them.
4. Other new insights, with their authors in round-robin order.
5. The *backlog*: unendorsed insights that predate the link or have waited for a week. It leaves
   half of the budget unused, so that it never blocks new items.

In a hierarchy, corrections need no budget either. A downward link has no backlog, and carries only
the insights of the regions above it and the matches for the questions in its queue.

Disputes and the items of step 2, except questions, may exceed the budget by half.
Each member's use of that and of step 2 is limited, and half of the budget is reserved for
established authors (LINK-28). The evidence about an insight is gathered here for the rules in
`soma_protocol.relay`. Nothing here writes to a home; `peer.knowledge.gossip.forward` commits the
result.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import NamedTuple

from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.gossip import matching
from peer.knowledge.gossip.link import Link, get_target_id, has_body, list_superseded_ids
from peer.knowledge.gossip.quotas import CorrectionQuota, PriorityQuota, Reserve
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.visibility import filter_visible
from peer.knowledge.questions.history import find_closed_ids
from peer.knowledge.questions.linked import PARTIAL
from peer.knowledge.storage.gossip import GossipStore, PendingForward
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted
from peer.trust.governance.remote_members import ForwardedAuthors
from peer.trust.policy import Action, allows
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import is_below, is_in_scope
from soma_protocol.knowledge import OPINION_EDGES, EdgeKind, IncomingEdge
from soma_protocol.messages import Answer, Dispute, Endorsement, Insight, Item, Question, Retraction
from soma_protocol.relay import (
    NO_SUPPORT,
    OPINION_KINDS,
    Support,
    cluster_of,
    compute_support,
    is_held,
)

BATCH_ITEMS = 1_000
# A deferred item is dropped after this time. An insight that only lacks budget joins the backlog.
MAX_PENDING_MS = 7 * DAY_MS
# Waiting for the levels above keeps a question from bringing three matches from each of them.
REPORT_WAIT_PER_LEVEL_MS = 180_000
# The reasons for which an item waits. They are stored in the queue, and shown by `peer network
# link`.
OVER_BUDGET = "the forwarding budget is exhausted"
IN_BACKLOG = "older items use only half of the forwarding budget"
AWAITING_REPORT = "the question is being searched further up"
_MATCHES_WAIT = "the matches for the question cannot cross yet"
_IN_RESERVE = "the rest of the budget is reserved for other authors"
_HELD = "the item is disputed, or its author has a poor reputation"
_AFTER_TARGET = "the item that it refers to must be forwarded first"
_UNPUBLISHED = "the item's author has not published it yet"
_EDGE_BY_KIND: dict[str, EdgeKind] = {
    Endorsement.kind: "supports",
    Dispute.kind: "refutes",
    Retraction.kind: "retracts",
}
_OPPOSING_EDGES = ("refutes", "supersedes")


class _Candidate(NamedTuple):
    """An eligible insight or question. It omits the text, because a queue can be very long.

    Attributes:
        opinion_ids: The endorsements and disputes of it.
        is_backlog: Whether it belongs to the backlog.
        is_awaited: Whether it is an answer to a known question, or its
            author's revision of an insight that has crossed.
    """

    id: str
    row_id: int
    kind: str
    author: str
    support: Support
    opinion_ids: tuple[str, ...]
    is_backlog: bool
    is_awaited: bool


class Selection:
    """The choice of the items that cross one link in one tick.

    Attributes:
        priority: The members' quotas for items that go ahead of others.
        corrections: The authors' quotas for corrections.
        free_count: The number of chosen items that are not charged to the budget.
        reports: The reports on the questions whose search has ended.
        question_words: The new `RegionMatches.weights` of questions, by row id in the destination.
        visits: The number of clusters that each question may reach over this link, by id.
        due: The queue entries that were considered, by item id.
        chosen: The items to forward by id, best first.
        deferred: The home's age at which to decide again, and the reason, by item id. The other due
            items leave the queue.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._peer = link.peer
        self._remote = link.remote
        self._age_ms = link.peer.age_ms
        self._used = link.count_forwarded()
        self._start_row_id = link.get_start_row_id()
        self._overdraft_limit = link.budget + link.budget // 2
        self._backlog_limit = link.budget - link.budget // 2
        self._opinions: dict[str, KnowledgeNode] = {}
        # The (insight id, kind) of each chosen opinion.
        self._chosen_sides: set[tuple[str, str]] = set()
        self._loaded: dict[str, KnowledgeNode] = {}
        self._reserve = Reserve(link)
        self.visits: dict[str, int] = {}
        self.priority = PriorityQuota(link)
        self.corrections = CorrectionQuota(link)
        self.free_count = 0
        self.reports: list[Item] = []
        self.question_words: dict[int, dict[str, float]] = {}
        self._questions: list[KnowledgeNode] = []
        self._is_matchable: dict[str, bool] = {}
        self.due: dict[str, PendingForward] = {}
        self.chosen: dict[str, KnowledgeNode] = {}
        self.deferred: dict[str, tuple[int, str]] = {}

    @cached_property
    def _appraiser(self) -> Appraiser:
        return Appraiser(self._remote)

    @cached_property
    def _authors(self) -> ForwardedAuthors:
        remote = self._remote
        return ForwardedAuthors(
            remote.home, get_authorization(remote).roster, remote.clock.wall_ms()
        )

    def choose_items(self) -> None:
        """Fill `chosen` and `deferred` from the link's queue."""
        # All items that wait for budget compete as soon as there is any, so the best ones win.
        limits = {OVER_BUDGET: self._link.budget, IN_BACKLOG: self._backlog_limit}
        reasons = [reason for reason, limit in limits.items() if self._used < limit]
        due = self._peer.home[GossipStore].list_due(self._link.source, self._age_ms, reasons)
        if not due:
            return
        ranked = _rank_candidates(list(self._check_entries(due)))
        for question in sorted(self._questions, key=lambda node: node.row_id):
            if self._peer.should_continue():
                self._choose_matches(question)
            else:
                del self.due[question.id]
        by_id = {candidate.id: candidate for candidate in ranked}
        for candidate in ranked:
            is_urgent = candidate.is_awaited or (
                candidate.kind == Question.kind and self._used < self._link.budget
            )
            if is_urgent and self._try_prioritize(candidate.id, candidate.author):
                self._choose_insight(candidate, may_overdraw=candidate.is_awaited)
        for is_endorsed in (True, False):
            for candidate in ranked:
                if (candidate.support > NO_SUPPORT) == is_endorsed:
                    self._choose_insight(candidate, may_overdraw=False)
            self._choose_opinions([by_id[item_id] for item_id in self.chosen if item_id in by_id])
        for node in self._opinions.values():
            target_id = get_target_id(node)
            if self._peer.home[GossipStore].get_pending(self._link.source, [target_id]):
                self.deferred[node.id] = self._age_ms + self._peer.next_tick_ms, _AFTER_TARGET

    def _check_entries(self, entries: Sequence[PendingForward]) -> Iterator[_Candidate]:
        """Yield the eligible insights and questions, and set the eligible opinions aside."""
        knowledge = self._remote.home[KnowledgeStore]
        for start in range(0, len(entries), BATCH_ITEMS):
            if not self._peer.should_continue():
                return
            batch = {entry.id: entry for entry in entries[start : start + BATCH_ITEMS]}
            self.due |= batch
            stored = self._peer.home.nodes.get_many(batch)
            if self._link.is_downward:
                self._questions += [node for node in stored.values() if node.kind == Question.kind]
            missing_ids = batch.keys() - stored.keys()
            nodes = knowledge.get_many(missing_ids)
            self._loaded = self._loaded or nodes
            visible_ids = {node.id for node in self._filter_exportable(list(nodes.values()))}
            edges = knowledge.get_incoming_links(visible_ids, OPINION_EDGES)
            bridges = knowledge.get_bridges(visible_ids)
            for node in nodes.values():
                if node.kind in OPINION_KINDS and not has_body(node):
                    continue
                if node.kind == Retraction.kind:
                    self._choose_retraction(node)
                elif node.id not in visible_ids:
                    continue
                elif node.kind in OPINION_KINDS:
                    if node.item.head.is_by_user:  # Agents' ratings count only in their cluster.
                        self._opinions[node.id] = node
                elif candidate := self._check_insight(node, edges[node.id], bridges[node.id]):
                    yield candidate

    def _filter_exportable(self, nodes: list[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the items that the source may export over this link, and that are not muted."""
        if not nodes:
            return []
        ids = [node.id for node in nodes]
        excluded = self._link.find_unlinked_items(ids)
        if self._link.is_vertical:
            excluded |= self._link.find_returning_items(ids)
        muted = set(list_muted(self._peer.home))
        topics = self._remote.home.nodes.get_topics([node.row_id for node in nodes if muted])
        return [
            node
            for node in filter_visible(self._remote, [self._peer.address], nodes)
            if node.id not in excluded
            and muted.isdisjoint(topics[node.row_id])
            and allows(self._peer, Action.FORWARD, node.author)
        ]

    def _filter_matchable(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the insights that may take a place among a question's matches."""
        nodes = list(nodes)
        unchecked = [node for node in nodes if node.id not in self._is_matchable]
        ids = [node.id for node in unchecked]
        self._is_matchable |= dict.fromkeys(ids, False)
        edges = self._remote.home.nodes.get_incoming_links(ids, OPINION_EDGES)
        bridges = self._remote.home.nodes.get_bridges(ids)
        for node in self._filter_exportable(unchecked):
            self._is_matchable[node.id] = node.is_public and not (
                cluster_of(node.author) == self._link.destination
                or (self._link.is_from_ancestor(node) and self._is_known(node.id))
                or self._authors.is_unverified(node.id, node.author)
                or self._should_hold(node, edges[node.id], bridges[node.id])
            )
        return [node for node in nodes if self._is_matchable[node.id]]

    def _should_hold(
        self, node: KnowledgeNode, edges: list[IncomingEdge], bridges: list[str]
    ) -> bool:
        """Appraise an item. In a hierarchy, one site must not withhold it from all the others."""
        if self._link.is_vertical:
            edges = [edge for edge in edges if self._may_judge(edge.author, node.author)]
        return self._appraiser.should_hold(node, edges, bridges)

    def _may_judge(self, critic: str, author: str) -> bool:
        """Return whether a critic's cluster is, or lies above, the author's or the source."""
        region = cluster_of(critic)
        return is_in_scope(author, region) or is_in_scope(self._remote.address, region)

    def _choose_matches(self, question: KnowledgeNode) -> None:
        """Choose the best insights for a question from below, and report when its search ends."""
        link = self._link
        if not (link.find_returning_items([question.id]) and matching.is_open(link, question)):
            self.question_words[question.row_id] = {}
            return
        outcome = matching.get_outcome_above(link, question.id)
        wait_ms = REPORT_WAIT_PER_LEVEL_MS * link.source.count(".")
        deadline_ms = self.due[question.id].since_ms + wait_ms
        if not outcome and self._age_ms < deadline_ms:
            self.deferred[question.id] = deadline_ms, AWAITING_REPORT
            return
        matches = matching.find_matches(link, question, self._filter_matchable)
        self.question_words[question.row_id] = matches.weights
        for node in matches.nodes:
            if self._is_known(node.id):
                continue
            if self._used >= self._overdraft_limit:
                self._defer(question.id, _MATCHES_WAIT, DAY_MS - self._age_ms % DAY_MS)
                outcome = PARTIAL
            elif link.find_source(node.id) is None:
                self._defer(question.id, _MATCHES_WAIT, self._peer.next_tick_ms)
            else:
                self._choose(node.id, self._overdraft_limit, OVER_BUDGET)
        if outcome and (report := matching.compose_report(link, question, outcome)):
            self.reports.append(report)

    def _check_insight(
        self, node: KnowledgeNode, edges: list[IncomingEdge], bridges: list[str]
    ) -> _Candidate | None:
        """Return a visible insight or question if it may cross now; otherwise defer or drop it."""
        # A revision that is itself outdated is still the only proof that the copy is.
        is_revision = node.author in self._list_corrected_authors(node)
        follows = self._link.is_vertical and (is_revision or self._follows_copy(node))
        if not (is_revision or follows) and (
            self._is_obsolete(node, edges) or not self._is_on_route(node)
        ):
            return None
        if not (follows and is_revision) and self._should_hold(node, edges, bridges):
            self._defer(node.id, _HELD, self._peer.next_tick_ms)
            return None
        if follows and self._try_choose_free(node):
            return None
        is_answer = node.kind == Answer.kind and self._is_known(get_target_id(node))
        support = self._appraiser.measure_support(node.author, edges)
        is_old = node.row_id <= self._start_row_id or self._is_overdue(node.id)
        return _Candidate(
            node.id,
            node.row_id,
            node.kind,
            node.author,
            support,
            opinion_ids=tuple(edge.id for edge in edges if edge.link in ("supports", "refutes")),
            is_backlog=is_old and support <= NO_SUPPORT and not self._link.is_downward,
            is_awaited=is_answer or is_revision,
        )

    def _is_on_route(self, node: KnowledgeNode) -> bool:
        """Return whether an item goes this way although no copy or search calls for it."""
        if self._link.is_downward and node.kind != Answer.kind:
            is_for_all = node.kind == Insight.kind and self._link.is_from_ancestor(node)
            return is_for_all and not self._has_come_up(node)
        if node.kind == Question.kind:
            self.visits[node.id] = self._link.allot_visits(node)
            return self.visits[node.id] > 0
        home = self._remote.home
        question = home.nodes.get(get_target_id(node)) if node.kind == Answer.kind else None
        if question is None or question.kind != Question.kind:
            return not self._link.is_downward
        sources = home[GossipStore].get_source_clusters([question.id]).get(question.id, ())
        return self._link.destination in (cluster_of(question.author), *sources)

    def _has_come_up(self, node: KnowledgeNode) -> bool:
        """Return whether an item has reached the source only from clusters below it."""
        sources = self._remote.home[GossipStore].get_source_clusters([node.id]).get(node.id, ())
        return bool(sources) and all(is_below(source, self._link.source) for source in sources)

    def _list_corrected_authors(self, node: KnowledgeNode) -> list[str]:
        """Return the authors of the insights in the destination that an item supersedes."""
        earlier = self._peer.home.nodes.get_many(list_superseded_ids(node)).values()
        return [insight.author for insight in earlier if insight.is_public]

    def _follows_copy(self, node: KnowledgeNode) -> bool:
        """Return whether an insight is a person's correction of a copy, or replaces a lost copy."""
        is_correction = (
            any(self._may_judge(node.author, each) for each in self._list_corrected_authors(node))
            and node.item.head.is_by_user
            and not self._authors.is_unverified(node.id, node.author)
        )
        return node.kind == Insight.kind and bool(
            is_correction or self._peer.home[GossipStore].filter_seen([node.id])
        )

    def _try_choose_free(self, node: KnowledgeNode) -> bool:
        """Choose a correction without budget, unless it is unverified or part of a flood."""
        if (
            self._link.find_source(node.id) is None
            or self._authors.is_unverified(node.id, node.author)
            or not self.corrections.try_charge(node.author)
        ):
            return False
        self.chosen[node.id] = node
        self.free_count += 1
        return True

    def _is_obsolete(self, node: KnowledgeNode, edges: list[IncomingEdge]) -> bool:
        """Return whether an item has expired, or was superseded or answered."""
        return (
            is_outdated(node, edges, self._peer.clock.wall_ms())
            or (node.kind != Insight.kind and self._is_overdue(node.id))
            or (node.kind == Question.kind and bool(find_closed_ids(self._remote, [node])))
        )

    def _try_prioritize(self, item_id: str, author: str) -> bool:
        """Return whether an item gets priority, which is free while half of the budget is left."""
        return self._used < self._backlog_limit or (
            self._used < self._overdraft_limit and self.priority.try_charge(item_id, author)
        )

    def _choose_insight(self, candidate: _Candidate, *, may_overdraw: bool) -> None:
        if may_overdraw:
            self._choose(candidate.id, self._overdraft_limit, OVER_BUDGET)
        elif candidate.is_backlog:
            self._choose(candidate.id, self._backlog_limit, IN_BACKLOG)
        elif candidate.support.weight > 0 or self._has_room(candidate.author):
            self._choose(candidate.id, self._link.budget, OVER_BUDGET)
        else:
            self._choose(candidate.id, 0, _IN_RESERVE)

    def _has_room(self, author: str) -> bool:
        """Return False if the remaining budget is reserved for other authors."""
        is_reserved = self._backlog_limit <= self._used < self._link.budget
        return not is_reserved or self._reserve.has_room(author, self._used - self._backlog_limit)

    def _choose_retraction(self, node: KnowledgeNode) -> None:
        """Let one retraction follow its author's item, regardless of the budget and the policy."""
        target = self._peer.home.nodes.get(get_target_id(node))
        if target is None or target.author != node.author or target.kind == Retraction.kind:
            return
        side = target.id, node.kind
        if side not in self._chosen_sides and not self._is_outranked(node, target.id):
            self._choose(node.id, self._used + 1, OVER_BUDGET)
            if node.id in self.chosen:
                self._chosen_sides.add(side)

    def _choose_opinions(self, insights: list[_Candidate]) -> None:
        """Choose the most trusted opinion on each side of each chosen or forwarded insight."""
        opinion_ids = {opinion_id for insight in insights for opinion_id in insight.opinion_ids}
        waiting = self._peer.home[GossipStore].get_pending(
            self._link.source, opinion_ids - self.due.keys()
        )
        list(self._check_entries([*waiting.values()]))
        get_trust = self._appraiser.get_trust
        for node in sorted(
            self._opinions.values(), key=lambda node: -get_trust(node.author, node.id)
        ):
            target_id = get_target_id(node)
            if not self._is_known(target_id):
                continue
            del self._opinions[node.id]
            side = target_id, node.kind
            if side not in self._chosen_sides and not self._is_outranked(node, target_id):
                self._chosen_sides.add(side)
                is_correction = self._link.is_vertical and node.kind == Dispute.kind
                if is_correction and self._try_choose_free(node):
                    continue
                limit = self._link.budget
                is_earned = get_trust(node.author, node.id) > 0.5
                if not (is_earned or self._has_room(node.author)):
                    limit = 0
                if (
                    node.kind == Dispute.kind
                    and self._used >= limit
                    and self._try_prioritize(node.id, node.author)
                ):
                    limit = self._overdraft_limit
                self._choose(node.id, limit, OVER_BUDGET)

    def _is_outranked(self, opinion: KnowledgeNode, target_id: str) -> bool:
        """Return whether this bridge has forwarded an equally trusted opinion on the same side."""
        knowledge = self._peer.home[KnowledgeStore]
        edges = knowledge.get_incoming_links([target_id], (_EDGE_BY_KIND[opinion.kind],))[target_id]
        bridges = knowledge.get_bridges([edge.id for edge in edges])
        trust = self._appraiser.get_trust(opinion.author, opinion.id)
        return any(
            self._appraiser.get_trust(edge.author, edge.id) >= trust
            for edge in edges
            if self._peer.address in bridges[edge.id]
        )

    def _choose(self, item_id: str, limit: int, reason: str) -> None:
        """Choose an item if fewer than `limit` have crossed this week, or else defer it."""
        if item_id in self.chosen:
            return
        if self._used >= limit:
            # Budget is only released when a day leaves the window.
            self.deferred[item_id] = (self._age_ms // DAY_MS + 1) * DAY_MS, reason
        elif self._link.find_source(item_id) is None:
            self._defer(item_id, _UNPUBLISHED, 0)
        elif node := self._loaded.get(item_id) or self._remote.home.nodes.get(item_id):
            self.chosen[item_id] = node
            self._used += 1
            self._reserve.record(node.author)

    def _defer(self, item_id: str, reason: str, delay_ms: int) -> None:
        if not self._is_overdue(item_id):
            self.deferred[item_id] = self._age_ms + delay_ms, reason

    def _is_overdue(self, item_id: str) -> bool:
        return self._age_ms - self.due[item_id].since_ms >= MAX_PENDING_MS

    def _is_known(self, item_id: str) -> bool:
        """Return whether the destination has an item, or gets it in this tick."""
        return item_id in self.chosen or self._peer.home.nodes.get(item_id) is not None


def _rank_candidates(candidates: list[_Candidate]) -> list[_Candidate]:
    """Sort the best-endorsed candidates first. Among equals, the authors take turns."""
    turns = Counter[tuple[str, Support, bool]]()
    keys = {}
    for entry in sorted(candidates, key=lambda entry: entry.row_id):
        group = entry.author, entry.support, entry.is_backlog
        turns[group] += 1
        keys[entry.id] = not entry.is_backlog, entry.support, -turns[group], -entry.row_id
    return sorted(candidates, key=lambda entry: keys[entry.id], reverse=True)


class Appraiser:
    """Judges insights as the bridge's identity in their source cluster sees them, for one tick."""

    def __init__(self, peer: LocalPeer) -> None:
        self._knowledge = peer.home[KnowledgeStore]
        self._beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())
        stewards = map(peer.full_address, get_authorization(peer).mailboxes)
        self._address = peer.address
        self._stewards = set(stewards)

    def should_hold(
        self, insight: KnowledgeNode, edges: list[IncomingEdge], bridges: list[str]
    ) -> bool:
        """Return whether an insight's disputes or its author's reputation keep it from crossing.

        Args:
            insight: The insight.
            edges: The opinions on it.
            bridges: The bridges that brought it from a third cluster, if any.
        """
        author = insight.author
        evidence = self._beliefs.evidence
        expectation = evidence.get_author_reputation(author).expectation
        if bridges:
            best = max(evidence.get_author_reputation(bridge).expectation for bridge in bridges)
            expectation = min(expectation, best)
        overall = min(
            evidence.get_first_hand_reputation(author).expectation,
            evidence.get_reputation(author).expectation,
        )
        disputes = [edge for edge in edges if edge.link in _OPPOSING_EDGES]
        # Agents make mistakes, so one agent's dispute only accompanies the insight.
        is_doubted = len(disputes) > 1 or any(map(self._is_deliberate, disputes))
        support = self.measure_support(author, edges) if is_doubted else NO_SUPPORT
        return is_held(expectation, overall, self.get_trust(author, insight.id), support)

    def _is_deliberate(self, opinion: IncomingEdge) -> bool:
        """Return whether an opinion comes from the bridge or from a person."""
        node = self._knowledge.get(opinion.id)
        return opinion.author == self._address or (node is not None and node.item.head.is_by_user)

    def measure_support(self, author: str, edges: list[IncomingEdge]) -> Support:
        """Weigh other peers' opinions on an author's insight.

        The opinions that one bridge forwarded count once on each side, and no more than that bridge
        (LINK-6). Those with an unverified author do not count.
        """
        opinions = [edge for edge in edges if edge.author != author and edge.link != "retracts"]
        if not opinions:
            return NO_SUPPORT
        bridges = self._knowledge.get_bridges([edge.id for edge in opinions])
        endorsers: dict[str, float] = defaultdict(float)
        disputers: dict[str, float] = defaultdict(float)
        for edge in opinions:
            if self._beliefs.forwarded_authors.is_unverified(edge.id, edge.author):
                continue
            member = next(iter(bridges[edge.id]), edge.author)
            trust = min(self.get_trust(member, edge.id), self.get_trust(edge.author, edge.id))
            side = disputers if edge.link in _OPPOSING_EDGES else endorsers
            side[member] = max(side[member], trust)
        return compute_support(endorsers.values(), disputers.values())

    def get_trust(self, address: str, item_id: str) -> float:
        """Return the trust in the peer that wrote or forwarded an item, from 0 to 1."""
        return 1.0 if self._is_fully_trusted(address, item_id) else self._beliefs.get_trust(address)

    def _is_fully_trusted(self, address: str, item_id: str) -> bool:
        """Return whether an item comes from the bridge, or from a steward in person."""
        node = self._knowledge.get(item_id) if address in self._stewards else None
        return address == self._address or (node is not None and node.item.head.is_by_user)


def is_outdated(node: KnowledgeNode, edges: list[IncomingEdge], now_ms: int) -> bool:
    """Return whether an item has expired, or one of its edges shows that its author revised it."""
    item = node.item
    valid_until = item.body.valid_until if isinstance(item.body, Insight) else None
    return any(
        end is not None and end <= now_ms for end in (valid_until, item.head.expires)
    ) or any(edge.link == "supersedes" and edge.author == node.author for edge in edges)
