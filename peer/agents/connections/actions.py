"""Report the changing calls of a request with the messages that its agent sends (CALL-21).

The host writes the list into an item's head, so no model can add to it or leave anything out. A
message for the requester or the owner lists each call whose present outcome that reader has not
been told. That includes the calls that the request's children have reported to it, so a chain of
agents hands them up. All of the owner's machines count as one reader.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from peer.agents.connections.failures import is_open_failure
from peer.agents.connections.fields import read_body_fields
from peer.agents.connections.permissions import format_target
from peer.agents.connections.store import THE_OWNER, CallStore, StoredCall
from peer.agents.connections.transport import Call
from peer.agents.journal.mail import MailJournal
from peer.agents.journal.replay import find_calling_turn
from peer.agents.turns.causes import list_replies
from peer.agents.turns.outcomes import SILENCE
from peer.agents.turns.store import TurnStore
from peer.bus.mail.message import MessageAction
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage.database import Store
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import JsonModel, format_timestamp, one_line
from peer.home.turn_journal import SendAction
from peer.trust.approvals.wording import summarize_fields
from peer.trust.policy import Action, build_classifier, is_allowed
from soma_protocol import canonical, limits, wire
from soma_protocol.messages import (
    ActionList,
    Answer,
    Attachment,
    Body,
    Note,
    Question,
    ReportedCall,
)
from soma_protocol.page import ALL
from soma_protocol.records import record, replace

MAX_LIST_BYTES = 10_000  # With the longest final text, an item then still fits.
OWNER = ""  # As a reader, it stands for all machines of the agent's owner.
_MAX_HEAD_BYTES = 5_000
_TEXT_CHARS = 200
_OMITTED = "omitted"
_UNSENT = ("held", "denied")
# A method or a tool, and the start of a path as far as that can only name a kind of resource.
_PUBLIC_TARGET = re.compile(r"\S+( (/api)?(/v\d+)?/[a-z_-]+(?![^/?…]))?")


class ReportStore(Store):
    """The table `reported_call`. Writes require a transaction."""

    def load_outcomes(self, journal_id: int, reader: str) -> dict[str, str]:
        """Return the outcomes that a reader has been told, by their subject."""
        sql = "SELECT subject, outcome FROM reported_call WHERE journal_id = ? AND reader = ?"
        return {row[0]: row[1] for row in self._db.read(sql, journal_id, reader)}

    def is_reported(self, entry: Entry) -> bool:
        """Return whether any reader has been told a call's present outcome."""
        sql = "SELECT 1 FROM reported_call WHERE journal_id = ? AND subject = ? AND outcome = ?"
        return self._db.read_one(sql, entry.journal_id, entry.subject, entry.outcome) is not None

    def save_outcome(self, journal_id: int, reader: str, subject: str, outcome: str) -> None:
        """Record that a reader has been told an outcome."""
        sql = "REPLACE INTO reported_call VALUES (?, ?, ?, ?)"
        self._db.write(sql, journal_id, reader, subject, outcome)

    def prune(self) -> None:
        """Delete the rows whose turns have all been deleted."""
        self._db.write(
            "DELETE FROM reported_call WHERE journal_id NOT IN (SELECT journal_id FROM turn)"
        )


class Entry(NamedTuple):
    """A call of a request, or the calls that a child's message has left out.

    Attributes:
        journal_id: The journal that made it, or that asked the child.
        subject: The id of an own call, or else the child's address, a slash and an id.
        call: The call with its arguments, or None for omitted calls.
        omitted: The number of those.
        is_failure: Whether it is an own call that the owner must see; see `is_open_failure`.
    """

    journal_id: int
    subject: str
    call: ReportedCall | None
    omitted: int = 0
    is_failure: bool = False

    @property
    def outcome(self) -> str:
        """The call's outcome, or `omitted`."""
        return self.call.outcome if self.call else _OMITTED


