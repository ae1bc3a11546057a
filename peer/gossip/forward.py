"""Carrying: what my home in another cluster knows, and my cluster does not, I publish here.

Two identities of one private folder, each a member of another cluster, are a link; a steward of
each side says so in the roster. There is no dialogue and no state about anybody else: what the
other side lacks is a question to my own disk.

Rules: what was brought and how far I have looked are one transaction. Neither identity carries
while the other one may not act. What may cross by its merits `soma_protocol.relay` says.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.key_state import LINK_STARTED_PREFIX
from peer.gossip.audit import audit_other_bridges
from peer.gossip.budget import get_forwarding_budget
from peer.gossip.erasure import forward_erasures
from peer.gossip.link import Link, get_target_id, has_body, open_linked_identity
from peer.gossip.routing import route_messages
from peer.governance.authorization import get_authorization
from peer.governance.refresh import refresh_documents
from peer.governance.remote_members import publish_remote_rosters
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.muting import is_muted
from peer.knowledge.visibility import filter_visible
from peer.storage.knowledge import KnowledgeNode
from peer.storage.relays import PendingForward
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, ShareError
from soma_protocol.knowledge import OPINION_EDGES as OPINION_LINKS
from soma_protocol.knowledge import IncomingEdge
from soma_protocol.messages import KNOWLEDGE_KINDS, Answer, Dispute, Question, Relay, Retraction
from soma_protocol.relay import OPINION_KINDS, cluster_of, decide_forwarding, forwarding_weight

MAX_ITEMS_PER_TICK = 1_000  # at items of one other home, in a tick
MAX_PENDING_MS = 7 * DAY_MS  # for so long what was held back is looked at again
REVIEW_TICKS = 2  # of mine that everybody has to look at a claim before it leaves


def forward_knowledge(peer: Context, report: TickReport) -> None:
    """Bring to my cluster what my other identities know, as far as stewards and merits let it."""
    linked = get_authorization(peer).linked_clusters
    for cluster in {*peer.home.state.list_suffixes(LINK_STARTED_PREFIX)}.difference(linked):
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
    for cluster in linked:
        try:
            report.published += _forward_from_cluster(peer, cluster, linked)
        except HomeError as error:  # of my other self; what else there is to do goes on
            report.problems.append(f"nothing is carried from {cluster}: {error}")


def _forward_from_cluster(peer: Context, cluster: str, all_linked: tuple[str, ...]) -> int:
    """How many items of mine came of one link."""
    with open_linked_identity(peer, cluster) as other:
        if other is None or peer.home.state.get_text(LINK_STARTED_PREFIX + cluster) is None:
            _start_link(peer, cluster)
        if other is None or not _may_act(other):
            return 0
        link = Link(peer, other)
        with suppress(ShareError):  # first: by that its readers know who wrote the mail
            publish_remote_rosters(peer, other, all_linked)
        route_messages(link)
        count = forward_erasures(link)
        if link.may_publish(Relay.kind):
            count += _Forwarder(link).forward()
        if link.may_publish(Dispute.kind):
            count += audit_other_bridges(link)
        return count


def _may_act(other: Context) -> bool:
    """By the orders of now: my other identity may not have ticked since a halt."""
    with suppress(ShareError):  # a stick is away most of the time
        refresh_documents(other, fail_fast=True)
    return get_authorization(other).may_act


def _start_link(peer: Context, cluster: str) -> None:
    """The link begins here: nothing crosses that is known by now, or waited for one that ended."""
    state = peer.home.state
    newest = str(peer.home.knowledge.get_newest_row_id())
    if (state.get_text(LINK_STARTED_PREFIX + cluster), state.get_text(f"link:{cluster}")) != (
        newest,
        None,
    ):
        with peer.home.transaction(durable=False):
            _clear_link_state(peer, cluster)
            state.put(LINK_STARTED_PREFIX + cluster, newest)


def _clear_link_state(peer: Context, cluster: str) -> None:
    """A link has ended on one of its sides; inside a transaction."""
    peer.home.state.delete(LINK_STARTED_PREFIX + cluster)
    peer.home.state.delete(f"link:{cluster}")
    peer.home.relays.clear_pending(cluster)


class _Decision(NamedTuple):
    """What becomes of an item: it is brought now (`due_ms` None), looked at again, or never."""

    due_ms: int | None = None
    reason: str = ""
    drop: bool = False
    budget_exempt: bool = False  # it counts against no budget


_FORWARD = _Decision()
_FORWARD_EXEMPT = _Decision(budget_exempt=True)
_DROP = _Decision(drop=True)


class _Forwarder:
    """What crosses a link in this tick, and what has to wait."""

    def __init__(self, link: Link) -> None:
        peer = link.peer
        other = link.remote
        self.link = link
        self.peer = peer
        self.remote = other
        self.source = link.source
        self.lived_ms = peer.age_ms
        self.remote_beliefs = Beliefs(other.home, other.address, peer.clock.wall_ms())
        self.weights: dict[str, float] = {}
        self.forwarded_opinions: set[tuple[str, str]] = (
            set()
        )  # (claim, kind) of opinions that go in this tick
        self.bridges_by_id: dict[str, list[str]] = {}  # by whom, of what is from a third cluster
        self.visible_ids: set[str] = set()  # The due items that this cluster may see.
        self.stewards = {other.full_address(name) for name in get_authorization(other).mailboxes}

    def forward(self) -> int:
        """Look at what is new and at what is due; returns how many relays were published."""
        self._queue_lost_items()
        self._queue_new_items()
        relays = self.peer.home.relays
        due = {
            one.id: one for one in relays.list_due(self.source, self.lived_ms, MAX_ITEMS_PER_TICK)
        }
        if not due:
            return 0
        nodes = self.remote.home.knowledge.get_many(due)
        visible = filter_visible(self.remote, [self.peer.address], nodes.values())
        self.visible_ids = {node.id for node in visible}
        known = self.peer.home.knowledge.get_many(due)
        self.bridges_by_id = self.remote.home.knowledge.get_bridges(due)
        said = self.remote.home.knowledge.get_incoming_links(
            list(nodes), (*OPINION_LINKS, "answers")
        )
        chosen = list[tuple[KnowledgeNode, bool]]()
        later = list[tuple[str, int, str]]()
        gone = [id_ for id_ in due if id_ not in nodes]
        for id_, node in nodes.items():
            verdict = _DROP if id_ in known else self._decide(node, due[id_], said.get(id_, []))
            if verdict.drop or due[id_].since_ms + MAX_PENDING_MS <= self.lived_ms:
                gone.append(id_)
            elif verdict.due_ms is None:
                chosen.append((node, verdict.budget_exempt))
            else:
                later.append((id_, verdict.due_ms, verdict.reason))
        carried, left = self._split_by_budget(chosen)
        next_ms = self.lived_ms + self.peer.next_beat_ms
        later += [(node.id, next_ms, "there was no room for it today") for node in left]
        bundles, unready = self.link.build_relays(carried)
        later += [(id_, next_ms, "its page is not published yet") for id_ in unready]
        waiting = set(unready)
        gone += [node.id for node in carried if node.id not in waiting]  # brought, or too large
        with self.peer.home.transaction():
            self.link.publish(bundles)
            relays.postpone(self.source, later)
            relays.remove_pending(self.source, gone)
        return len(bundles)

    def _queue_lost_items(self) -> None:
        """What others brought and took back, and its author did not, I may still bring."""
        lost = self.peer.home.relays.list_withdrawn(self.peer.home.state.age_days - 7)
        there = [
            one.id for one in self.remote.home.knowledge.get_many(lost).values() if has_body(one)
        ]
        if there:
            with self.peer.home.transaction(durable=False):
                self.peer.home.relays.add_pending(self.source, there, self.lived_ms)

    def _queue_new_items(self) -> None:
        """Note what came to my other home since I looked last; nothing from before the link.

        That began there when my other self first ticked as one who may carry, so that nothing is
        lost that is published before I look.
        """
        state = self.peer.home.state
        name = f"link:{self.source}"
        newest = self.remote.home.knowledge.get_newest_row_id()
        epoch = self.remote.home.state.epoch
        after = self.remote.home.state.get_text(LINK_STARTED_PREFIX + self.peer.identity.cluster)
        # A home that went back in time gives its numbers a second time.
        if state.get_text(f"{name}:epoch") == epoch:
            after = state.get_text(name) or after
        if after is None or newest <= int(after):
            return
        nodes = self.remote.home.knowledge.list_public(int(after), MAX_ITEMS_PER_TICK)
        upto = nodes[-1].row_id if len(nodes) == MAX_ITEMS_PER_TICK else newest
        wanted = [node for node in nodes if self._is_forwardable(node)]
        with self.peer.home.transaction(durable=False):
            relays = self.peer.home.relays
            relays.add_pending(self.source, [node.id for node in wanted], self.lived_ms)
            spoken_of = {get_target_id(node) for node in wanted if node.kind in OPINION_KINDS}
            relays.add_pending(
                self.source, relays.filter_pending(self.source, spoken_of), self.lived_ms
            )
            state.put_all({name: upto, f"{name}:epoch": epoch})

    def _is_forwardable(self, node: KnowledgeNode) -> bool:
        """Whether an item is from elsewhere, and of a kind that crosses."""
        is_ours = cluster_of(node.author) == self.peer.identity.cluster
        return node.kind in KNOWLEDGE_KINDS and not is_ours and has_body(node)

    def _decide(
        self, node: KnowledgeNode, pending: PendingForward, edges: list[IncomingEdge]
    ) -> _Decision:
        """What becomes of an item that my cluster does not know."""
        if node.kind == Retraction.kind:
            claim = self.peer.home.knowledge.get(get_target_id(node))
            if claim is not None and claim.author == node.author:
                return _FORWARD_EXEMPT  # whatever is forbidden by now
        topics = self.remote.home.knowledge.get_topics([node.row_id]).get(node.row_id, [])
        if node.id not in self.visible_ids or is_muted(self.peer.home, node.author, topics):
            return _DROP
        if node.kind in OPINION_KINDS:
            return self._decide_opinion(node)
        is_superseded = any(
            link.link == "supersedes" and link.author == node.author for link in edges
        )
        is_answered = node.kind == Question.kind and any(one.link == "answers" for one in edges)
        if is_answered or is_superseded:
            return _DROP
        as_author = self.remote_beliefs.evidence.get_author_reputation
        brought = self.bridges_by_id.get(node.id)
        expectation = as_author(node.author).expectation
        if brought:
            expectation = min(expectation, max(as_author(one).expectation for one in brought))
        found = decide_forwarding(
            expectation,
            self.remote_beliefs.get_reputation(node.author).expectation,
            self._get_weight(node.author),
            [self._get_weight(one.author) for one in edges if one.link == "supports"],
            [
                self._get_weight(one.author)
                for one in edges
                if one.link in ("refutes", "supersedes")
            ],
        )
        if found == "held":
            return self._defer("more speaks against it, or its author, than for it")
        if found == "now" or (node.kind == Answer.kind and self._is_target_known(node)):
            return _FORWARD
        ready_ms = pending.since_ms + REVIEW_TICKS * self.peer.next_beat_ms
        is_ready = self.lived_ms >= ready_ms
        return _FORWARD if is_ready else _Decision(ready_ms, "so that others can look at it first")

    def _decide_opinion(self, node: KnowledgeNode) -> _Decision:
        """A word on a claim follows the claim; of each side the weightiest word does."""
        target = get_target_id(node)
        if not self._is_target_known(node):
            if self.peer.home.relays.filter_pending(self.source, [target]):
                return self._defer("it follows what it speaks of")
            return _DROP
        if node.kind == Retraction.kind:
            return _DROP  # of somebody else's words
        if (target, node.kind) in self.forwarded_opinions:
            return self._defer("another word on the same goes first")
        which = OPINION_LINKS[:1] if node.kind == "endorsement" else OPINION_LINKS[1:2]
        brought = self.peer.home.knowledge.get_incoming_links([target], which).get(target, [])
        mine = self.peer.home.knowledge.get_bridges([one.id for one in brought])
        told = [one.author for one in brought if self.peer.address in mine.get(one.id, ())]
        best = max((self.remote_beliefs.get_trust(author) for author in told), default=-1.0)
        if self.remote_beliefs.get_trust(node.author) <= best:
            return _DROP
        self.forwarded_opinions.add((target, node.kind))
        return _FORWARD

    def _is_target_known(self, node: KnowledgeNode) -> bool:
        """Whether my cluster knows what an item speaks of."""
        return self.peer.home.knowledge.get(get_target_id(node)) is not None

    def _defer(self, reason: str) -> _Decision:
        return _Decision(self.lived_ms + self.peer.next_beat_ms, reason)

    def _get_weight(self, author: str) -> float:
        if author not in self.weights:
            is_sure = author == self.remote.address or author in self.stewards
            trust = 1.0 if is_sure else self.remote_beliefs.get_reputation(author).lower_bound
            self.weights[author] = forwarding_weight(trust)
        return self.weights[author]

    def _split_by_budget(
        self, chosen: list[tuple[KnowledgeNode, bool]]
    ) -> tuple[list[KnowledgeNode], list[KnowledgeNode]]:
        """What there is room for, and the rest: questions first, and authors in turn."""
        brought = self.peer.home.relays.count_forwarded(
            self.peer.address, self.source, self.peer.home.state.age_days - 7
        )
        room = get_forwarding_budget(get_authorization(self.peer), self.source) - brought
        turns: dict[str, int] = defaultdict(int)
        ordered = []
        for node, _ in sorted(chosen, key=lambda one: one[0].row_id):
            turns[node.author] += 1
            ordered.append((node.kind != Question.kind, turns[node.author], node.row_id, node))
        free = {node.id for node, is_free in chosen if is_free}
        bound = [node for *_, node in sorted(ordered) if node.id not in free]
        go = [node for node, is_free in chosen if is_free] + bound[: max(room, 0)]
        return go, bound[max(room, 0) :]
