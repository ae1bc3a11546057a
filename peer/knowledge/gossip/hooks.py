"""The places at which a bridge calls extensions, and the default routing of questions."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.gossip.link import Link
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.relay import cluster_of, linked_clusters


class QuestionRouter:
    """Decides which questions cross one link in one tick.

    A question may visit a limited number of clusters. This class divides its remaining visits
    evenly among the links of the source cluster, and looks for no answers.

    Attributes:
        visits: The visits of the questions that were routed over this link, by id.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._remote = link.remote
        self._destination = link.peer.identity.cluster
        self.visits: dict[str, int] = {}

    def route_question(self, question: KnowledgeNode) -> int:
        """Return this link's part of a question's visits, which is often none (QUERY-2)."""
        relays = self._remote.home.relays.list_first_relays(question.id)
        # Each bridge's copy counts, or one could stop a question by repeating it without visits.
        visits = max(self._route_copy(question, data) for data in relays or [b""])
        return self.visits.setdefault(question.id, visits) if visits else 0

    def _route_copy(self, question: KnowledgeNode, relay_data: bytes) -> int:
        """Divide the visits in one relay, or those of a local question if `relay_data` is empty."""
        visits, asker = limits.question_visits_max, question.author
        visited = {cluster_of(question.author)}
        if relay_data:
            relay = canonical.decode(relay_data)
            body = relay.get("body", {})
            path = body.get("path", ())
            visits, asker = min(body.get("visits", 0), visits - len(path) - 1), relay["author"]
            visited.update(map(cluster_of, path))
        if visits <= 0 or self._destination in visited:
            return 0
        return self.allot_visits(question, visits, visited, asker)

    def allot_visits(
        self, question: KnowledgeNode, visits: int, visited: Collection[str], asker: str
    ) -> int:
        """Return this link's part of the visits of one copy of a question.

        Args:
            question: The question.
            visits: The number of further clusters that the copy may reach.
            visited: The clusters through which it came.
            asker: The member that asked, or the bridge that brought the copy.
        """
        authorization = get_authorization(self._remote)
        members = filter(None, map(authorization.find_member, authorization.active_members))
        linked = {cluster for member in members for cluster in linked_clusters(member.roles)}
        branches = sorted({*linked, self._destination}.difference(visited))
        share, remainder = divmod(visits, len(branches))
        return share + (branches.index(self._destination) < remainder)

    def is_promising(self, question_id: str) -> bool:
        """Return whether a routed question is likely to be answered beyond this link."""
        return False

    def find_new_matches(self) -> list[str]:
        """Search the source for answers to the destination's questions, and return the new ids."""
        return []

    def iter_matches(self) -> Iterator[tuple[KnowledgeNode, str]]:
        """Yield each such question with the id of an answer, in the order of their priority."""
        return iter(())

    def save_matches(self) -> None:
        """Store the progress of the searches."""

    def save_routes(self) -> None:
        """Store what the routing has learned, in the transaction that forwards the items."""


class GossipHooks:
    """An extension's additions to the work of a bridge."""

    def open_router(self, link: Link) -> QuestionRouter | None:
        """Return a router that replaces the default one for a link."""
        return None

    def clear_link(self, peer: LocalPeer, cluster: str) -> None:
        """Delete the state of the link from a cluster, inside a transaction."""

    def finish_round(self, peer: LocalPeer) -> list[str]:
        """Write further files to the peer's cluster, even during a halt, and return problems."""
        return []
