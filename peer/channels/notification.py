"""A notification, and the places at which extensions add to notifications and chats.

A critical action item becomes a notification, and an operation with the caller `chat` becomes a
chat command, so most extensions need nothing from this module. `ChatHooks` is for the rest.

A tick of a machine with notification targets loads the subclasses, so their modules import little.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.home.text import one_line, truncate

if TYPE_CHECKING:
    from peer.home.action_item import ActionItem
    from peer.home.local_peer import LocalPeer
    from peer.trust.approvals.store import Approval

_MAX_LINE_CHARS = 500
_MAX_QUOTE_CHARS = 6_000


class NotificationFile(NamedTuple):
    """An attachment of a message that a notification reports.

    Attributes:
        name: The file name that its sender chose.
        size_bytes: The size of its content.
        read: Returns the content, or raises `SomaError` if this machine does not have it.
    """

    name: str
    size_bytes: int
    read: Callable[[], bytes]


class Notification(NamedTuple):
    """A text for the user.

    Attributes:
        key: Identifies the event. A channel receives each key once.
        text: The plain text, which may quote agents and other peers. A message is quoted in full.
        item: The action item that it reports, if any.
        reply: The command and the short ID that a reply in a chat stands for, if any.
        is_chat_only: Whether it goes to no target but the chat in this machine's settings.
        senders: The addresses of the other machines whose news it is. It then goes only to the
            targets in this machine's settings that they do not all serve.
        agent: The name of the user's agent that wrote the message or asks for the approval.
        message_id: The full ID of the message that it reports, if any.
        files: That message's attachments, which `text` does not mention.
        approval: The approval that it reports, if the user can decide it. `text` has all of it.
        recipient: The name of the machine to which the message is addressed, if there is one.
        is_question: Whether the message is a question.
        at_ms: The Unix time of an event, or 0 for a condition. A target that was added later does
            not get the event, unless it has an `item`.
        is_urgent: Whether it is sent during quiet hours.
        is_seen: Whether the user has read it elsewhere, so that it counts as sent.
        held_until_ms: If it must not be sent yet, the Unix time at which to look again.
        actions: One line for each action that the message reports, which `text` only counts.
        person: The invited person who gets it, instead of the user.
        stops: The agents that take no turns for the reason that it reports.
        resumes: The agent that works again. Only a target that has heard of its stop gets it.
    """

    key: str
    text: str
    item: ActionItem | None = None
    reply: str = ""
    is_chat_only: bool = False
    senders: frozenset[str] = frozenset()
    agent: str = ""
    message_id: str = ""
    files: tuple[NotificationFile, ...] = ()
    approval: Approval | None = None
    recipient: str = ""
    is_question: bool = False
    at_ms: int = 0
    is_urgent: bool = False
    is_seen: bool = False
    held_until_ms: int = 0
    actions: tuple[str, ...] = ()
    person: str = ""
    stops: tuple[str, ...] = ()
    resumes: str = ""

    @property
    def action_text(self) -> str:
        """The actions on lines that start with a tag. A text with such a line is always quoted."""
        return "\n".join(f"[action] {line}" for line in self.actions)


class ChatCommand(NamedTuple):
    """A command of a chat that is not derived from an operation.

    Attributes:
        arguments: The name of each of its arguments.
        summary: Its sentence in the help.
        run: Takes the peer, the text after the command and the message's ID, and returns the
            reply. It may get a message again after a crash, and may raise `SomaError`.
    """

    arguments: Sequence[str]
    summary: str
    run: Callable[[LocalPeer, str, str], str]


class Activity(NamedTuple):
    """An extension's unfinished work, as far as it matters to notifications.

    Attributes:
        may_stall: Whether it can come to need the user although nothing changes in the home.
        lacks_standby: Whether another machine's work would stop if this one failed.
    """

    may_stall: bool = False
    lacks_standby: bool = False


class ChatHooks:
    """An extension's part in notifications and in a chat."""

    def summarize_news(self, peer: LocalPeer) -> str:
        """Return a text that changes when there may be a new notification. It must be cheap."""
        return ""

    def revise_notifications(
        self, peer: LocalPeer, notifications: list[Notification]
    ) -> list[Notification]:
        """Return the complete list, which starts with one for each critical action item."""
        return notifications

    def assess_activity(self, peer: LocalPeer) -> Activity:
        """Describe the unfinished work about which this machine may have to notify."""
        return Activity()

    def list_directories(self, peer: LocalPeer) -> Sequence[str]:
        """Return the directories whose secrets must be masked in all texts for the user."""
        return ()

    def list_commands(self) -> Mapping[str, ChatCommand]:
        """Return further commands by their first word, such as `/show`."""
        return {}


def build_item_notification(item: ActionItem) -> Notification:
    """Return the notification for an action item."""
    text = one_line(item.text, _MAX_LINE_CHARS)
    key = f"{item.kind}:{item.subject} {text}"
    if item.kind == "paused_agent":  # Further agents that pause for the same reason are no news.
        key = f"{item.kind}:{text.partition(': ')[2]}"
    reply = f"/reply {item.id[:8]}" if item.kind == "message" and item.id else ""
    return Notification(key, f"! {text}\n→ {one_line(item.remedy, _MAX_LINE_CHARS)}", item, reply)


def quote_text(text: str, max_chars: int | None = _MAX_QUOTE_CHARS) -> str:
    """Put each line of untrusted text on a new line after `|`, up to a length if one is given."""
    quoted = "".join(f"\n| {row}" for row in text.splitlines())
    return quoted if max_chars is None else truncate(quoted, max_chars)
