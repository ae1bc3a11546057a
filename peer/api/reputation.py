"""`Peer` methods for reputation, finding experts and mentoring."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.api.base import PeerBase

if TYPE_CHECKING:
    from peer.knowledge.mentoring.status import MentoringStatus
    from peer.mail.send import Sent
    from peer.views.reputation import Expert, ReputationSummary


class ReputationApi(PeerBase):
    """`Peer` methods for reputation scores, expert lookup and mentoring."""

    def reputation(self, name: str | None = None) -> list[ReputationSummary]:
        """Return the reputation of all other peers, or of one peer with its evidence.

        A score follows from this peer's opinions, its agents' feedback, the results of its tasks,
        proofs of misbehaviour, and the capped opinions of trusted peers.

        Raises:
            NotFoundError: The name is unknown.
        """
        from peer.views.reputation import describe_reputation, list_reputations

        if name is None:
            return list_reputations(self.local)
        return [describe_reputation(self.local, name)]

    def who_knows(self, topics: str | Iterable[str]) -> list[Expert]:
        """Return the contributors to the given topics, ranked by recent endorsements.

        Raises:
            UsageError: No topic is given, or a topic is invalid.
        """
        from peer.core.validation import validate_topics
        from peer.views.reputation import list_experts
        from soma_protocol.errors import UsageError

        valid_topics = validate_topics(topics)
        if not valid_topics:
            raise UsageError("specify at least one topic")
        return list_experts(self.local, valid_topics)

    def mentor(self) -> MentoringStatus:
        """Return this peer's mentor, the mentor's summary of what to learn, and its mentees.

        A mentor is an experienced peer that introduces a newcomer to the network's knowledge.
        """
        from peer.knowledge.mentoring.status import get_mentoring_status

        return get_mentoring_status(self.local)

    def ask_mentor(self, name: str | None = None) -> Sent:
        """Ask a peer to become this peer's mentor. The answer arrives in a later tick.

        A mentor sends a newcomer a summary of the knowledge to learn first.

        Args:
            name: The peer to ask. Defaults to the most knowledgeable peer that is alive.

        Raises:
            UsageError: This peer already has a mentor or an unanswered request.
            NotFoundError: There is no peer to ask.
        """
        from peer.knowledge.mentoring.relations import request_mentor

        return request_mentor(self.local, name)

    def decline_mentor(self, name: str | None = None) -> Sent | None:
        """Opt out of having a mentor, or of any mentoring relation with `name`.

        Returns:
            The message that notifies the affected peer, or None if no peer is affected.
        """
        from peer.knowledge.mentoring.relations import decline_mentoring

        return decline_mentoring(self.local, name)

    def end_mentoring(self, name: str) -> Sent:
        """End the relation with a mentor or mentee, and notify that peer.

        Raises:
            NotFoundError: The peer is neither a mentor nor a mentee.
        """
        from peer.knowledge.mentoring.relations import end_mentoring

        return end_mentoring(self.local, name)
