"""Effects: the closed set of actions that a handler can request.

A handler returns effects as plain data, and `peer.tick.effects` applies them. A decision can
therefore be tested, rejected by policy, shown to the user and simulated.
"""

from __future__ import annotations

from typing import ClassVar, Literal

from soma_protocol.messages import Body
from soma_protocol.records import record

Level = Literal["info", "warn", "human"]


@record(kw_only=True)
class Send:
    """An effect that sends a direct message in reply to the item being handled.

    Attributes:
        to: The recipient's full address.
        body: The content of the message.
        acknowledgement: A reply for the handled item's author, sent if the message goes out without
            waiting for approval.
    """

    name: ClassVar[str] = "send"
    to: str
    body: Body
    acknowledgement: Body | None = None


@record(kw_only=True)
class Publish:
    """An effect that publishes an item to the local peer's feed."""

    name: ClassVar[str] = "publish"
    body: Body


@record(kw_only=True)
class StoreKnowledge:
    """An effect that adds the handled item to the knowledge graph, under additional topics."""

    name: ClassVar[str] = "remember"
    topics: tuple[str, ...]


@record(kw_only=True)
class RecordEvidence:
    """An effect that records the handled item as an endorsement or dispute of another item.

    Attributes:
        about: The id of the item that is endorsed or disputed.
        kind: The kind of the handled item.
    """

    name: ClassVar[str] = "record-evidence"
    about: str
    kind: str


@record(kw_only=True)
class Escalate:
    """An effect that raises a notice for the user.

    Attributes:
        text: The description of the problem.
        remedy: How to fix it.
        level: The urgency. `human` means that only a person can fix it.
        about: The id of the same author's earlier item about this problem, which this one replaces.
    """

    name: ClassVar[str] = "escalate"
    text: str
    remedy: str
    level: Level = "warn"
    about: str | None = None


@record(kw_only=True)
class DelegateAnswer:
    """An effect that lets an agent answer the handled question unless it is read first."""

    name: ClassVar[str] = "delegate"


@record(kw_only=True)
class HandleTask:
    """An effect that passes the handled task offer or task update to the task queue."""

    name: ClassVar[str] = "engage"


@record(kw_only=True)
class ResolveAlert:
    """An effect that marks the author's earlier alert, with item id `about`, as resolved."""

    name: ClassVar[str] = "settle"
    about: str


@record(kw_only=True)
class CountVote:
    """An effect that counts the handled proposal, vote or certificate.

    Its content counts only as far as its own signatures verify; see `soma_protocol.voting`.
    """

    name: ClassVar[str] = "count-vote"


@record(kw_only=True)
class RecordEscalation:
    """An effect that stores the handled item in a steward's mailbox as its topic's latest state.

    Attributes:
        topic: The key of the escalation, which is unique per author.
        resolved: Whether the author reports the problem as fixed.
    """

    name: ClassVar[str] = "enter"
    topic: str
    resolved: bool = False


Effect = (
    Send
    | Publish
    | StoreKnowledge
    | RecordEvidence
    | Escalate
    | DelegateAnswer
    | HandleTask
    | ResolveAlert
    | CountVote
    | RecordEscalation
)
