"""Carrying: what my home in another cluster knows, and my cluster does not, I publish here.

Two identities of one private folder, each a member of another cluster, are a link; a steward of
each side says so in the roster. There is no dialogue and no state about anybody else: what the
other side lacks is a question to my own disk.

Rules: what was brought and how far I have looked are one transaction. Neither identity carries
while the other one may not act. What may cross by its merits `protocol.relay` says.
"""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

from peer.core.context import Context
from peer.core.report import Report
from peer.delivery.own_key import LINK_BEGAN
from peer.governance.in_force import authorization
from peer.governance.members_abroad import show_members
from peer.governance.refresh import refresh_documents
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.muting import is_muted
from peer.knowledge.visibility import filter_visible
from peer.links.budget import weekly
from peer.links.checking import check_others
from peer.links.erasing import follow_erasures
from peer.links.link import Link, about, is_whole, other_identity
from peer.links.mail import hand_on
from peer.storage.knowledge import Node
from peer.storage.relays import Crossing
from protocol import DAY_MS
from protocol.errors import HomeError, ShareError
from protocol.knowledge import OPINIONS as OPINION_LINKS
from protocol.knowledge import Said
from protocol.messages import (
    KNOWLEDGE,
    Answer,
    Dispute,
    Question,
    Relay,
    Retraction,
)
from protocol.relay import (
    OPINIONS,
    cluster_of,
    fate,
    weight,
)

looks_max = 1_000  # at items of one other home, in a tick
kept_ms = 7 * DAY_MS  # for so long what was held back is looked at again
PERIODS = 2  # of mine that everybody has to look at a claim before it leaves


def carry(peer: Context, report: Report) -> None:
    """Bring to my cluster what my other identities know, as far as stewards and merits let it."""
    linked = authorization(peer).carries
    for cluster in {*peer.home.state.flags(LINK_BEGAN)}.difference(linked):
        with peer.home.transaction(durable=False):
            _forget(peer, cluster)
    for cluster in linked:
        try:
            report.published += _carry_from(peer, cluster, linked)
        except HomeError as error:  # of my other self; what else there is to do goes on
            report.problems.append(f"nothing is carried from {cluster}: {error}")


def _carry_from(peer: Context, cluster: str, linked: tuple[str, ...]) -> int:
    """How many items of mine came of one link."""
    with other_identity(peer, cluster) as other:
        if other is None or peer.home.state.text(LINK_BEGAN + cluster) is None:
            _begin(peer, cluster)
        if other is None or not _may_act(other):
            return 0
        link = Link(peer, other)
        with suppress(ShareError):  # first: by that its readers know who wrote the mail
            show_members(peer, other, linked)
        hand_on(link)
        count = follow_erasures(link)
        if link.may_publish(Relay.kind):
            count += _Carrier(link).carry()
        if link.may_publish(Dispute.kind):
            count += check_others(link)
        return count


def _may_act(other: Context) -> bool:
    """By the orders of now: my other identity may not have ticked since a halt."""
    with suppress(ShareError):  # a stick is away most of the time
        refresh_documents(other, hasty=True)
    return authorization(other).may_act


def _begin(peer: Context, cluster: str) -> None:
    """The link begins here: nothing crosses that is known by now, or waited for one that ended."""
    state, newest = peer.home.state, str(peer.home.knowledge.newest())
    if (state.text(LINK_BEGAN + cluster), state.text(f"link:{cluster}")) != (newest, None):
        with peer.home.transaction(durable=False):
            _forget(peer, cluster)
            state.put(LINK_BEGAN + cluster, newest)


def _forget(peer: Context, cluster: str) -> None:
    """A link has ended on one of its sides; inside a transaction."""
    peer.home.state.forget(LINK_BEGAN + cluster)
    peer.home.state.forget(f"link:{cluster}")
    peer.home.relays.end(cluster)


class _Verdict(NamedTuple):
    """What becomes of an item: it is brought now (`due_ms` None), looked at again, or never."""

    due_ms: int | None = None
    why: str = ""
    never: bool = False
    free: bool = False  # it counts against no budget


_NOW, _FREE, _NEVER = _Verdict(), _Verdict(free=True), _Verdict(never=True)


