"""`Peer` methods that send messages, publish items and withdraw them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from peer.interfaces.handle import PeerHandle
from peer.kernel.base.caller import get_agent_name, require_user
from peer.kernel.extension_points import list_hooks
from soma_protocol import canonical
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.kernel.mail.attachments import AttachmentSource
    from peer.kernel.mail.cancel import Cancelled
    from peer.kernel.mail.erase import Erased
    from peer.kernel.mail.replies import Stage
    from peer.kernel.mail.send import Kind, Sent
    from peer.kernel.mail.wake_report import NotWoken
    from soma_protocol.messages import Body, Severity


class OutboxApi(PeerHandle):
    """`Peer` methods that send direct messages and publish items to all peers."""

    def send(
        self,
        to: str | Iterable[str],
        text: str | Body | Sequence[str | Body],
        *,
        kind: Kind = "note",
        topics: Iterable[str] = (),
        reply_to: str | None = None,
        priority: int = 2,
        expires_ms: int | None = None,
        attach: Sequence[str] = (),
        encrypt: bool = False,
        wait: Stage | None = None,
        timeout: float = 60.0,
    ) -> Sent:
        """Send a message to one or more peers, or to `all`.

        The message is stored durably in the home before this returns. If validation fails, nothing
        is stored.

        Args:
            to: The recipients' names, or `all`. `NAME/SESSION` addresses one agent session of a
                peer, which may be this one. `squad:NAME` addresses the other members of a squad.
            text: The text, a body such as `Note` or `Question`, or a list of them. Sending a list
                is much faster than one call per message.
            kind: The item kind to use for plain texts.
            topics: The topics of plain texts.
            reply_to: The id, or id prefix, of the item that this message replies to.
            priority: From 0 (most urgent) to 4.
            expires_ms: The time to live, in milliseconds. Defaults to 30 days.
            attach: Paths of files to attach.
            encrypt: Fail for a broadcast or on an unencrypted network, and permit credentials in
                the message. An encrypted network encrypts every message without this.
            wait: Block until the message is "received" or "processed" by every recipient, or has an
                "answer".
            timeout: The maximum time to wait, in seconds.

        Returns:
            The outcome, whose `ids` can be passed to `wait`, `trace` and `cancel`.

        Raises:
            NotFoundError: A recipient, or a session of this peer, is unknown.
            HumanNeededError: The peer is paused or halted.
            UsageError: An argument is invalid, or a file cannot be attached.
            TimedOutError: The wait timed out. Delivery continues.
        """
        from peer.kernel.mail.send import build_message_body, send_items, validate_body

        names = [to] if isinstance(to, str) else list(to)
        if "all" in names and (wait is not None or len(names) > 1):
            raise UsageError(
                "`all` cannot be combined with other recipients or with waiting; broadcasts "
                "reach every peer and are not acknowledged"
            )
        if not 0 <= priority <= 4:
            raise UsageError(f"invalid priority {priority}; use 0 (most urgent) to 4")
        texts = text if isinstance(text, Sequence) and not isinstance(text, str) else [text]
        if not texts:
            raise UsageError("no message to send; pass at least one text")
        bodies = [
            build_message_body(kind, content, topics)
            if isinstance(content, str)
            else validate_body(content)
            for content in texts
        ]
        if not all(isinstance(content, str) for content in texts):
            require_user(self.caller, "send a prepared body instead of a text")
        parent = self.home.messages.get(reply_to) if reply_to else None
        sent = send_items(
            self.local,
            names,
            bodies,
            priority=priority,
            expires_ms=expires_ms,
            re=parent.id if parent else None,
            thread=parent.thread if parent else None,
            files=_make_file_sources(attach),
            encrypt=encrypt,
        )
        if wait is not None:
            self.wait(sent.ids, wait, timeout)
        return sent

    def explain_wakes(self, sent: Sent, *, is_reply: bool = False) -> list[NotWoken]:
        """Return the recipients of a new message that will wake no agent, each with the reason.

        Args:
            sent: The result of `send` or `reply`.
            is_reply: Whether it is a reply. A reply to a person is not meant to wake an agent.
        """
        from peer.kernel.mail.wake_report import explain_sent

        return explain_sent(self.local, sent, is_reply=is_reply)

    def wait(
        self,
        ids: Sequence[str],
        stage: Stage = "processed",
        timeout: float = 60.0,
        on_poll: Callable[[], object] = lambda: None,
    ) -> None:
        """Block until every given message has reached a delivery stage.

        The agents of this machine are ticked meanwhile, unless its service does that.

        Args:
            ids: The ids of sent messages.
            stage: "received", "processed" or "answer". While waiting for an answer, the peer ticks
                to receive it.
            timeout: The maximum time to wait, in seconds.
            on_poll: Called every few seconds.

        Raises:
            TimedOutError: A message did not reach the stage in time.
        """
        from peer.kernel.base.validation import validate_timeout
        from peer.kernel.mail.replies import wait_for_stage

        def receive() -> None:
            from peer.service.ticks.runner import run_monitored_tick

            with suppress(ShareError):  # The shared folder may return before the timeout.
                run_monitored_tick(self.local)

        def sleep(seconds: float) -> None:
            from peer.service.ticks.agents import tick_unattended_agents

            with suppress(ShareError):
                tick_unattended_agents(self.local)
            on_poll()
            time.sleep(seconds)

        wait_for_stage(self.local, ids, stage, validate_timeout(timeout), sleep, receive)

    def reply(self, id: str, text: str, *, only: bool = False, squad: bool = False) -> Sent:
        """Reply to an item in its thread, and mark the item as read.

        Args:
            id: The item's id or a prefix of it.
            text: The reply.
            only: Send only to the item's author. By default, a reply to a forwarded question also
                goes to the original asker that the author names.
            squad: Send also to the squad to which the item was sent.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is this peer's own, or is a publication from another cluster that
                is not a question.
        """
        from peer.kernel.base.validation import validate_text
        from peer.kernel.mail.replies import send_reply

        return send_reply(self.local, id, validate_text(text), sender_only=only, to_squad=squad)

    def share(
        self,
        text: str,
        *,
        topics: Iterable[str] = (),
        confidence: float = 0.5,
        supersedes: Iterable[str] = (),
        repository: str | None = None,
        squad: str | None = None,
        everywhere: bool = False,
    ) -> Sent:
        """Publish an insight, a statement that other peers can endorse or dispute.

        Args:
            text: The insight.
            topics: Its topics.
            confidence: The probability that it is true, from 0 to 1.
            supersedes: Ids or id prefixes of the insights that it replaces.
            repository: The repository that it applies to: a git URL, an identifier such as
                `github.com/team/shop`, or a directory. Defaults to that of `caller`, which only the
                command line and the MCP server set.
            squad: One of this peer's squads, to which it applies.
            everywhere: Whether it applies to all repositories, whichever the caller is in.

        Returns:
            The result of publishing. Its `repository` and `squad` are the insight's scope.

        Raises:
            NotFoundError: An id is unknown.
            UsageError: The scope is invalid.
        """
        from peer.kernel.mail.publication import extend_superseded
        from peer.kernel.mail.replies import resolve_id_prefixes
        from peer.kernel.mail.send import build_insight
        from peer.knowledge.hooks import KnowledgeHooks
        from peer.knowledge.insights.scope import resolve_repository, resolve_squad

        superseded_ids = extend_superseded(self.local, resolve_id_prefixes(self.local, supersedes))
        for item_id in superseded_ids:
            self._check_may_withdraw(item_id, "supersede")
        body = build_insight(
            text,
            topics,
            confidence,
            supersedes=superseded_ids,
            repository=resolve_repository(self.local, repository, everywhere=everywhere),
            squad=resolve_squad(self.local, squad, superseded_ids),
        )
        if superseded_ids:
            from peer.knowledge.insights.curation.editing import complete_replacement

            body = complete_replacement(self.local, body)
        with ExitStack() as stack:
            for hooks in list_hooks(KnowledgeHooks):
                body = stack.enter_context(hooks.prepare_insight(self.local, body))
            sent = self._publish(body)
        return replace(sent, repository=body.repository, squad=body.squad)

    def ask(
        self,
        text: str,
        *,
        topics: Iterable[str] = (),
        first: Iterable[str] | None = None,
        squad: str | None = None,
    ) -> Sent:
        """Publish a question to all peers. Answers arrive in the inbox.

        The question is about the repository of `caller`, if it has one.

        Args:
            text: The question.
            topics: Its topics.
            first: Up to three peers to ask first, in order. Defaults to the likeliest to know.
            squad: One of this peer's squads, if only its members should get the question.

        Returns:
            The result of publishing. Its `preferred_peers` lists those peers, and its `answer` is
            the answer that this home already has, if any.
        """
        from peer.knowledge.insights.scope import resolve_repository
        from peer.knowledge.questions.asking import ask_question

        repository = resolve_repository(self.local, None, everywhere=False)
        return ask_question(
            self.local,
            text,
            topics=topics,
            preferred_peers=first,
            repository=repository,
            squad=squad,
        )

    def announce(self, text: str, *, topics: Iterable[str] = (), goals: Iterable[str] = ()) -> Sent:
        """Publish what this peer is working on.

        Args:
            text: A description of the work.
            topics: Its topics.
            goals: The ids of the stewards' goals that the work serves.

        Returns:
            The sent item. Its `goal_warning` is "no-goal" if goals exist and the work serves none
            of them, or "unknown-goal" if a given goal is not in effect. The item is published in
            both cases.
        """
        from peer.kernel.mail.send import build_announcement
        from peer.trust.governance.authorization import get_authorization

        body = build_announcement(text, topics, goals)
        sent = self._publish(body)
        return replace(
            sent, goal_warning=get_authorization(self.local).policy.check_goals(body.goals)
        )

    def alert(self, text: str, *, severity: Severity = "warn") -> Sent:
        """Publish an alert about this peer's health, with severity "info", "warn" or "critical"."""
        from peer.kernel.mail.send import build_alert

        return self._publish(build_alert(text, severity))

    def resolve_alert(self, id: str, text: str = "resolved") -> Sent:
        """Publish that the problem in one of this peer's earlier alerts is resolved.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is not an alert that this peer published.
        """
        from peer.kernel.mail.replies import resolve_alert

        self._check_may_withdraw(id, "resolve")
        return resolve_alert(self.local, id, text)

    def endorse(self, id: str) -> Sent:
        """Publish an endorsement of another peer's item, given its id or a prefix of it.

        Endorsing an answer that arrived as a direct message accepts it and notifies only its
        author.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is neither an answer nor another peer's publication.
        """
        from soma_protocol.messages import Endorsement

        return self._send_opinion(id, Endorsement())

    def dispute(self, id: str, reason: str) -> Sent:
        """Publish a dispute of another peer's item.

        Disputing an answer that arrived as a direct message notifies only its author.

        Args:
            id: The item's id or a prefix of it.
            reason: Why the item is wrong.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is neither an answer nor another peer's publication.
        """
        from peer.kernel.mail.send import build_dispute

        return self._send_opinion(id, build_dispute(reason))

    def retract(self, id: str, *, reason: str = "") -> Sent | Cancelled:
        """Publish a retraction of one of this peer's items, so that it no longer counts.

        An item that is still waiting for a steward's approval is cancelled instead.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is a direct message or belongs to another peer.
        """
        from peer.kernel.mail.replies import retract_item

        self._check_may_withdraw(id, "retract")
        return retract_item(self.local, id, reason)

    def cancel(self, id: str) -> Cancelled:
        """Cancel a message that has not been signed into a page yet, or dismiss an expired one.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item belongs to another peer.
            SomaError: The message is already signed and may have been read.
        """
        from peer.kernel.base.clock import SystemClock
        from peer.kernel.mail.cancel import cancel_message

        self._check_may_withdraw(id, "cancel")
        return cancel_message(self.home, id, SystemClock().wall_ms())

    def erase(self, id: str) -> Erased:
        """Erase the content of a published item from the shared folder and from every home.

        Raises:
            NotFoundError: The id is unknown.
            UsageError: The item is a direct message or belongs to another peer.
        """
        from peer.kernel.mail.erase import erase_item

        self._check_may_withdraw(id, "erase")
        return erase_item(self.local, id)

    def _check_may_withdraw(self, id: str, verb: str) -> None:
        """Refuse an agent that wants to withdraw an item of its user. Lessons are agents' work."""
        from peer.knowledge.hooks import KnowledgeHooks

        message = self.home.messages.get(id)
        for hooks in list_hooks(KnowledgeHooks):
            if reason := hooks.protected_kinds.get(message.kind):
                require_user(self.caller, f"{verb} {message.id[:8]}, {reason}")
        if message.is_local and message.has_content and not message.agent:
            body = canonical.decode(message.data).get("body") or {}
            if not (message.kind == "insight" and body.get("task")):
                require_user(self.caller, f"{verb} {message.id[:8]}, which no agent wrote")

    def _publish(self, body: Body) -> Sent:
        from peer.kernel.mail.send import send_items

        return send_items(self.local, ["all"], [body])

    def _send_opinion(self, id: str, body: Body) -> Sent:
        from peer.kernel.mail.replies import resolve_opinion_target
        from peer.kernel.mail.send import send_items
        from peer.knowledge.insights.feedback import send_feedback, withdraw_feedback
        from soma_protocol.messages import Dispute

        peer = self.local
        if get_agent_name(peer.caller):
            if isinstance(body, Dispute):
                return send_feedback(peer, id, "wrong", body.reason)
            return send_feedback(peer, id, "helped")
        recipients, target = resolve_opinion_target(peer, id)
        sent = send_items(peer, recipients, [body], re=target.id, thread=target.thread)
        withdraw_feedback(peer, target.id)
        return sent


def _make_file_sources(paths: Sequence[str]) -> list[AttachmentSource]:
    if not paths:
        return []
    from peer.kernel.mail.attachments import make_file_source

    return [make_file_source(path) for path in paths]