class Report(NamedTuple):
    """The calls that one reader has yet to be told.

    Attributes:
        reader: The reader's address, or `OWNER`.
        entries: The calls, oldest first.
        shows_arguments: Whether the reader is the owner, or an agent that reports only to them.
    """

    reader: str
    entries: Sequence[Entry] = ()
    shows_arguments: bool = False

    @property
    def has_changes(self) -> bool:
        """Whether any of the calls has gone beyond waiting for approval."""
        return any(entry.outcome not in _UNSENT for entry in self.entries)

    def build_list(self) -> ActionList | None:
        """Return the value for an item's head, or None if there is nothing to report.

        If not all fits, the arguments go first, and then the latest calls that were successful.
        """
        if not self.entries:
            return None
        calls = [entry.call for entry in self.entries if entry.call]
        total = len(calls) + sum(entry.omitted for entry in self.entries)
        if not self.shows_arguments:
            calls = list(map(_hide_arguments, calls))
        ranked = sorted(range(len(calls)), key=lambda index: calls[index].outcome == "done")
        kept = {index: calls[index] for index in ranked[: limits.reported_calls_max]}
        if _measure(*kept.values()) > MAX_LIST_BYTES:
            kept = {index: replace(call, arguments=None) for index, call in kept.items()}
        while _measure(*kept.values()) > MAX_LIST_BYTES:
            kept.popitem()
        omitted = min(total - len(kept), limits.int_abs_max)
        return ActionList(calls=tuple(kept[index] for index in sorted(kept)), omitted=omitted)

    def record(self, agent: LocalPeer) -> None:
        """Record that the reader is told. Requires the transaction that stores the message."""
        store = agent.home[ReportStore]
        for entry in self.entries:
            store.save_outcome(entry.journal_id, self.reader, entry.subject, entry.outcome)


def _measure(*calls: ReportedCall) -> int:
    return len(canonical.encode(list(map(wire.dump, calls))))


def _hide_arguments(call: ReportedCall) -> ReportedCall:
    public = match[0] if (match := _PUBLIC_TARGET.match(call.call)) else ""
    rest = "…" if public != call.call else ""
    return replace(call, call=one_line(public + rest, _TEXT_CHARS), arguments=None)


def prepare_report(
    agent: LocalPeer, request_id: str, address: str, asked: StoredMessage | None = None
) -> Report:
    """Return the calls of a request and of its children that a peer has not been told.

    Args:
        agent: The agent.
        request_id: The request.
        address: The peer, or an invited person's name.
        asked: The message to which the report replies. If a session or a program of the owner has
            written it, the reply goes there, and the owner is still to be told.
    """
    classifier = build_classifier(agent)
    head = load_readable_head(asked) if asked else None
    is_for_user = classifier.is_owner(address) and (head is None or head.is_by_user)
    report = Report(OWNER if is_for_user else address)
    if not (request_id and classifier.allows(Action.WAKE, address)):
        return report
    entries = []
    for journal_id in _list_journal_ids(agent, request_id):
        reported = agent.home[ReportStore].load_outcomes(journal_id, report.reader)
        entries += [
            Entry(journal_id, call.id, describe_call(agent, call), 0, is_open_failure(agent, call))
            for call in agent.home[CallStore].list_in_journal(journal_id)
            if reported.get(call.id) != call.outcome
        ]
        relayed = _list_child_entries(agent, journal_id)
        entries += [entry for entry in relayed if reported.get(entry.subject) != entry.outcome]
    shows_arguments = classifier.is_owner(address) or classifier.is_owners_agent(address)
    return Report(report.reader, entries, shows_arguments)


def count_changes(agent: LocalPeer, request_id: str) -> int:
    """Count the calls of a request and of its children that have or may have taken effect."""
    count = 0
    for journal_id in _list_journal_ids(agent, request_id):
        calls = agent.home[CallStore].list_in_journal(journal_id)
        relayed = _list_child_entries(agent, journal_id)
        outcomes = [*(call.outcome for call in calls), *(entry.outcome for entry in relayed)]
        count += outcomes.count("done") + outcomes.count("unknown")
        count += sum(entry.omitted for entry in relayed)
    return count


def _list_journal_ids(agent: LocalPeer, request_id: str) -> list[int]:
    causes = agent.home[TurnStore].list_request_causes(request_id)
    return sorted({cause.journal_id for cause in causes if cause.journal_id})


def _list_child_entries(agent: LocalPeer, journal_id: int) -> list[Entry]:
    """Return the latest report of each call in the replies to a journal's questions."""
    return list({entry.subject: entry for entry in _read_replies(agent, journal_id)}.values())


def _read_replies(agent: LocalPeer, journal_id: int) -> Iterator[Entry]:
    classifier = build_classifier(agent)
    for cause in agent.home[TurnStore].list_journal_causes(journal_id):
        question = find_message(agent, cause.subject) if cause.kind == SILENCE else None
        replies = [
            (reply, head)
            for reply in (list_replies(agent, question) if question else ())
            if question and question.is_addressed_to(reply.author)
            if classifier.is_agent(reply.author) and (head := load_readable_head(reply))
        ]
        for reply, head in sorted(replies, key=lambda pair: (pair[1].at, pair[0].row_id)):
            party = classifier.classify(reply.author, reply.key)
            if head.actions is None or not is_allowed(Action.WAKE, [party]):
                continue
            name = agent.short_name(reply.author)
            for call in head.actions.calls:
                claimed_by = call.claimed_by if classifier.is_owners_agent(name) else name
                relayed = replace(call, agent=call.agent or name, claimed_by=claimed_by)
                yield Entry(journal_id, f"{reply.author}/{call.id}", relayed)
            if head.actions.omitted:
                yield Entry(journal_id, f"{reply.author}/{reply.id}", None, head.actions.omitted)


