"""Decide whether a question crosses a link, by comparing the source cluster's branches.

A bridge also records which branch claimed to have each answer, and later checks whether the claimed
insight came from there. A branch that often delivers nothing, or junk, loses its traffic (QUERY-5).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from functools import cached_property
from hashlib import sha256

from peer.extensions.collective.state_keys import (
    ANNOUNCED_SKETCH_HASH,
    FETCHED_SKETCH_HASH,
    LINK_CLAIMS,
    SKETCH_FILE,
)
from peer.extensions.collective.summaries import list_bridge_links, list_summaries
from peer.extensions.collective.wire.branches import (
    Branch,
    Claim,
    Route,
    decode_sketches,
    find_unreliable_branches,
    list_claim_filters,
    split_visits,
)
from peer.extensions.collective.wire.limits import sketches_bytes_max
from peer.extensions.collective.wire.sketch import is_saturated, merge_sketches
from peer.extensions.collective.wire.summary import is_inside
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import state_keys
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.gossip.hooks import QuestionRouter
from peer.knowledge.gossip.link import Link
from peer.knowledge.questions.history import is_discredited, is_disputed
from peer.knowledge.questions.lookup import match_stored_insights
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, allows
from soma_protocol import canonical
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    RuleError,
    ShareDeniedError,
    UnknownKeyError,
)
from soma_registry import layout

CLAIM_DUE_DAYS = 4  # The time that a branch has to deliver.
CLAIM_KEPT_DAYS = 30
MAX_OPEN_CLAIMS = 4  # Per branch and asker. A sample is enough, and each costs a search.
MAX_CLAIMS = 1_000
_MAX_RETRY_TICKS = 32


def fetch_sketches(peer: LocalPeer) -> None:
    """Store the files of sketches that the cluster's bridges have newly announced.

    A file that differs from its announcement is read again with exponential backoff.

    Raises:
        ShareError: The shared folder is unavailable.
    """
    state = peer.home.state
    for bridge in list(state.list_suffixes(ANNOUNCED_SKETCH_HASH)):
        announced_key = ANNOUNCED_SKETCH_HASH[bridge]
        fetched_key = FETCHED_SKETCH_HASH[bridge]
        digest, _, first_tick = (state.get(announced_key) or "").partition(" ")
        if bridge == peer.name or digest == state.get(fetched_key):
            continue
        if not (digest and list_bridge_links(peer, bridge)):
            with peer.home.transaction(durable=False):
                for key in (announced_key, fetched_key, SKETCH_FILE[bridge]):
                    state.delete(key)
            continue
        waited_ticks = state.get(state_keys.TICK) - int(first_tick)
        if waited_ticks.bit_count() > 1 and waited_ticks % _MAX_RETRY_TICKS:
            continue
        with suppress(
            MissingError, ShareDeniedError, UnknownKeyError, RuleError, *INVALID_FILE_ERRORS
        ):
            data = peer.share.read(layout.sketches_path(bridge), sketches_bytes_max)
            if sha256(data).hexdigest() == digest:
                with peer.home.transaction(durable=False):
                    state.put(SKETCH_FILE[bridge], data)
                    state.put(fetched_key, digest)


class Router(QuestionRouter):
    """Routes the questions in a link's source cluster by its sketches, for one tick."""

    def __init__(self, link: Link) -> None:
        super().__init__(link)
        self._home = link.peer.home
        self._claims_key = LINK_CLAIMS[link.source]
        self._stored_claims = self._home.state.get(self._claims_key) or b"{}"
        self._routes: dict[str, Route] = {}

    @cached_property
    def branches(self) -> dict[str, Branch]:
        """The source cluster's branches, by linked cluster."""
        remote = self._remote
        sketches = defaultdict[str, list[bytes]](list)
        links, credible_links = set[str](), set[str]()
        for bridge in sorted(get_authorization(remote).active_members):
            granted = list_bridge_links(remote, bridge)
            links |= granted
            address = remote.full_address(bridge)
            is_bridge = granted and allows(remote, Action.FORWARD, address)
            if not is_bridge or is_discredited(remote, address):
                continue
            with suppress(RuleError):
                data = remote.home.state.get(SKETCH_FILE[bridge])
                for name, sketch in (decode_sketches(data, granted) if data else {}).items():
                    if is_saturated(sketch):
                        granted.remove(name)
                    else:
                        sketches[name].append(sketch)
                credible_links |= granted
        credible_links -= find_unreliable_branches(self._claims.values())
        clusters = defaultdict[str, set[str]](set)
        for stored in list_summaries(remote):
            if not stored.is_withdrawn:
                clusters[stored.entry.route[0]].update(stored.entry.route)
        return {
            name: Branch(
                merge_sketches(sketches[name]) if name in sketches else None,
                len(clusters[name]),
                is_parent=is_inside(remote.identity.cluster, name),
                is_unreliable=name not in credible_links,
            )
            for name in sorted(links)
        }

    @cached_property
    def _claims(self) -> dict[str, Claim]:
        """The recent claims by question id, with a verdict on those that are due."""
        knowledge = self._remote.home.knowledge
        claims = {}
        for question_id, row in canonical.decode(self._stored_claims).items():
            claim = Claim(*row)
            age_days = self._home.state.age_days - claim.day
            if age_days > CLAIM_KEPT_DAYS:
                continue
            if claim.insight_ids is not None or age_days < CLAIM_DUE_DAYS:
                claims[question_id] = claim
            elif question := knowledge.get(question_id):
                ids = self._list_delivered_ids(claim, question)
                claims[question_id] = claim._replace(filters=(), insight_ids=ids)
        all_ids = {item_id for claim in claims.values() for item_id in claim.insight_ids or ()}
        edges = knowledge.get_incoming_links(all_ids, ("refutes",))
        for question_id, claim in claims.items():
            ids = [item_id for item_id in claim.insight_ids or () if edges.get(item_id)]
            if ids and not claim.is_refuted and self._is_refuted(question_id, ids):
                claims[question_id] = claim._replace(is_refuted=True)
        return claims

    def _list_delivered_ids(self, claim: Claim, question: KnowledgeNode) -> list[str]:
        """Return the claimed insights that came from the branch and have a credible author."""
        remote = self._remote
        nodes = [node for node, _ in match_stored_insights(remote, question)]
        sources = remote.home.relays.get_source_clusters([node.id for node in nodes])
        return [
            node.id
            for node in nodes
            if claim.branch in sources.get(node.id, ())
            and claim.covers(node.text)
            and not self._link.source_authors.is_unverified(node.id, node.author)
            and not is_discredited(remote, node.author)
        ]

    def _is_refuted(self, question_id: str, insight_ids: list[str]) -> bool:
        """Return whether the asker or a reliable peer has disputed one of these insights."""
        knowledge = self._remote.home.knowledge
        question = knowledge.get(question_id)
        return is_disputed(self._remote, insight_ids) or any(
            not self._link.source_authors.is_unverified(edge.id, edge.author)
            for edges in knowledge.get_incoming_links(insight_ids, ("refutes",)).values()
            for edge in edges
            if question and edge.author == question.author
        )

    def allot_visits(
        self, question: KnowledgeNode, visits: int, visited: Collection[str], asker: str
    ) -> int:
        """Return this link's part of the visits, by how well each branch's sketch matches."""
        branches = {name: branch for name, branch in self.branches.items() if name not in visited}
        routes = split_visits(question.text, visits, branches)
        if routes and len(branches) > 1:
            best = max(routes, key=lambda name: routes[name].share)
            if routes[best].share > 0:
                self._record_claim(question, best, asker)
        route = routes.get(self._destination, Route())
        self._routes[question.id] = max(route, self._routes.get(question.id, route))
        return route.visits

    def is_promising(self, question_id: str) -> bool:
        """Return whether this link's sketch matches a question, or it leads to the parent."""
        route = self._routes.get(question_id, Route())
        return route.visits > 0 and (route.share > 0 or self.branches[self._destination].is_parent)

    def _record_claim(self, question: KnowledgeNode, branch: str, asker: str) -> None:
        open_count = sum(
            (claim.branch, claim.asker, claim.insight_ids) == (branch, asker, None)
            for claim in self._claims.values()
        )
        if open_count >= MAX_OPEN_CLAIMS or len(self._claims) >= MAX_CLAIMS:
            return
        if filters := list_claim_filters(question.text, self.branches[branch].sketch or b""):
            claim = Claim(branch, asker, self._home.state.age_days, filters)
            self._claims.setdefault(question.id, claim)

    def save_routes(self) -> None:
        """Store the claims if they have changed. Must be called inside a transaction."""
        data = canonical.encode({key: list(claim) for key, claim in self._claims.items()})
        if data != self._stored_claims:
            self._home.state.put(self._claims_key, data)
