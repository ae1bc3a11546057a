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
from typing import Any, NamedTuple

from peer.extensions.engines.omissions import Omission
from peer.extensions.forge.clients.errors import NotFoundError
from peer.extensions.forge.clients.records import Comment
from peer.extensions.forge.clients.text import (
    clean_incoming,
    list_hidden_text,
    screen_outgoing,
)
from peer.extensions.forge.clients.tokens import find_token
from peer.extensions.forge.clients.uploads import list_files
from peer.extensions.forge.polling import feedback_rules as rules
from peer.extensions.forge.polling.context import PollContext
from peer.kernel.base.secrets import SecretDetector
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
        status_key: The key in its marker, which names the label event and the task of an issue.
        claimed_task: The latest task that was confirmed to be the only one for its label event.
        is_unfinished: Whether the status must be corrected if the task is cancelled.
        question: The attempt whose question was posted last.
        question_id: That comment's ID.
        question_ms: Its time on the forge's clock.
        rounds: The number of automatic returns.
        answers: The number of answers that were passed on.
        attempts_at_limit: The tasks' number of attempts when the user was asked, or 0.
        head: The pull request's head when it was last examined.
        pushed_head: Our latest push at that time.
        failing_since_ms: The local time at which a failure of that head was first seen, or 0.
        comparison_key: Identifies the base commit and the runs that `base_failures` applies to.
        base_failures: The names of the jobs that fail on the base.
        base_pending: The names of the head's failed jobs that are still pending there.
        is_base_next: Whether the next poll reads the checks of the base instead of the head.
        conflict_key: Identifies the head and the base that git has last tried to merge.
        has_conflict: Whether they conflict.
        omissions: The parts of the issue and of the comments that the agent has not got.
    """

    handled: tuple[str, ...] = ()
    activity: str | None = None
    has_waiting_comments: bool = False
    status_id: str = ""
    status: str = ""
    status_key: str = "status"
    claimed_task: str = ""
    is_unfinished: bool = False
    question: str = ""
    question_id: str = ""
    question_ms: int = 0
    rounds: int = 0
    answers: int = 0
    attempts_at_limit: int = 0
    head: str = ""
    pushed_head: str = ""
    failing_since_ms: int = 0
    comparison_key: str = ""
    base_failures: tuple[str, ...] = ()
    base_pending: tuple[str, ...] = ()
    is_base_next: bool = False
    conflict_key: str = ""
    has_conflict: bool = False
    omissions: tuple[Omission, ...] = ()


class Claim(NamedTuple):
    """The ID of the task that a watcher has started for an issue, and that watcher's account."""

    task: str
    account: str


def parse_feedback(stored: str) -> FeedbackState:
    """Decode the column `feedback`."""
    return wire.trusted(FeedbackState, json.loads(stored))


def is_peer_comment(comment: Comment) -> bool:
    """Return whether a comment has any peer's marker, other than in a quotation."""
    return any(line.startswith(_MARKER_PREFIX) for line in comment.body.splitlines())


def list_status_comments(context: PollContext, number: int) -> list[Comment]:
    """Return the status comments that any peer has written on an issue with a trusted account."""
    return [
        comment
        for comment in context.forge.list_comments(number)
        if comment.body.startswith(f"{_MARKER_PREFIX} status ")
        if comment.author == context.account
        or context.is_trusted(comment.author, is_bot=comment.is_bot)
    ]


def find_claim(context: PollContext, number: int, label_event: str) -> Claim | None:
    """Return the claim in an issue's first trusted status comment for a label event."""
    prefix = f"{_MARKER_PREFIX} status {label_event} "
    for comment in list_status_comments(context, number):
        if comment.body.startswith(prefix):
            return Claim(comment.body.removeprefix(prefix).partition(" ")[0], comment.author)
    return None


