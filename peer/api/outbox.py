"""`Peer.send`, `share`, `ask` and their kin: messages to peers, and what everybody may read."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.api.identity import PeerBase
from soma_protocol.errors import ShareError, UsageError

if TYPE_CHECKING:
    from peer.mail.attachments import AttachmentSource
    from peer.mail.cancel import Cancelled
    from peer.mail.erase import Erased
    from peer.mail.replies import Stage
    from peer.mail.send import Kind, Sent
    from soma_protocol.messages import Body, Severity


class OutboxApi(PeerBase):
    """What a peer says."""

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
        """Write to peers, or to `all`; it is safe in the home before this returns.

        `text` may also be a body of `peer` (`Note`, `Question` …), or a list of messages, which go
        together in a fraction of the time of as many calls. `reply_to` is the beginning of an id.
        `expires_ms` is how long it is offered, where that is not as the settings say. `attach` are
        paths of files that go along; with `encrypt` only the reader can read it, files included.
        With `wait` ("received", "processed", "answer") it returns when all readers did that, and
        raises TimedOutError after `timeout` seconds; the message stays on its way.
        NotFoundError for an unknown reader, HumanNeededError while paused or halted, or where the
        roster names no key to encrypt with, UsageError for a file that cannot be sent: then nothing
        is written.
        """
        from peer.mail.send import build_message_body, send_items, validate_body

        names = [to] if isinstance(to, str) else list(to)
        if "all" in names and (wait is not None or len(names) > 1):
            raise UsageError(
                "`all` already includes everybody, and nobody confirms what goes to all"
            )
        if not 0 <= priority <= 4:
            raise UsageError(f"a priority is 0 (most urgent) to 4, not {priority}")
        texts = text if isinstance(text, Sequence) and not isinstance(text, str) else [text]
        if not texts:
            raise UsageError("there is no message to send")
        bodies = [
            build_message_body(kind, one, topics) if isinstance(one, str) else validate_body(one)
            for one in texts
        ]
        before = self.home.messages.get(reply_to) if reply_to else None
        sent = send_items(
            self.context,
            names,
            bodies,
            priority=priority,
            expires_ms=expires_ms,
            re=before.id if before else None,
            thread=before.thread if before else None,
            files=_make_file_sources(attach),
            encrypt=encrypt,
        )
        if wait is not None:
            self.wait(sent.ids, wait, timeout)
        return sent

    def wait(self, ids: Sequence[str], stage: Stage = "processed", timeout: float = 60.0) -> None:
        """Until every message was "received" or "processed", or has an "answer"; TimedOutError.

        For an answer this peer ticks meanwhile, which takes in whatever arrives.
        """
        from peer.core.validation import validate_timeout
        from peer.mail.replies import wait_for_stage

        def receive() -> None:
            from peer.tick.runner import run_monitored_tick

            with suppress(ShareError):  # it may be back before the time is up
                run_monitored_tick(self.context)

        wait_for_stage(self.context, ids, stage, validate_timeout(timeout), time.sleep, receive)

    def reply(self, id: str, text: str, *, only: bool = False) -> Sent:
        """Answer the author of an item in its thread; the item then counts as read.

        Of a question that was passed on it goes to who asked, too, as its author says; with `only`
        to the author alone.
        """
        from peer.core.validation import validate_text
        from peer.mail.replies import send_reply

        return send_reply(self.context, id, validate_text(text), sender_only=only)

    def share(
        self,
        text: str,
        *,
        topics: Iterable[str] = (),
        confidence: float = 0.5,
        evidence: Iterable[str] = (),
        valid_from_ms: int | None = None,
        valid_until_ms: int | None = None,
        supersedes: Iterable[str] = (),
        derived_from: Iterable[str] = (),
    ) -> Sent:
        """Publish what was learned, with a probability from 0 to 1.

        `evidence` are lines that say what it rests on, `derived_from` insights that it was
        concluded from, `supersedes` those in whose place it stands (ids or their beginnings). It
        holds from and until these times, ms since 1970. NotFoundError for an unknown id.
        """
        from peer.mail.replies import resolve_id_prefixes
        from peer.mail.send import build_insight

        body = build_insight(
            text,
            topics,
            confidence,
            evidence=evidence,
            valid_from_ms=valid_from_ms,
            valid_until_ms=valid_until_ms,
            supersedes=resolve_id_prefixes(self.context, supersedes),
            derived=resolve_id_prefixes(self.context, derived_from),
        )
        return self._publish(body)

    def ask(
        self, text: str, *, topics: Iterable[str] = (), first: Iterable[str] | None = None
    ) -> Sent:
        """Publish a question; answers come as messages.

        `first` are the names of who is to answer before others, three at most; by default those who
        most likely know and were not asked much lately. `first` of the result says who that is.
        """
        from dataclasses import replace

        from peer.knowledge.experts import select_first_responders as whom
        from peer.mail.send import build_message_body
        from soma_protocol.messages import Question

        body = build_message_body("question", text, topics)
        assert isinstance(body, Question)
        asked = whom(self.context, body.text, body.topics, first)
        sent = self._publish(replace(body, first=asked))
        return replace(sent, first=tuple(map(self.context.short_name, asked)))

    def announce(self, text: str, *, topics: Iterable[str] = (), goals: Iterable[str] = ()) -> Sent:
        """Publish what is being worked on, and the ids of the stewards' goals that it serves.

        `flag` of the result is "no-goal" where there are goals and it serves none that is in force,
        "unknown-goal" where it names some that are not; it is published all the same.
        """
        from dataclasses import replace

        from peer.governance.authorization import get_authorization
        from peer.mail.send import build_announcement

        body = build_announcement(text, topics, goals)
        sent = self._publish(body)
        return replace(sent, flag=get_authorization(self.context).policy.check_goals(body.serves))

    def alert(self, text: str, *, severity: Severity = "warn") -> Sent:
        """Publish trouble of one's own: "info", "warn" or "critical"."""
        from peer.mail.send import build_alert

        return self._publish(build_alert(text, severity))

    def resolve_alert(self, id: str, text: str = "it is over") -> Sent:
        """Publish that a trouble is over which this peer told everybody in an alert.

        NotFoundError for an unknown id, UsageError for what is no alert of its own to all.
        """
        from peer.mail.replies import resolve_alert

        return resolve_alert(self.context, id, text)

    def endorse(self, id: str) -> Sent:
        """Vouch, for everybody to see, for what somebody else published.

        An answer that came by message is accepted so; of that only its author hears.
        """
        from soma_protocol.messages import Endorsement

        return self._send_opinion(id, Endorsement())

    def dispute(self, id: str, reason: str) -> Sent:
        """Contradict, for everybody to see, what somebody else published.

        Of an answer that came by message only its author hears.
        """
        from peer.mail.send import build_dispute

        return self._send_opinion(id, build_dispute(reason))

    def retract(self, id: str, *, reason: str = "") -> Sent | Cancelled:
        """Take back, for everybody to see, what one published: it holds or counts no more.

        What nobody can see yet, because it waits for a steward's yes, is cancelled instead.
        NotFoundError for an unknown item, UsageError for one of somebody else or a message.
        """
        from peer.mail.replies import retract_item

        return retract_item(self.context, id, reason)

    def propose(self, key: str, value: str, *, reason: str = "") -> Sent:
        """Propose, for the members to vote on, a value of a key that the charter lets them decide.

        UsageError for another key, SomaError where the same is proposed already.
        """
        from peer.mail.send import validate_proposal
        from peer.voting.proposals import publish_proposal

        return publish_proposal(self.context, *validate_proposal(key, value, reason))

    def vote(self, id: str, yes: bool) -> Sent:
        """Vote on a proposal, for everybody to see; a ballot can never be taken back.

        The same vote again is harmless. NotFoundError for an unknown id, SomaError where the vote
        is over or another ballot of this peer stands against it, HumanNeededError where the roster
        that decides does not name its key.
        """
        from peer.voting.proposals import cast_vote

        return cast_vote(self.context, id, yes)

    def cancel(self, id: str) -> Cancelled:
        """Take back a message that is in no page yet, or put away one that expired.

        NotFoundError for an unknown item, UsageError for one of somebody else, SomaError where it
        is on its way already: what is signed may have been read.
        """
        from peer.core.clock import SystemClock
        from peer.mail.cancel import cancel_message

        return cancel_message(self.home, id, SystemClock().wall_ms())

    def erase(self, id: str) -> Erased:
        """Take back what was published: its content leaves the shared folder and every home.

        NotFoundError for an unknown item, UsageError for a message or what others published.
        """
        from peer.mail.erase import erase_item

        return erase_item(self.context, id)

    def _publish(self, body: Body) -> Sent:
        from peer.mail.send import send_items

        return send_items(self.context, ["all"], [body])

    def _send_opinion(self, id: str, body: Body) -> Sent:
        from peer.mail.replies import resolve_opinion_target
        from peer.mail.send import send_items

        to, one = resolve_opinion_target(self.context, id)
        return send_items(self.context, to, [body], re=one.id, thread=one.thread)


def _make_file_sources(paths: Sequence[str]) -> list[AttachmentSource]:
    if not paths:
        return []
    from peer.mail.attachments import make_file_source

    return [make_file_source(path) for path in paths]
