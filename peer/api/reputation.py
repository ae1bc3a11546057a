"""`Peer.reputation` and its kin: whom to rely on, who knows about something, who guides whom."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.api.identity import PeerBase

if TYPE_CHECKING:
    from peer.knowledge.mentoring.relations import MentoringStatus
    from peer.mail.send import Sent
    from peer.views.reputation import Expert, ReputationSummary


class ReputationApi(PeerBase):
    """What others are worth to this peer, by what it saw of them."""

    def reputation(self, name: str | None = None) -> list[ReputationSummary]:
        """How far this peer relies on all others, or on one, then with every piece of evidence.

        Only its own experience counts: what it said itself of what others signed, and proofs. The
        word of others is listed and counts nothing. NotFoundError for an unknown name.
        """
        from peer.views.reputation import describe_reputation, list_reputations

        return (
            list_reputations(self.context)
            if name is None
            else [describe_reputation(self.context, name)]
        )

    def who_knows(self, topics: str | Iterable[str]) -> list[Expert]:
        """Who contributed to these topics: those first whom others vouched for most, and lately."""
        from peer.core.validation import validate_topics
        from peer.views.reputation import list_experts
        from soma_protocol.errors import UsageError

        about = validate_topics(topics)
        if not about:
            raise UsageError("name at least one topic")
        return list_experts(self.context, about)

    def mentor(self) -> MentoringStatus:
        """Who guides this peer, what it was told to know first, and whom it guides."""
        from peer.knowledge.mentoring.relations import get_mentoring_status

        return get_mentoring_status(self.context)

    def ask_mentor(self, name: str | None = None) -> Sent:
        """Ask somebody, or whoever knows most and is alive, to be the mentor of this peer.

        The answer comes with one of the next ticks. UsageError where there is a mentor already, or
        somebody has not answered yet; NotFoundError where nobody can be asked.
        """
        from peer.knowledge.mentoring.relations import request_mentor

        return request_mentor(self.context, name)

    def decline_mentor(self, name: str | None = None) -> Sent | None:
        """Want no mentor, or have nothing to do with `name`: neither ask nor guide it.

        Whom it concerns is told; None where that is nobody.
        """
        from peer.knowledge.mentoring.relations import decline_mentoring

        return decline_mentoring(self.context, name)

    def end_mentoring(self, name: str) -> Sent:
        """It is over with a mentor or a mentee, who is told; NotFoundError where it is neither."""
        from peer.knowledge.mentoring.relations import end_mentoring

        return end_mentoring(self.context, name)