def attach_journal(agent: LocalPeer) -> None:
    """Let an open agent send items for its turns, with their journal and their actions."""
    agent.turn_journal = _ReportingJournal()


class _ReportingJournal(MailJournal):
    """Lists the calls with a message that a turn itself sends to its asker or its owner."""

    def begin_send(
        self,
        peer: LocalPeer,
        recipients: Sequence[tuple[str, str]],
        bodies: Sequence[Body],
        re: str | None,
        files: Sequence[Attachment],
        after: Sequence[str] = (),
    ) -> SendAction | None:
        action = super().begin_send(peer, recipients, bodies, re, files, after)
        turn = find_calling_turn(peer)
        if not (action and turn and len(recipients) == len(bodies) == 1):
            return action
        [(address, _)], [body] = recipients, bodies
        is_reader = action.question or (address != ALL and build_classifier(peer).is_owner(address))
        size = len(canonical.encode(wire.dump(body))) + MAX_LIST_BYTES + _MAX_HEAD_BYTES
        has_room = isinstance(body, Note | Answer | Question) and size <= limits.item_bytes_max
        if not (is_reader and has_room):
            return action  # A later message lists them.
        report = prepare_report(peer, turn.request_id, address, action.question)

        def record_both(then: Callable[[Sequence[str]], None] | None, ids: Sequence[str]) -> None:
            action.record(then, ids)
            report.record(peer)

        return action._replace(record=record_both, actions=report.build_list())


def describe_call(agent: LocalPeer, call: StoredCall) -> ReportedCall:
    """Return an own call as its owner is told it, without any secret."""
    mask = SecretDetector(agent).mask
    remark = None
    if call.outcome == "refused":
        remark = f"HTTP {call.status}" if call.status else "not sent" * (call.state != "done")
    elif call.outcome == "denied" and call.state != "denied":
        remark = call.state
    if call.corrected_fields:
        remark = ", ".join(filter(None, [remark, "corrected"]))
    if call.decided_by != THE_OWNER:
        decision = call.decision.removeprefix(f"{call.outcome} ")
        remark = ", ".join(filter(None, [remark, decision]))
    return ReportedCall(
        id=call.id,
        connection=call.connection,
        call=one_line(mask(format_target(call.call)), _TEXT_CHARS),
        outcome=call.outcome,
        remark=remark or None,
        arguments=one_line(_summarize_body(call.call, mask), _TEXT_CHARS) or None,
    )


def _summarize_body(call: Call, mask: Callable[[str], str]) -> str:
    """Mask both before and after decoding, and before any value is cut."""

    def hide(value: object) -> object:
        if isinstance(value, list):
            return list(map(hide, value))
        return mask(value) if isinstance(value, str) else value

    fields = read_body_fields(call._replace(data=mask(call.data), uploads=mask(call.uploads)))
    listed = {name: hide(value) for name, value in fields.items()}
    return mask(summarize_fields(listed, _TEXT_CHARS))


@record
class RecentAction(JsonModel):
    """A changing call that has been sent.

    Attributes:
        agent: The name of the agent that made it.
        request: The id of its request, or "" if that is not known any more.
        at: The time of its latest outcome, in ISO 8601.
        action: The call with its arguments, which only the owner may see. Its outcome is `done`,
            `refused` or `unknown`, and `describe` gives its line.
        is_repeat_denied: Whether its outcome is unknown, and a person has decided to leave it so.
    """

    agent: str
    request: str
    at: str
    action: MessageAction
    is_repeat_denied: bool


def list_recent_actions(agent: LocalPeer, since_ms: int) -> list[RecentAction]:
    """Return the calls that an agent has sent since a Unix time, newest first.

    Args:
        agent: The agent, or a copy of it. Its children's calls are in their own agents' lists.
        since_ms: The earliest time of an outcome, in milliseconds.
    """
    actions = []
    for call in agent.home[CallStore].list_changed_since(since_ms):
        if call.outcome not in _UNSENT:
            turn = agent.home[TurnStore].find_turn(call.turn_id)
            action = MessageAction(**wire.dump(describe_call(agent, call)))
            at = format_timestamp(call.changed_at)
            request_id = turn.request_id if turn else ""
            actions.append(RecentAction(agent.name, request_id, at, action, call.state == "denied"))
    return actions
