"""The handler interface: a received item and a read-only view go in, and effects come out."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from soma_protocol.effect import Effect
from soma_protocol.knowledge import Belief
from soma_protocol.messages import Item, Question
from soma_protocol.page import ALL
from soma_protocol.records import record


@record
class FoundInsight:
    """A search result: a stored insight and the local peer's belief in it.

    Attributes:
        authors: The full addresses of all peers that published this text, the item's author first.
        date: The time at which it was written, as a phrase for a quotation.
        objections: A line for each trusted peer that disputes it.
    """

    item: Item
    belief: Belief
    authors: tuple[str, ...]
    date: str
    objections: tuple[str, ...] = ()


class HandlerView(Protocol):
    """A message handler's read-only view of the local peer, limited to what the sender may see."""

    @property
    def address(self) -> str:
        """The local peer's full address."""

    @property
    def is_mailbox(self) -> bool:
        """Whether the local peer is a mailbox: a peer whose messages a steward reads in person."""

    def find_answer(self, question: Question, *, own_only: bool = False) -> FoundInsight | None:
        """Return the one insight that answers a question and that the sender may see, or None.

        With `own_only`, the result is None unless the local peer wrote that insight.
        """

    @property
    def has_agent(self) -> bool:
        """Whether the local peer is an agent, which answers questions in its turns."""

    def may_search_for(self, address: str) -> bool:
        """Return whether a peer is within its hourly rate limit for knowledge searches."""

    def may_auto_reply_to(self, address: str) -> bool:
        """Return whether the hourly rate limit allows another automatic message to a peer."""


@record
class Received:
    """An incoming message (item) as it is passed to the function that handles its kind.

    Attributes:
        item: The item.
        audience: The local peer's address for a direct message, or `all` for a published item.
    """

    item: Item
    audience: str


def is_direct_question(received: Received) -> bool:
    """Return whether an item is a question sent directly to the local peer and not forwarded.

    Such a question is answered even if it was generated automatically.
    """
    body = received.item.body
    return received.audience != ALL and isinstance(body, Question) and body.asker is None


Handler = Callable[[Received, HandlerView], list[Effect]]


def combine_handlers(first: Handler, second: Handler) -> Handler:
    """Return a message handler that runs two handlers and requests the actions of both.

    If either raises, none of those actions (effects) apply.
    """

    def handle(received: Received, view: HandlerView) -> list[Effect]:
        return [*first(received, view), *second(received, view)]

    return handle
