"""Store how far a chat has been read, and what is still to be sent in either direction.

It is one value for each user of a bot, which only the holder of `READ_LOCK` writes. An effect, the
cursor of its event and its reply can therefore be committed together. The owner's has the cursor.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from peer.channels.bots.base import Bot, Button, IncomingFile, OutgoingMessage
from peer.channels.bots.markup import Span
from peer.channels.state_keys import CHAT_PROGRESS
from peer.home.local_peer import LocalPeer
from peer.trust.people import Person


class Draft(NamedTuple):
    """A message of the user that has not been sent to an agent yet.

    Attributes:
        id: Identifies it in the data of a button.
        read_at_ms: The Unix time at which it was read.
        text: The text or the caption.
        is_forwarded: Whether someone else wrote it.
        files: Its files, which are still at the service.
        agent: The recipient, or "" until the user has chosen one.
        reply_to: The start of the ID of the message that it replies to, if any.
        failure_count: The number of failed attempts to send it.
        is_follow_up: Whether the previous message had the same recipient.
        quote: The passage to which it refers.
    """

    id: str
    read_at_ms: int
    text: str
    is_forwarded: bool
    files: Sequence[IncomingFile]
    agent: str
    reply_to: str
    failure_count: int = 0
    is_follow_up: bool = False
    quote: str = ""


class Progress(NamedTuple):
    """The stored state of a chat.

    Attributes:
        cursor: The cursor of the last event that was handled.
        drafts: The unsent messages to agents, oldest first.
        replies: The unsent replies to the user, oldest first. They have no files.
        sent_part_count: The number of parts of the first reply that were sent.
        retry_at_ms: The Unix time before which the service wants no reply.
        agent: The agent to which the user last wrote.
        last_messages: The ID of each agent's last unanswered message at that time.
        decided: The latest approvals that buttons have decided, each as its ID and time.
        corrections: By `identify_approval`, the user's new text for each field of an approval.
        prompts: By an approval's short ID, the `hash_field` of the field whose new text is awaited,
            or "" while the user chooses the field. The question about a rule's term has one too.
        terms: By `identify_approval`, the user's answers so far about the fields of a new rule.
        batches: By the ID in the data of a button, the approvals that it decides together, each as
            `identify_approval` and `hash_corrections`.
        restored_at: The time of the latest restore before which all events were passed over, or 0.
        unconfirmed: The ID, user and handle of the last event, until the service knows of it.
        lease: The fields of the bot's `Lease` at the last look.
    """

    cursor: str = ""
    drafts: Sequence[Draft] = ()
    replies: Sequence[OutgoingMessage] = ()
    sent_part_count: int = 0
    retry_at_ms: int = 0
    agent: str = ""
    last_messages: Mapping[str, str] = {}
    decided: Sequence[str] = ()
    corrections: Mapping[str, Mapping[str, str]] = {}
    prompts: Mapping[str, str] = {}
    terms: Mapping[str, Mapping[str, str]] = {}
    batches: Mapping[str, Sequence[str]] = {}
    restored_at: int = 0
    unconfirmed: Sequence[str] = ()
    lease: Sequence[Any] = ()


class Chat:
    """The chat of one bot with one user, on the machine that reads it.

    Attributes:
        person: The name of the invited person who writes in it, or "" for the owner.
    """

    def __init__(self, peer: LocalPeer, bot: Bot) -> None:
        self.peer = peer
        self.bot = bot
        self.person = ""
        self._owner_chat: Chat | None = None
        account = bot.account
        self._key = CHAT_PROGRESS[f"{account.service}/{account.bot_id}/{account.user}"]

    def open_for(self, person: Person) -> Chat:
        """Return the chat of this bot with an invited person. A new invitation starts it anew."""
        chat = Chat(self.peer, self.bot.open_chat(person.user))
        chat.person, chat._owner_chat = person.name, self
        chat._key = CHAT_PROGRESS[f"person/{person.name}/{person.invited_at}"]
        return chat

    def load(self) -> Progress:
        """Return the stored state."""
        stored = Progress(**json.loads(self.peer.home.state.get(self._key) or "{}"))
        drafts = [
            draft._replace(files=[*map(IncomingFile._make, draft.files)])
            for draft in map(Draft._make, stored.drafts)
        ]
        replies = [
            reply._replace(
                buttons=[*map(Button._make, reply.buttons)], spans=[*map(Span._make, reply.spans)]
            )
            for reply in map(OutgoingMessage._make, stored.replies)
        ]
        return stored._replace(drafts=drafts, replies=replies)

    def save(self, *new_replies: OutgoingMessage, **changes: Any) -> None:
        """Change attributes of the state and queue replies, in the open transaction if any."""
        with self.peer.home.db.atomic(durable=True):
            if self._owner_chat and "cursor" in changes:
                names = {"cursor", "unconfirmed"} & changes.keys()
                self._owner_chat.save(**{name: changes.pop(name) for name in names})
            progress = self.load()._replace(**changes)
            progress = progress._replace(replies=[*progress.replies, *new_replies])
            self.peer.home.state.put(self._key, json.dumps(progress._asdict()))


class Outcome:
    """Commits one step of a chat with exactly one reply, which the step may improve later."""

    def __init__(self, chat: Chat, **changes: Any) -> None:
        """Begin a step that will make some changes to the `Progress`."""
        self._chat = chat
        self._changes = changes | {"replies": chat.load().replies}

    def commit(self, reply: OutgoingMessage | None = None, **changes: Any) -> None:
        """Store the step as done, with further changes. A later call replaces the reply."""
        self._chat.save(*filter(None, [reply]), **self._changes | changes)