class _Carrier:
    """What crosses a link in this tick, and what has to wait."""

    def __init__(self, link: Link) -> None:
        peer, other = link.peer, link.other
        self.link, self.peer, self.other, self.source = link, peer, other, link.source
        self.lived_ms = peer.lived_ms
        self.there = Beliefs(other.home, other.address, peer.clock.wall_ms())
        self.weights: dict[str, float] = {}
        self.words: set[tuple[str, str]] = set()  # (claim, kind) of opinions that go in this tick
        self.brought: dict[str, list[str]] = {}  # by whom, of what is from a third cluster
        self.visible_ids: set[str] = set()  # The due items that this cluster may see.
        self.stewards = {other.full(name) for name in authorization(other).mailboxes}

    def carry(self) -> int:
        """Look at what is new and at what is due; returns how many relays were published."""
        self._find_lost()
        self._find_new()
        relays = self.peer.home.relays
        due = {one.id: one for one in relays.due(self.source, self.lived_ms, looks_max)}
        if not due:
            return 0
        nodes = self.other.home.knowledge.many(due)
        visible = filter_visible(self.other, [self.peer.address], nodes.values())
        self.visible_ids = {node.id for node in visible}
        known = self.peer.home.knowledge.many(due)
        self.brought = self.other.home.knowledge.carriers(due)
        said = self.other.home.knowledge.said_of(list(nodes), (*OPINION_LINKS, "answers"))
        chosen, later = list[tuple[Node, bool]](), list[tuple[str, int, str]]()
        gone = [id_ for id_ in due if id_ not in nodes]
        for id_, node in nodes.items():
            verdict = _NEVER if id_ in known else self._judge(node, due[id_], said.get(id_, []))
            if verdict.never or due[id_].since_ms + kept_ms <= self.lived_ms:
                gone.append(id_)
            elif verdict.due_ms is None:
                chosen.append((node, verdict.free))
            else:
                later.append((id_, verdict.due_ms, verdict.why))
        carried, left = self._within_budget(chosen)
        next_ms = self.lived_ms + self.peer.next_beat_ms
        later += [(node.id, next_ms, "there was no room for it today") for node in left]
        bundles, unready = self.link.relays(carried)
        later += [(id_, next_ms, "its page is not published yet") for id_ in unready]
        waiting = set(unready)
        gone += [node.id for node in carried if node.id not in waiting]  # brought, or too large
        with self.peer.home.transaction():
            self.link.publish(bundles)
            relays.put_off(self.source, later)
            relays.done(self.source, gone)
        return len(bundles)

    def _find_lost(self) -> None:
        """What others brought and took back, and its author did not, I may still bring."""
        lost = self.peer.home.relays.lost(self.peer.home.state.days_lived - 7)
        there = [one.id for one in self.other.home.knowledge.many(lost).values() if is_whole(one)]
        if there:
            with self.peer.home.transaction(durable=False):
                self.peer.home.relays.expect(self.source, there, self.lived_ms)

    def _find_new(self) -> None:
        """Note what came to my other home since I looked last; nothing from before the link.

        That began there when my other self first ticked as one who may carry, so that nothing is
        lost that is published before I look.
        """
        state, name = self.peer.home.state, f"link:{self.source}"
        newest, epoch = self.other.home.knowledge.newest(), self.other.home.state.epoch
        after = self.other.home.state.text(LINK_BEGAN + self.peer.identity.cluster)
        # A home that went back in time gives its numbers a second time.
        if state.text(f"{name}:epoch") == epoch:
            after = state.text(name) or after
        if after is None or newest <= int(after):
            return
        nodes = self.other.home.knowledge.published(int(after), looks_max)
        upto = nodes[-1].n if len(nodes) == looks_max else newest
        wanted = [node for node in nodes if self._may_cross(node)]
        with self.peer.home.transaction(durable=False):
            relays = self.peer.home.relays
            relays.expect(self.source, [node.id for node in wanted], self.lived_ms)
            spoken_of = {about(node) for node in wanted if node.kind in OPINIONS}
            relays.expect(self.source, relays.awaited(self.source, spoken_of), self.lived_ms)
            state.put_all({name: upto, f"{name}:epoch": epoch})

    def _may_cross(self, node: Node) -> bool:
        """Whether an item is from elsewhere, and of a kind that crosses."""
        is_ours = cluster_of(node.author) == self.peer.identity.cluster
        return node.kind in KNOWLEDGE and not is_ours and is_whole(node)

    def _judge(self, node: Node, crossing: Crossing, said: list[Said]) -> _Verdict:
        """What becomes of an item that my cluster does not know."""
        if node.kind == Retraction.kind:
            claim = self.peer.home.knowledge.get(about(node))
            if claim is not None and claim.author == node.author:
                return _FREE  # whatever is forbidden by now
        topics = self.other.home.knowledge.topics_of([node.n]).get(node.n, [])
        if node.id not in self.visible_ids or is_muted(self.peer.home, node.author, topics):
            return _NEVER
        if node.kind in OPINIONS:
            return self._judge_opinion(node)
        is_superseded = any(
            link.link == "supersedes" and link.author == node.author for link in said
        )
        is_answered = node.kind == Question.kind and any(one.link == "answers" for one in said)
        if is_answered or is_superseded:
            return _NEVER
        as_author = self.there.evidence.as_author
        brought = self.brought.get(node.id)
        expectation = as_author(node.author).expectation
        if brought:
            expectation = min(expectation, max(as_author(one).expectation for one in brought))
        found = fate(
            expectation,
            self.there.reputation(node.author).expectation,
            self._weight(node.author),
            [self._weight(one.author) for one in said if one.link == "supports"],
            [self._weight(one.author) for one in said if one.link in ("refutes", "supersedes")],
        )
        if found == "held":
            return self._later("more speaks against it, or its author, than for it")
        if found == "now" or (node.kind == Answer.kind and self._is_known(node)):
            return _NOW
        ready_ms = crossing.since_ms + PERIODS * self.peer.next_beat_ms
        is_ready = self.lived_ms >= ready_ms
        return _NOW if is_ready else _Verdict(ready_ms, "so that others can look at it first")

    def _judge_opinion(self, node: Node) -> _Verdict:
        """A word on a claim follows the claim; of each side the weightiest word does."""
        target = about(node)
        if not self._is_known(node):
            if self.peer.home.relays.awaited(self.source, [target]):
                return self._later("it follows what it speaks of")
            return _NEVER
        if node.kind == Retraction.kind:
            return _NEVER  # of somebody else's words
        if (target, node.kind) in self.words:
            return self._later("another word on the same goes first")
        which = OPINION_LINKS[:1] if node.kind == "endorsement" else OPINION_LINKS[1:2]
        brought = self.peer.home.knowledge.said_of([target], which).get(target, [])
        mine = self.peer.home.knowledge.carriers([one.id for one in brought])
        told = [one.author for one in brought if self.peer.address in mine.get(one.id, ())]
        best = max((self.there.trust(author) for author in told), default=-1.0)
        if self.there.trust(node.author) <= best:
            return _NEVER
        self.words.add((target, node.kind))
        return _NOW

    def _is_known(self, node: Node) -> bool:
        """Whether my cluster knows what an item speaks of."""
        return self.peer.home.knowledge.get(about(node)) is not None

    def _later(self, why: str) -> _Verdict:
        return _Verdict(self.lived_ms + self.peer.next_beat_ms, why)

    def _weight(self, author: str) -> float:
        if author not in self.weights:
            is_sure = author == self.other.address or author in self.stewards
            trust = 1.0 if is_sure else self.there.reputation(author).lower_bound
            self.weights[author] = weight(trust)
        return self.weights[author]

    def _within_budget(self, chosen: list[tuple[Node, bool]]) -> tuple[list[Node], list[Node]]:
        """What there is room for, and the rest: questions first, and authors in turn."""
        brought = self.peer.home.relays.count(
            self.peer.address, self.source, self.peer.home.state.days_lived - 7
        )
        room = weekly(authorization(self.peer), self.source) - brought
        turns: dict[str, int] = defaultdict(int)
        ordered = []
        for node, _ in sorted(chosen, key=lambda one: one[0].n):
            turns[node.author] += 1
            ordered.append((node.kind != Question.kind, turns[node.author], node.n, node))
        free = {node.id for node, is_free in chosen if is_free}
        bound = [node for *_, node in sorted(ordered) if node.id not in free]
        go = [node for node, is_free in chosen if is_free] + bound[: max(room, 0)]
        return go, bound[max(room, 0) :]
