"""The record of something that needs the user, which views list and channels send."""

from __future__ import annotations

from typing import Literal

from peer.home.extension_points import list_manifests
from peer.home.text import JsonModel
from soma_protocol.messages import Severity
from soma_protocol.records import record

ActionTrait = Literal[
    "needs_user",  # The user has to act even if the item is not critical.
    "prominent",  # The status screen shows it among the critical items.
    "unquoted",  # It may quote any peer, so a briefing shows only its kind.
    "identified",  # Its subject is an ID, which a briefing shows too.
]


@record
class ActionItem(JsonModel):
    """An open problem, question or request; `peer.interfaces.views.action_items` builds the list.

    Attributes:
        kind: The cause, such as `question` or the kind of a stored problem.
        subject: Distinguishes the items of one kind, such as a short ID or a peer's name.
        severity: `info`, `warn`, or `critical` if the user is also sent a notification.
        text: The description, which may quote agents and other peers.
        remedy: The suggested next step.
        since: The time at which the item arose.
        sender: The peer that it comes from, which may be the local one.
        id: The id of the message behind it, if any.
        report_count: The number of times that the sender has escalated it.
        tasks: The ids of the pieces of work that it stands for, if it combines several.
    """

    kind: str
    subject: str
    severity: Severity
    text: str
    remedy: str
    since: str
    sender: str
    id: str | None = None
    report_count: int = 1
    tasks: tuple[str, ...] = ()

    @property
    def needs_user(self) -> bool:
        """Whether the user has to act, as opposed to only being informed."""
        is_blocking = self.kind in ("question", "remote_task", "stalled_routine")
        return self.severity == "critical" or is_blocking or self.has_trait("needs_user")

    def has_trait(self, trait: ActionTrait) -> bool:
        """Return whether an extension's `action_traits` list the item's kind under a trait."""
        return any(self.kind in each.action_traits.get(trait, ()) for each in list_manifests())
