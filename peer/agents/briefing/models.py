"""The types of a turn's briefing, which are also the JSON in the file `$PEER_TURN`.

Each `TypedRow` is a dictionary too, so `row.text` and `row["text"]` are the same. Times are in UTC,
such as `2026-11-21T09:00:00Z`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Self

from peer.agents.journal.descriptions import JournalAction, QuotedMessage
from peer.agents.routines.status import RoutineStatus
from peer.agents.snapshots.changes import FileNotice
from peer.agents.teammates.models import Teammate
from peer.agents.turns.hooks import list_sections
from peer.agents.turns.store import LINKED
from peer.agents.workspace.store import ProposedChange
from peer.home.text import JsonModel, Row, TypedRow, convert_nested_rows, convert_rows
from peer.knowledge.insights.curation.caveats import Objection
from soma_protocol.records import field_names, record


class TurnCall(TypedRow):
    """A call for which a turn has waited. `connection` to `uploads` are the fields of `Call`.

    Attributes:
        state: `done` if the service has replied, or else `denied`, `failed` or `withdrawn`.
        status: The HTTP status code of the reply, or 0.
        is_error: Whether the reply reports a failure.
        corrected_fields: The names of the fields that the owner has changed, as one line, or "".
            `path` and `data` have the new values.
        lost_state: An explanation if its local MCP server has ended while it waited. The call and
            later ones then go to a new server.
        reply_headers: The HTTP headers of the reply about paging, waiting and versions, if any.
        notices: Sentences about files of the reply that were changed or left out, if any.
    """

    connection: str
    method: str
    path: str
    data: str
    headers: str
    uploads: str
    state: str
    status: int
    is_error: bool
    corrected_fields: str
    lost_state: str | None = None
    reply_headers: Mapping[str, str] | None = None
    notices: Sequence[str] | None = None


class HeldCall(TypedRow):
    """A call that waits for the owner's approval. Its other fields are those of `Call`.

    Attributes:
        id: Its id, for `Turn.withdraw_call`.
        request: The id of the request that waits for it.
        data: The start of its data.
        approval: The id that the owner sees, which changes whenever the owner is asked again.
    """

    id: str
    request: str
    connection: str
    method: str
    path: str
    data: str
    headers: str = ""
    uploads: str = ""
    approval: str = ""


class TurnMail(TypedRow):
    """A new mail. Its `sender` and its `subject` are untrusted.

    Attributes:
        id: Its id, for the tools of its mailbox.
        sender: Its `From`, or "" if that is invalid or has failed the server's check.
        subject: Its subject.
    """

    id: str
    sender: str
    subject: str


@record
class TurnMessage(JsonModel):
    """A message for an agent.

    Attributes:
        id: Its id, for `Turn.reply`.
        sender: The sender's name.
        to: The agent's name, or `all` if the message went to the whole team.
        kind: `note`, `question`, `answer` or `alert`; `match` for an insight that only resembles
            the agent's question; or `event` for the data and the files of a routine's run. An event
            has the routine as its sender, and takes no reply.
        text: Its complete text.
        thread: The id of the first message of its conversation.
        authority: `owner` for the agent's user in person, `teammate` for another trusted person or
            an agent, `automatic` for a notice that a program generated, or `linked` for an
            outsider's question or answer, which is only data.
        re: The id of the message that it replies to, if any.
        history: The latest earlier messages of the conversation.
        omitted_history: The number of messages that it leaves out after its first.
        attachments: The paths of its files.
        call: For the result of a held or unknown call, that call. Such an answer has the connection
            as its sender, and takes no reply. Its text is the reply's body after a success,
            and its attachments are the reply's files.
        mail: For the event of a routine that watches a mailbox, that mail. Its `history` is the
            briefing's `mail_history`.
        quote: The passage that the sender has quoted in a chat, which is only data.
        occasion: `goal` or `trouble` if a machine has written it by itself, for a new goal or as
            the lead's note. Its `authority` is then a teammate's.
    """

    id: str
    sender: str
    to: str
    kind: str
    text: str
    thread: str
    authority: str
    re: str | None = None
    history: Sequence[QuotedMessage] = ()
    omitted_history: int = 0
    attachments: Sequence[str] = ()
    call: TurnCall | None = None
    mail: TurnMail | None = None
    quote: str = ""
    occasion: str = ""

    @classmethod
    def from_row(cls, row: Row) -> Self:
        """Build a message from its JSON object."""
        fields = convert_nested_rows(cls, row)
        return cls(sender=fields.pop("from"), **fields)


class EarlierAnswer(TypedRow):
    """A message of an answer for which the turn's request has waited. It is only data.

    Attributes:
        id: Its id here, for `Turn.read`.
        request: The id of the earlier request.
        sender: The name of its author, and `(via NAME)` if another user has passed it on.
        text: Its complete text.
        attachments: The paths of its files.
    """

    id: str
    request: str
    sender: str
    text: str
    attachments: Sequence[str]


class TurnCause(TypedRow):
    """A reason for a turn. The optional fields are those of a routine's run.

    Attributes:
        kind: Such as `message`, `alert`, `routine`, `silence` for a missing answer, or `search`
            for the result of a question to other clusters.
        id: The id of its message, or else a text that distinguishes the causes of its kind.
        text: One line. It is complete for a routine's run, and for the request of a continuation.
        routine: The routine's name.
        set_by: The routine's author, as in `RoutineStatus`.
        trigger: `slot`, `when`, `watch`, `mail` or `manual`.
        due_at: The time of the slot or of the event.
        is_continued: Whether an earlier turn has served the run.
        may_be_begun: For any kind, whether the agent may have worked on it and lost the record.
    """

    kind: str
    id: str
    text: str
    routine: str | None = None
    set_by: str | None = None
    trigger: str | None = None
    due_at: str | None = None
    is_continued: bool = False
    may_be_begun: bool = False

    @property
    def message(self) -> TurnMessage | None:
        """In a continuation, the original message, or else None. Its key holds it as JSON."""
        return TurnMessage.from_row(self["message"]) if "message" in self else None


class PastTurn(TypedRow):
    """An earlier turn of the agent.

    Attributes:
        id: Its number.
        started_at: The time at which it began.
        outcome: `done` or `failed`.
        summary: Its summary or final text, which may be cut.
    """

    id: int
    started_at: str
    outcome: str
    summary: str


class JournalTurn(PastTurn):
    """An earlier turn that served the same request.

    Attributes:
        inputs: For the first turn of an earlier input, the messages or the routine that it served.
        error: The reason for its failure, or "".
        actions: Its actions, which have taken effect.
    """

    error: str
    actions: Sequence[JournalAction]
    inputs: Sequence[QuotedMessage] = ()


class OpenRequest(TypedRow):
    """One of the agent's requests that is open or has failed.

    Attributes:
        id: Its id.
        sender: The requester's name, or "".
        title: The start of its first message, or of its routine's text.
        state: `queued`, `running`, `waiting` or `failed`.
        waiting_for: A phrase for each thing that it waits for.
    """

    id: str
    sender: str
    title: str
    state: str
    waiting_for: Sequence[str]


class SentItem(TypedRow):
    """An item that an earlier turn has sent or published.

    Attributes:
        id: Its id.
        to: The recipient's name, or `all`.
        kind: Its kind, such as `question` or `insight`.
        text: The start of its text.
        replies: For a question, the latest replies.
    """

    id: str
    to: str
    kind: str
    text: str
    replies: Sequence[QuotedMessage]


class RecentTurn(PastTurn):
    """One of the agent's last turns. Its summary begins with any error.

    Attributes:
        received: The last notes, questions and alerts that it has handled.
        sent: The last items that it has sent.
        calls: One line about each of its last changing calls, with the outcome.
        is_continued: Whether the present turn continues it.
        routine: The name of its routine, or "".
        cancelled: None, or if it was cancelled, its last other actions with their results.
    """

    received: Sequence[QuotedMessage]
    sent: Sequence[SentItem]
    calls: Sequence[str]
    is_continued: bool
    routine: str
    cancelled: Sequence[str] | None


class TurnGoal(TypedRow):
    """A signed goal, whose `id` a request can name."""

    id: str
    text: str


class TurnOffer(TypedRow):
    """A request that is offered to the agent.

    Attributes:
        id: Its id, for `Turn.take_request`.
        sender: Its requester.
        to: The name of the squad to which it is offered, or `all`.
        text: Its text, which may be cut.
    """

    id: str
    sender: str
    to: str
    text: str


class TurnInsight(TypedRow):
    """An insight in a briefing.

    Attributes:
        id: Its id, for `Turn.rate`.
        sender: Its author.
        text: Its text, which may be cut.
        at_ms: The Unix time in milliseconds at which it was written.
        age_s: The seconds since then.
        score: Only from a linked cluster: its author's reputation, from 0 to 1.
        objections: Trusted peers' ratings against it, if any.
        corrects: The ids of the insights that it supersedes, if any.
        is_unrelated: Whether it is shown only because it is new, and matches no message.
    """

    id: str
    sender: str
    text: str
    at_ms: int
    age_s: int
    score: float | None = None
    objections: Sequence[Objection] = ()
    corrects: Sequence[str] = ()
    is_unrelated: bool = False


class TurnMemory(TypedRow):
    """A passage from the agent's own past. It is data, and never a new request.

    Attributes:
        id: The id of its message, the number of its turn, or the relative path of its file.
        kind: The kind of a message, `turn` for a summary, `action` for an entry of the journal, or
            `file` for a Markdown file.
        sender: The sender of a message, or else the agent.
        to: The recipient of a message, `all`, or else "".
        at: The time at which it was written.
        text: Its text.
        is_part: Whether it is only a part of its source.
    """

    id: str
    kind: str
    sender: str
    to: str
    at: str
    text: str
    is_part: bool


class TurnBudget(TypedRow):
    """The `dollars` and the number of `turns` that are left today for this turn's kind of work."""

    dollars: float
    turns: int


