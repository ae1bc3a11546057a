"""`Peer` methods for reputation and finding experts."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.interfaces.handle import PeerHandle

if TYPE_CHECKING:
    from peer.interfaces.views.reputation import Expert, ReputationSummary


class ReputationApi(PeerHandle):
    """`Peer` methods for reputation scores and expert lookup."""

    def reputation(self, name: str | None = None) -> list[ReputationSummary]:
        """Return the reputation of all other peers, or of one peer with its evidence.

        A score follows from this peer's opinions, its agents' feedback, results of work,
        proofs of misbehaviour, and the capped opinions of trusted peers.

        Raises:
            NotFoundError: The name is unknown.
        """
        from peer.interfaces.views.reputation import describe_reputation, list_reputations

        if name is None:
            return list_reputations(self.local)
        return [describe_reputation(self.local, name)]

    def who_knows(self, topics: str | Iterable[str]) -> list[Expert]:
        """Return the contributors to the given topics, ranked by recent endorsements.

        Raises:
            UsageError: No topic is given, or a topic is invalid.
        """
        from peer.interfaces.views.reputation import list_experts
        from peer.kernel.base.validation import validate_topics
        from soma_protocol.errors import UsageError

        valid_topics = validate_topics(topics)
        if not valid_topics:
            raise UsageError("specify at least one topic")
        return list_experts(self.local, valid_topics)
