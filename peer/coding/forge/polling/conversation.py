"""Read and write the comments on one issue or pull request.

Each of our comments starts with a hidden marker. Before a comment is created, the existing ones are
searched for its marker, so that neither a crash nor a lost response causes a duplicate. The account
does not identify our comments, because the user may write with the same one.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any

from peer.coding.forge.clients.errors import NotFoundError
from peer.coding.forge.clients.records import Comment
from peer.coding.forge.clients.text import (
    clean_incoming,
    list_hidden_text,
    screen_outgoing,
)
from peer.coding.forge.clients.tokens import find_token
from peer.coding.forge.clients.uploads import list_files
from peer.coding.forge.polling import feedback_rules as rules
from peer.coding.forge.polling.context import PollContext
from peer.engines.omissions import Omission
from peer.home.secrets import SecretDetector
from peer.trust.governance.authorization import get_authorization
from soma_protocol import wire
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import record, replace

_MARKER_PREFIX = "<!-- peer"


@record(kw_only=True)
class FeedbackState:
    """The column `feedback` of an issue or a pull request.

    Attributes:
        handled: The IDs of our comments, and of all feedback that has gone to the agent.
        activity: The forge's value for the activity when the comments were last read.
        has_waiting_comments: Whether that read found feedback that the agent has not got.
        status_id: The ID of the status comment.
        status: Its text.
        is_unfinished: Whether the status must be corrected if the task is cancelled.
        rounds: The number of automatic returns.
        attempts_at_limit: The tasks' number of attempts when the user was asked, or 0.
        head: The pull request's head when it was last examined.
        pushed_head: Our latest push at that time.
        failing_since_ms: The local time at which a failure of that head was first seen, or 0.
        omissions: The parts of the issue and of the comments that the agent has not got.
    """

    handled: tuple[str, ...] = ()
    activity: str | None = None
    has_waiting_comments: bool = False
    status_id: str = ""
    status: str = ""
    is_unfinished: bool = False
    rounds: int = 0
    attempts_at_limit: int = 0
    head: str = ""
    pushed_head: str = ""
    failing_since_ms: int = 0
    omissions: tuple[Omission, ...] = ()


def parse_feedback(stored: str) -> FeedbackState:
    """Decode the column `feedback`."""
    return wire.trusted(FeedbackState, json.loads(stored))


def is_peer_comment(comment: Comment) -> bool:
    """Return whether a comment has any peer's marker, other than in a quotation."""
    return any(line.startswith(_MARKER_PREFIX) for line in comment.body.splitlines())


class Conversation:
    """The comments on an issue or a pull request during one poll. Methods may raise `ForgeError`.

    Args:
        context: The poll.
        number: The number of the issue or pull request.
        stored: Its column `feedback`.
        store: Writes that column inside a transaction.
    """

    def __init__(
        self,
        context: PollContext,
        number: int,
        stored: str,
        store: Callable[[str], None],
    ) -> None:
        self.context = context
        self.state = parse_feedback(stored)
        self._number = number
        self._store = store

    def stage(self, **changes: Any) -> None:
        """Change fields of the state inside the caller's transaction."""
        self.state = replace(self.state, **changes)
        self._store(json.dumps(wire.dump_changed(self.state)))

    def save(self, **changes: Any) -> None:
        """Change fields of the state, in a transaction that is skipped if nothing changes."""
        if replace(self.state, **changes) != self.state:
            with self.context.peer.home.transaction():
                self.stage(**changes)

    def post_once(self, key: str, text: str) -> Comment:
        """Post a comment, unless one with the same key exists, and return it."""
        body = self._build_body(key, text)
        marker = body.partition("\n")[0]
        for comment in self._comments:
            if comment.body.startswith(marker) and comment.author == self.context.account:
                return comment
        self.check_halt()
        return self.context.forge.create_comment(self._number, body)

    def set_status(self, text: str) -> None:
        """Create or edit the status comment, with the omissions. No change takes no request."""
        text = rules.append_omissions(text, self.state.omissions)
        if text == self.state.status:
            return
        self.save(status="")  # The text is unknown until the forge has responded.
        body = self._build_body("status", text)
        if self.state.status_id:
            with suppress(NotFoundError):  # A deleted comment is replaced.
                self._edit(self.state.status_id, body)
                self.save(status=text)
                return
        comment = self.post_once("status", text)
        if comment.body != body:
            self._edit(comment.id, body)
        self.save(status=text, status_id=comment.id, handled=(*self.state.handled, comment.id))

    def screen(self, text: str) -> str:
        """Return a text without secrets, mentions and closing keywords."""
        peer = self.context.peer
        token = find_token(self.context.forge.location, peer.folder) if peer.folder else ""
        return screen_outgoing(
            text, SecretDetector(peer, [self.context.repository.path], values=[token])
        )

    def check_halt(self) -> None:
        """Raise HumanNeededError if a halt has arrived since the poll began."""
        if not get_authorization(self.context.peer).may_act:
            raise HumanNeededError("this peer may not act now; see `peer status`")

    @cached_property
    def _comments(self) -> list[Comment]:
        return self.context.forge.list_comments(self._number)

    def read_requests(self) -> list[Comment]:
        """Return a pull request's new, cleaned requests, and store the rest as omissions."""
        imported, omissions = [], list(self.state.omissions)
        for original in (*self._comments, *self.context.forge.list_reviews(self._number)):
            if (
                original.id in self.state.handled
                or original.is_resolved
                or is_peer_comment(original)
            ):
                continue
            if not self.context.is_trusted(original.author, is_bot=original.is_bot):
                omissions.append(rules.UNTRUSTED_COMMENTS)
                continue
            comment = replace(original, body=clean_incoming(original.body))
            place = comment.url or f"comment {comment.id}"
            omissions += list_hidden_text(original.body, comment.body, place)
            if list_files(self.context.forge.location, original):
                subject = f"images and attachments in {place}"
                omissions.append(Omission("file", subject, "feedback is only text; describe them"))
            if comment.body and not rules.is_request(comment):
                reason = f"no order; ask for changes, or start a comment with `{rules.COMMAND}`"
                omissions.append(Omission("comment", place, reason))
            elif comment.body:
                imported.append(comment)
                if rules.is_too_long(comment):
                    omissions.append(Omission("truncation", f"the end of {place}", "too long"))
        self.save(omissions=tuple(dict.fromkeys(omissions)))
        return imported

    def _edit(self, comment_id: str, body: str) -> None:
        self.check_halt()
        self.context.forge.edit_comment(comment_id, body)

    def _build_body(self, key: str, text: str) -> str:
        return f"{_MARKER_PREFIX} {key} -->\n{self.screen(text)}"