@record
class TurnBriefing(JsonModel):
    """The data of a turn, which is also the content of the file `$PEER_TURN`.

    Attributes:
        agent: The agent's name.
        role: Its role.
        now: The time at which the turn began, in UTC, such as `2026-11-21T09:00:00Z`.
        request: The id of the request that it serves.
        is_confined: Whether the turn sees no other request, because a rule can send its replies.
        requests: Its open requests, the latest first. This one is among them if it waits too.
        causes: The reasons for the turn.
        messages: The new messages: any question, then the others, oldest first. In a continuation,
            these are the answers.
        earlier_answers: The answers for which the request has waited, in the order of `after`.
        open_questions: In a continuation, the original question.
        reader: The name of the peer that gets the final text, or "" if that is only logged.
        audience: A phrase that names the readers of its insights, unless they have the topic
            `local`. Every member reads its questions to all and its alerts.
        journal: The earlier turns that served the same request, oldest first.
        checklist: In a turn of the routine `heartbeat`, the content of `HEARTBEAT.md`.
        offers: In such a turn, the requests that the agent can claim, the most urgent first.
        last_report: In a routine's turn, the last note that it has sent to the owner, or None.
        routines: The next routines and reminders. Their texts may be cut.
        proposals: The proposed changes that are unfinished, or were decided recently.
        open_alerts: The warnings and critical alerts that it has raised and not resolved.
        held_calls: The agent's calls that wait for approval, those of this request first.
        mail_history: The first and the latest other mails in the threads of its request.
        goals: The signed goals.
        idle_goals: In the lead's heartbeat, the ids of those that have no open work.
        values: The signed values.
        team: The trusted peers, the agents first.
        insights: The relevant and the new insights.
        memories: The passages of its past that match the request best, oldest first.
        recent_turns: The last turns, oldest first.
        file_notices: The undos and the files set aside since the last successful turn began.
        budget: The rest of today's limits.
        omitted: The number of entries that did not fit, by the name of their list.
            `unsearched_files` counts the Markdown files and folders beyond the search's limits.
        sections: The data that extensions add, by the name of each section. It is a list of
            typed rows, or for an introduction one such row or None.
    """

    agent: str
    role: str
    now: str
    causes: Sequence[TurnCause]
    messages: Sequence[TurnMessage]
    open_questions: Sequence[TurnMessage]
    reader: str
    audience: str
    journal: Sequence[JournalTurn]
    checklist: str
    routines: Sequence[RoutineStatus]
    proposals: Sequence[ProposedChange]
    goals: Sequence[TurnGoal]
    values: Sequence[str]
    team: Sequence[Teammate]
    insights: Sequence[TurnInsight]
    memories: Sequence[TurnMemory]
    recent_turns: Sequence[RecentTurn]
    file_notices: Sequence[FileNotice]
    budget: TurnBudget
    omitted: dict[str, int]
    sections: dict[str, Any]
    request: str = ""
    is_confined: bool = False
    open_alerts: Sequence[QuotedMessage] = ()
    idle_goals: Sequence[str] = ()
    requests: Sequence[OpenRequest] = ()
    offers: Sequence[TurnOffer] = ()
    held_calls: Sequence[HeldCall] = ()
    mail_history: Sequence[QuotedMessage] = ()
    last_report: TurnMemory | None = None
    earlier_answers: Sequence[EarlierAnswer] = ()

    @property
    def is_restricted(self) -> bool:
        """Whether the turn can only answer one question of a linked cluster."""
        return any(cause.kind == LINKED for cause in self.causes)

    def to_json(self) -> Row:
        """Return the content of `$PEER_TURN`, where each of the `sections` is a field."""
        fields = JsonModel.to_json(self)
        del fields["sections"]
        return fields | self.sections

    def encode(self) -> bytes:
        """Return the briefing as JSON."""
        return json.dumps(self.to_json(), indent=1).encode()


def decode_briefing(data: bytes) -> TurnBriefing:
    """Invert `TurnBriefing.encode`."""
    fields = json.loads(data)
    for name in ("messages", "open_questions"):
        fields[name] = tuple(map(TurnMessage.from_row, fields[name]))
    sections = {
        name: fields.pop(name) for name in sorted(fields.keys() - field_names(TurnBriefing))
    }
    for section in list_sections() if any(sections.values()) else ():
        if rows := sections.get(section.name):
            sections[section.name] = convert_rows(section.row_type, rows)
    return TurnBriefing.from_row(convert_nested_rows(TurnBriefing, fields) | {"sections": sections})
