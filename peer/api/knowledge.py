"""`Peer` methods that search, list and explain the locally stored knowledge."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from peer.api.base import PeerBase
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.knowledge.provenance import Claim, ClaimExplanation, Provenance
    from peer.knowledge.recall import RecallResult, SizeFunction


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Discard a progress report."""


class KnowledgeApi(PeerBase):
    """`Peer` methods that query the local knowledge graph without using the shared folder."""

    def recall(
        self,
        query: str = "",
        *,
        topic: str | None = None,
        author: str | None = None,
        since: str | None = None,
        until: str | None = None,
        kinds: Iterable[str] = (),
        cluster: str | None = None,
        limit: int = 20,
        budget: int | None = None,
        hybrid: bool | None = None,
        embed_all: bool = False,
        private: bool = True,
        progress: Callable[[int, int, str], None] = _ignore_progress,
        size: SizeFunction | None = None,
    ) -> RecallResult:
        """Search the stored knowledge, best match first.

        Args:
            query: Plain words, of which not all have to match.
            topic: Return only items on this topic.
            author: Return only items by this peer, given as a name or an address.
            since: A time such as `7d`, or the cursor of an earlier result. With a cursor and no
                query, the items after the cursor are returned in order.
            until: Return only items up to this time.
            kinds: The item kinds to search: insight, answer, question or announcement, or the
                private records result, failure or decision. Defaults to all.
            cluster: Return only items from this cluster.
            limit: The maximum number of hits.
            budget: The maximum size of the whole result, in tokens of 3 UTF-8 bytes.
            hybrid: Add semantic search, which needs the `embed` extra. None uses it if it is
                installed, and falls back to full-text search with a logged warning if the model
                fails.
            embed_all: Compute all missing embeddings before searching.
            private: Also search the results and failures of tasks and the brain's decisions. They
                are never shown to a session that another peer has woken.
            progress: Called during long work with the completed count, the total and a label.
            size: Measures a result in bytes for `budget`. Defaults to the size of its JSON.

        Raises:
            UsageError: An argument is invalid.
            SomaError: `hybrid` is True and the `embed` extra is not installed.
        """
        from peer.core.clock import SystemClock
        from peer.core.validation import validate_topics
        from peer.governance.squads import load_own_squads
        from peer.knowledge.recall import KnowledgeSearch, Query

        if topic is not None:
            [topic] = validate_topics(topic)
        session = self.home.agent_sessions.get(self.caller.session_id or 0)
        request = Query(
            text=query,
            topic=topic,
            author=author,
            since=since,
            until=until,
            kinds=(kinds,) if isinstance(kinds, str) else tuple(kinds),
            cluster=cluster,
            limit=limit,
            budget_tokens=budget,
            semantic=hybrid,
            embed_all=embed_all,
            private=private and not (session and session.wake_depth),
        )
        has_squad_items = self.home.knowledge.has_squad_items()
        squads = load_own_squads(self.home, self.identity) if has_squad_items else ()
        search = KnowledgeSearch(self.home, self.address, SystemClock().wall_ms(), squads=squads)
        return search.run(request, progress, size or _measure_json_bytes)

    def topics(self) -> dict[str, int]:
        """Return the number of insights on each topic, largest first."""
        return self._provenance.count_topics()

    def knowledge(self, topics: str | Iterable[str], *, limit: int = 50) -> list[Claim]:
        """Return the claims on any of the given topics, best supported first.

        Expired, superseded and retracted claims come last. Contradicting claims are listed
        together.

        Args:
            topics: One topic or several.
            limit: The maximum number of claims.
        """
        from peer.core.validation import validate_topics

        valid_topics = validate_topics([topics] if isinstance(topics, str) else topics)
        return self._provenance.list_claims(valid_topics, limit)

    def why(self, id: str) -> ClaimExplanation:
        """Explain a claim: its origin, and every endorsement and dispute of it.

        Args:
            id: The claim's id or a prefix of it.

        Raises:
            NotFoundError: No item matches.
            UsageError: Several items match, or the item is not a claim.
        """
        from peer.storage.paths import get_home_root, list_identities

        explanation = self._provenance.explain_claim(id)
        home = get_home_root(self.folder)
        cluster = self.identity.cluster
        if all(
            identity.cluster == cluster for _, identity in list_identities(home, "peers", errors=[])
        ):
            return explanation
        from peer.gossip.status import list_forward_destinations

        return replace(
            explanation, forwarded=list_forward_destinations(home, cluster, explanation.id)
        )

    def muted(self) -> list[str]:
        """Return the muted topics, peer addresses and clusters (as `@cluster`)."""
        from peer.governance.muting import list_muted

        return list_muted(self.home)

    def mute(self, target: str, *, remove: bool = False) -> tuple[str, bool]:
        """Hide the items of a topic, a peer or a cluster, or show them again.

        Args:
            target: A topic, a peer or `@cluster`. A word that is a member's name means that peer.
            remove: Unmute the target instead.

        Returns:
            The normalized target, and whether the call changed anything.

        Raises:
            UsageError: The target is not a valid topic, peer or cluster name.
        """
        from peer.core.validation import validate_topics
        from peer.governance.authorization import get_authorization
        from peer.governance.muting import set_muted
        from soma_protocol import names

        try:
            if target.startswith("@"):
                names.check_cluster(target[1:])
            elif "@" in target:
                names.Address.parse(target)
            elif get_authorization(self.context).find_member(target) is not None:
                target = self.context.full_address(target)
            else:
                [target] = validate_topics(target)
        except RuleError as error:
            raise UsageError(f"{error.reason}; specify a topic, a peer or an @cluster") from error
        return target, set_muted(self.home, target, remove=remove)

    def graph(self, topics: str | Iterable[str] = (), *, limit: int = 200) -> dict[str, Any]:
        """Return the knowledge graph as nodes and typed edges, for the given topics or for all."""
        from peer.core.validation import validate_topics
        from peer.knowledge.graph import build_graph

        valid_topics = validate_topics([topics] if isinstance(topics, str) else topics)
        return build_graph(self._provenance, valid_topics, limit)

    @property
    def _provenance(self) -> Provenance:
        from peer.core.clock import SystemClock
        from peer.knowledge.provenance import Provenance
        from peer.knowledge.visibility import build_owner_beliefs

        return Provenance(build_owner_beliefs(self.home, self.identity, SystemClock().wall_ms()))


def _measure_json_bytes(result: RecallResult) -> int:
    import orjson

    return len(orjson.dumps(result.to_json()))
