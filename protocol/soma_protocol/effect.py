"""Effects: what a handler may ask for. A closed set of values; one module of the peer applies them.

A decision is data, so it can be tested, refused by policy, shown to a person and simulated.
Nothing here does anything.
"""

from __future__ import annotations

from typing import ClassVar, Literal

from soma_protocol.messages import Body
from soma_protocol.records import record

Level = Literal["info", "warn", "human"]


@record(kw_only=True)
class Send:
    """Write a message to `to` (full address), in reply to the item that is being handled.

    `then`: what the author of that item is told, once the message goes without having to wait.
    """

    name: ClassVar[str] = "send"
    to: str
    body: Body
    acknowledgement: Body | None = None


@record(kw_only=True)
class Publish:
    """Publish an item to everybody who follows me."""

    name: ClassVar[str] = "publish"
    body: Body


@record(kw_only=True)
class StoreKnowledge:
    """The item that is being handled is known from now on, as one about these topics, too."""

    name: ClassVar[str] = "remember"
    topics: tuple[str, ...]


@record(kw_only=True)
class RecordEvidence:
    """The author of the item that is being handled vouches for, or contradicts, `about`.

    Which of them it does, and about what, the item itself says; `kind` is its kind.
    """

    name: ClassVar[str] = "record-evidence"
    about: str
    kind: str


@record(kw_only=True)
class Escalate:
    """A person should know; `human`: and only a person can mend it.

    `about`: the item of the same author that told of the same before, and whose place this takes.
    """

    name: ClassVar[str] = "escalate"
    text: str
    remedy: str
    level: Level = "warn"
    about: str | None = None


@record(kw_only=True)
class DelegateAnswer:
    """An agent answers the question that is being handled, unless somebody reads it first."""

    name: ClassVar[str] = "delegate"


@record(kw_only=True)
class HandleTask:
    """The item that is being handled is a task for me, or tells of one."""

    name: ClassVar[str] = "engage"


@record(kw_only=True)
class ResolveAlert:
    """The author of the item that is being handled says that its trouble `about` is over."""

    name: ClassVar[str] = "settle"
    about: str


@record(kw_only=True)
class CountVote:
    """The published item that is being handled proposes, votes, or proves what was agreed on.

    What it says counts as far as its own signatures bear it out; see `soma_protocol.voting`.
    """

    name: ClassVar[str] = "count-vote"


@record(kw_only=True)
class RecordEscalation:
    """In a steward's mailbox: the item is what its author has to say of `matter` from now on."""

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
