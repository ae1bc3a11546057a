"""What handlers are given: an item, and a view of the world."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol

from soma_protocol.effect import Effect
from soma_protocol.expertise import ExpertCandidate
from soma_protocol.governance.documents import Goal
from soma_protocol.knowledge import Belief
from soma_protocol.mentoring import Mentorship, OnboardingDigest
from soma_protocol.messages import Item, Question
from soma_protocol.page import ALL
from soma_protocol.records import record


@record
class FoundClaim:
    """A claim that is known, and what may be believed of it."""

    item: Item
    belief: Belief


class HandlerView(Protocol):
    """A handler's view of the home. It returns only the items that the sender may see."""

    @property
    def address(self) -> str:
        """My own full address."""

    @property
    def goals(self) -> tuple[Goal, ...]:
        """What the stewards want of me: the goals in force, those of the widest scope first."""

    def get_goals(self, address: str) -> tuple[Goal, ...]:
        """What they want of somebody else (full address), as far as I know."""

    @property
    def is_mailbox(self) -> bool:
        """Whether I am the mailbox of a steward: a person reads here, and nobody else acts."""

    def search_claims(
        self,
        text: str,
        topics: Sequence[str],
        max_hits: int,
        *,
        author: str = "",
        exclude_author: str = "",
    ) -> list[FoundClaim]:
        """Find the insights that match a text and topics and that the sender may see, best first.

        Of `by` alone, where somebody is named, and never of `but` (full addresses).
        """

    @property
    def has_agent(self) -> bool:
        """Whether an agent answers here what I cannot."""

    def may_search_for(self, address: str) -> bool:
        """Whether I may look something up for somebody, who asked not too much in this hour."""

    def may_auto_reply_to(self, address: str) -> bool:
        """Whether I may still write to somebody (full address) by myself in this hour."""

    def find_experts(self, topics: Sequence[str]) -> list[ExpertCandidate]:
        """Who knows something about these topics, is a member and seems alive; not myself."""

    def list_announcements(self) -> list[Item]:
        """My own announcements that still stand, the newest first."""

    def list_mentorships(self) -> list[Mentorship]:
        """Who is my mentor, whom I guide, and how that stands now."""

    @property
    def age_ms(self) -> int:
        """How long my home has lived."""

    @property
    def mentees_max(self) -> int:
        """How many newcomers I am ready to guide at a time."""

    def build_onboarding_digest(
        self, topics: Sequence[str], recipient: str
    ) -> OnboardingDigest | None:
        """What `reader` (full address) should know first; None where I know nothing."""

    @property
    def votable_keys(self) -> Collection[str]:
        """The keys on whose value my cluster may agree, by the charter in force."""

    @property
    def agreed_values(self) -> Mapping[str, str]:
        """What my cluster agreed on: key → value."""


@record
class Received:
    """An item with its place in the world: `audience` is my address, or `all`.

    `cause`: where the item answers what I had asked by myself, the question for whose sake I did.
    """

    item: Item
    audience: str
    cause: Item | None = None


def is_direct_question(received: Received) -> bool:
    """Whether this is a question to me alone, for its author's own sake.

    Such a one is answered, also where nobody typed it.
    """
    body = received.item.body
    return received.audience != ALL and isinstance(body, Question) and body.asker is None


Handler = Callable[[Received, HandlerView], list[Effect]]


def combine_handlers(first: Handler, second: Handler) -> Handler:
    """A handler that wants what either wants, in this order; where one raises, nothing happens."""

    def handle(received: Received, view: HandlerView) -> list[Effect]:
        return [*first(received, view), *second(received, view)]

    return handle