class Conversation:
    """The comments on an issue or a pull request during one poll. Methods may raise `ForgeError`.

    Args:
        context: The poll.
        number: The number of the issue or pull request.
        stored: Its column `feedback`.
        store: Writes that column inside a transaction.
        has_reviews: Whether it is a pull request.
    """

    def __init__(
        self,
        context: PollContext,
        number: int,
        stored: str,
        store: Callable[[str], None],
        *,
        has_reviews: bool = False,
    ) -> None:
        self.context = context
        self.state = parse_feedback(stored)
        self._number = number
        self._store = store
        self._has_reviews = has_reviews

    def stage(self, **changes: Any) -> None:
        """Change fields of the state inside the caller's transaction."""
        self.state = replace(self.state, **changes)
        self._store(json.dumps(wire.dump_changed(self.state)))

    def save(self, **changes: Any) -> None:
        """Change fields of the state, in a transaction that is skipped if nothing changes."""
        if replace(self.state, **changes) != self.state:
            with self.context.peer.home.transaction():
                self.stage(**changes)

    def read_requests(self) -> list[Comment]:
        """Return the cleaned new comments of trusted accounts that ask for something."""
        return self._import_comments(self._list_new_comments(), only_requests=True)

    def read_replies(self, *, only_requests: bool) -> list[Comment]:
        """Return the cleaned new comments of trusted people that follow the posted question."""
        # Times have a resolution of one second, so the order of the list decides a tie.
        ids = [comment.id for comment in self._comments]
        question_id = self.state.question_id
        earlier_ids = ids[: ids.index(question_id)] if question_id in ids else []
        replies = [
            comment
            for comment in self._list_new_comments()
            if comment.created_ms >= self.state.question_ms
            and comment.id not in earlier_ids
            and not comment.is_bot
        ]
        return self._import_comments(replies, only_requests=only_requests)

    def post_question(self, attempt_id: str, text: str) -> None:
        """Post the question of an attempt, unless that has been done."""
        if self.state.question != attempt_id:
            comment = self.post_once(f"question {attempt_id}", text)
            self.save(
                question=attempt_id,
                question_id=comment.id,
                question_ms=comment.created_ms,
                handled=(*self.state.handled, comment.id),
                activity=None,
            )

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
        body = self._build_body(self.state.status_key, text)
        if self.state.status_id:
            with suppress(NotFoundError):  # A deleted comment is replaced.
                self._edit(self.state.status_id, body)
                self.save(status=text)
                return
        comment = self.post_once(self.state.status_key, text)
        if comment.body != body:
            self._edit(comment.id, body)
        self.save(status=text, status_id=comment.id, handled=(*self.state.handled, comment.id))

    def claim(self, label_event: str, task_id: str, status: str) -> Claim | None:
        """Name a task in the status comment, and return any earlier claim of another watcher."""
        if self.state.claimed_task == task_id:
            return None
        first = find_claim(self.context, self._number, label_event)
        if first is None:
            self.save(status_key=f"status {label_event} {task_id}", status="")
            self.set_status(status)
            first = find_claim(self.context, self._number, label_event)
        if first and first.task != task_id:
            return first
        self.save(claimed_task=task_id)
        return None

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

    def _list_new_comments(self) -> list[Comment]:
        reviews = self.context.forge.list_reviews(self._number) if self._has_reviews else []
        return [
            comment
            for comment in (*self._comments, *reviews)
            if comment.id not in self.state.handled
            and not (comment.is_resolved or is_peer_comment(comment))
        ]

    def _import_comments(self, comments: list[Comment], *, only_requests: bool) -> list[Comment]:
        """Return the cleaned comments for the agent, and store the rest as omissions."""
        imported, omissions = [], list(self.state.omissions)
        for original in comments:
            if not self.context.is_trusted(original.author, is_bot=original.is_bot):
                omissions.append(rules.UNTRUSTED_COMMENTS)
                continue
            comment = replace(original, body=clean_incoming(original.body))
            place = comment.url or f"comment {comment.id}"
            omissions += list_hidden_text(original.body, comment.body, place)
            if list_files(self.context.forge.location, original):
                subject = f"images and attachments in {place}"
                omissions.append(Omission("file", subject, "feedback is only text; describe them"))
            if comment.body and only_requests and not rules.is_request(comment):
                reason = "taken as approval or a bot's command; request changes in a new comment"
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
