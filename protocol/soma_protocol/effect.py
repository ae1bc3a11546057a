"""Effects: the closed set of actions that a handler can request.

A handler returns effects as plain data, and `peer.service.tick.effects` applies them. A decision
can therefore be tested, rejected by policy, shown to the user and simulated.
"""

from __future__ import annotations

from typing import ClassVar

from soma_protocol.messages import Body, Severity
from soma_protocol.records import record


@record(kw_only=True)
class Send:
    """A message handler's request to send a direct reply to the message being handled.

    Attributes:
        to: The recipient's full address.
        body: The content of the message.
    """

    name: ClassVar[str] = "send"
    to: str
    body: Body


@record(kw_only=True)
class Publish:
    """A message handler's request to publish a message to all peers."""

    name: ClassVar[str] = "publish"
    body: Body


@record(kw_only=True)
class StoreKnowledge:
    """A message handler's request to store the message as knowledge."""

    name: ClassVar[str] = "store-knowledge"


@record(kw_only=True)
class Escalate:
    """A message handler's request to report a problem to the user.

    Attributes:
        text: The description of the problem.
        remedy: How to fix it.
        severity: The urgency. `critical` means that only a person can fix it.
        target: The id of the same author's earlier item on this problem, which this one replaces.
    """

    name: ClassVar[str] = "escalate"
    text: str
    remedy: str
    severity: Severity = "warn"
    target: str | None = None


@record(kw_only=True)
class ResolveAlert:
    """A message handler's request to mark the sender's earlier alert, `target`, as resolved."""

    name: ClassVar[str] = "resolve-alert"
    target: str


@record(kw_only=True)
class RecordEscalation:
    """A message handler's request to file a report to a steward as the latest on its topic.

    Attributes:
        topic: The key of the escalation, which is unique per author.
        resolved: Whether the author reports the problem as fixed.
    """

    name: ClassVar[str] = "record-escalation"
    topic: str
    resolved: bool = False


Effect = Send | Publish | StoreKnowledge | Escalate | ResolveAlert | RecordEscalation
