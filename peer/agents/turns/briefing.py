"""Collect the data that a turn is given. `peer.agents.turns.prompt` writes it as text.

Messages are complete. Everything else is cut to a fixed size, and `omitted` counts the rest.
Nothing that an untrusted peer wrote is included, except admitted insights (CAUSE-1).
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from typing import Any, TypeVar

from peer.agents.turns import causes
from peer.agents.turns.directory import read_checklist
from peer.agents.turns.hooks import list_sections
from peer.agents.turns.limits import compute_remaining_budget, count_remaining_turns
from peer.kernel.base.agent_config import load_agent_config
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, Row, format_timestamp, one_line
from peer.kernel.storage.mail.messages import StoredMessage
from peer.kernel.storage.turns import Cause, TurnRecord
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import OWNERS, Action, classify, find_allowed_ids
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, RuleError, ShareError, UsageError
from soma_protocol.page import ALL
from soma_protocol.records import field_names, record

T = TypeVar("T")
MAX_ENTRIES = 5  # For open questions, limited sections, and the earlier messages of a thread.
MAX_RECENT_TURNS = 3
_LINE_CHARS = 120
_PARAGRAPH_CHARS = 400
_THREAD_CHARS = 1_500
_SCANNED_ITEMS = 200
_NO_FILES = "\n[Its attachments cannot be read. If you need them, ask the sender for them again.]"


@record
class TurnMessage(JsonModel):
    """A message for an agent.

    Attributes:
        id: Its id, for `Turn.reply`.
        sender: The sender's name.
        to: The agent's name, or `all` if the message went to the whole team.
        kind: `note`, `question`, `answer` or `alert`.
        text: Its complete text.
        thread: The id of the first message of its conversation.
        authority: `owner` for the agent's user in person, `teammate` for another trusted person or
            an agent, or `automatic` for a notice that a program generated.
        re: The id of the message that it replies to, if any.
        history: The latest earlier messages of the conversation, each with `id`, `from` and `text`.
        omitted_history: The number of messages that it leaves out after its first.
        attachments: The paths of its files.
    """

    id: str
    sender: str
    to: str
    kind: str
    text: str
    thread: str
    authority: str
    re: str | None = None
    history: Sequence[Row] = ()
    omitted_history: int = 0
    attachments: Sequence[str] = ()


@record
class TurnBriefing(JsonModel):
    """The data of a turn, which is also the content of the file `$PEER_TURN`.

    Attributes:
        agent: The agent's name.
        role: Its role.
        now: The time at which the turn began, in UTC, such as `2026-11-21T09:00:00Z`.
        causes: The reasons for the turn, each with `kind`, `id` and `text`.
        messages: The new messages, oldest first.
        open_questions: The earlier questions that the agent has yet to answer.
        checklist: In a scheduled turn, the content of `HEARTBEAT.md`.
        goals: The signed goals, each with `id` and `text`.
        values: The signed values.
        team: The trusted peers, each with `name`, `is_agent`, `role`, `state`, current `work`,
            `reputation` from 0 to 1, and `record`. That has its main topics, each with `topic`, its
            numbers of `insights` and `answers`, and how often they `helped` or were `wrong`.
        insights: The relevant and the new insights, each with `id`, `from` and `text`. One
            from a linked cluster also has `score`, its author's reputation from 0 to 1.
        recent_turns: The last turns, oldest first, each with `started_at`, `outcome`, `summary`,
            `received`, `sent` and `is_continued`, which is true if it has waited for this turn. A
            received note or alert has `id`, `from` and `text`. A sent item has `id`, `to`, `kind`,
            `text` and `replies`.
        budget: The `dollars` and the `turns` that are left for today.
        omitted: The number of entries that did not fit, by the name of their list.
        sections: The data that extensions add, by the name of each section.
    """

    agent: str
    role: str
    now: str
    causes: Sequence[Row]
    messages: Sequence[TurnMessage]
    open_questions: Sequence[TurnMessage]
    checklist: str
    goals: Sequence[Row]
    values: Sequence[str]
    team: Sequence[Row]
    insights: Sequence[Row]
    recent_turns: Sequence[Row]
    budget: Row
    omitted: dict[str, int]
    sections: dict[str, Any]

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
    return TurnBriefing.from_row(fields | {"sections": sections})


def describe_cause(peer: LocalPeer, cause: Cause) -> Row:
    """Return a cause's `kind`, `id` and `text`. The text quotes no other peer."""
    text = cause.text.partition("\n")[0]
    if causes.is_item_cause(cause.kind) and (message := causes.find_message(peer, cause.subject)):
        text = f"{message.kind} {message.id[:8]} from {peer.short_name(message.author)}"
    return {"kind": cause.kind, "id": cause.subject, "text": text}


def build_briefing(peer: LocalPeer, turn: TurnRecord, inputs: str | None = None) -> TurnBriefing:
    """Return the briefing of a turn that has just begun.

    Args:
        peer: The agent.
        turn: The turn.
        inputs: The directory in which to save attachments, or None to leave them out.
    """
    # Every tick of an agent imports this module, and most start no turn.
    from peer.agents.turns.insights import select_insights
    from peer.agents.turns.team import list_team

    config = load_agent_config(peer.home)
    policy = get_authorization(peer).policy
    store = peer.home.turns
    with peer.home.transaction(durable=False):
        open_questions = causes.drop_stale_causes(peer, store.list_causes("open"))
    given = [cause for cause in store.list_causes() if cause.turn_id == turn.id]
    omitted: dict[str, int] = {}

    def keep_first(name: str, entries: Sequence[T], limit: int) -> tuple[T, ...]:
        if len(entries) > limit:
            omitted[name] = len(entries) - limit
        return tuple(entries[:limit])

    # The questions that this turn can continue come first.
    resumed_turns = {cause.parent_turn for cause in given}
    open_questions.sort(key=lambda cause: cause.parent_turn not in resumed_turns)
    messages = _load_messages(peer, given, inputs)
    questions = _load_messages(
        peer, keep_first("open_questions", open_questions, MAX_ENTRIES), inputs
    )
    is_scheduled = any(cause.kind == "schedule" for cause in given)
    checklist = read_checklist(config.directory) if is_scheduled else ""
    subjects = [message.text for message in (*messages, *questions)]
    subjects = subjects or [*checklist.splitlines(), *(goal.text for goal in policy.goals)]
    insights, omitted["insights"] = select_insights(peer, subjects)
    team, omitted["team"] = list_team(peer)
    sections = {}
    for section in list_sections():
        data = section.build(peer, given)
        if section.is_limited:
            data = list(keep_first(section.name, data, max(MAX_ENTRIES, len(given))))
        sections[section.name] = data
    return TurnBriefing(
        agent=peer.name,
        role=config.role,
        now=format_timestamp(turn.started_at),
        causes=json.loads(turn.causes),
        messages=messages,
        open_questions=questions,
        checklist=checklist,
        goals=[{"id": goal.id, "text": goal.text} for goal in policy.goals],
        values=policy.values,
        team=team,
        insights=insights,
        recent_turns=_list_recent_turns(peer, resumed_turns),
        budget={
            "dollars": compute_remaining_budget(peer) / 1e6,
            "turns": count_remaining_turns(peer),
        },
        omitted={name: count for name, count in omitted.items() if count},
        sections=sections,
    )


def _get_text(message: StoredMessage) -> str:
    body = canonical.decode(message.data).get("body") or {}
    return str(body.get("text") or body.get("reason") or body.get("value") or "")


def _load_messages(
    peer: LocalPeer, given: Sequence[Cause], inputs: str | None
) -> tuple[TurnMessage, ...]:
    stored = [
        message
        for cause in given
        if cause.kind in ("message", "alert")
        and (message := causes.find_message(peer, cause.subject))
    ]
    shown_ids = {message.id for message in stored}
    messages = []
    for message in sorted(stored, key=lambda entry: entry.row_id):
        thread = _keep_trusted(peer, peer.home.messages.list_thread(message.thread))
        earlier = [entry for entry in thread if entry.id not in shown_ids]
        # The first message states the subject of a long conversation.
        skipped_count = max(len(earlier) - MAX_ENTRIES, 0)
        del earlier[1 : 1 + skipped_count]
        shown_ids.update(entry.id for entry in thread)
        fields = canonical.decode(message.data)
        paths = _save_files(peer, message, inputs) if inputs and fields.get("attachments") else ()
        messages.append(
            TurnMessage(
                id=message.id,
                sender=peer.short_name(message.author),
                to=ALL if message.audience == ALL else peer.name,
                kind=message.kind,
                text=_get_text(message) + (_NO_FILES if paths is None else ""),
                thread=message.thread,
                authority=_get_authority(peer, message),
                re=fields.get("re"),
                history=[_summarize_message(peer, entry, _THREAD_CHARS) for entry in earlier],
                omitted_history=skipped_count,
                attachments=paths or (),
            )
        )
    return tuple(messages)


def _keep_trusted(peer: LocalPeer, messages: Sequence[StoredMessage]) -> list[StoredMessage]:
    trusted_ids = find_allowed_ids(
        peer, Action.SHOW_TEXT, [entry for entry in messages if not entry.is_local]
    )
    return [
        message
        for message in messages
        # An automatic message of the agent's own may quote an untrusted peer.
        if message.id in trusted_ids or (message.is_local and not message.auto)
        if message.has_content
        if message.kind in causes.MESSAGE_KINDS
    ]


def _summarize_message(peer: LocalPeer, message: StoredMessage, max_chars: int) -> Row:
    text = one_line(_get_text(message), max_chars)
    return {"id": message.id, "from": peer.short_name(message.author), "text": text}


def _get_authority(peer: LocalPeer, message: StoredMessage) -> str:
    if message.auto:
        return "automatic"
    is_from_owner = not message.agent and classify(peer, message.author) in OWNERS
    return "owner" if is_from_owner else "teammate"


def _save_files(peer: LocalPeer, message: StoredMessage, inputs: str) -> list[str] | None:
    """Return the paths of a message's saved attachments, or None if one is lost or damaged."""
    from peer.kernel.mail.save_attachments import save_attachments

    folder = os.path.join(inputs, message.id[:8])
    os.makedirs(folder, exist_ok=True)
    try:
        return [saved.path for saved in save_attachments(peer, message, folder)]
    except UsageError as error:  # The disk is full, so the turn is postponed.
        raise OSError(str(error)) from error
    except (NotFoundError, RuleError, ShareError):  # Waiting for it would block all other mail.
        return None


def _list_recent_turns(peer: LocalPeer, resumed_turns: set[int | None]) -> list[Row]:
    """Describe the last turns, and the earlier ones that have waited for this one."""
    turns = [
        turn
        for turn in peer.home.turns.list_turns(_SCANNED_ITEMS)
        if turn.outcome != "running"
        if not turn.is_postponed or peer.home.turns.list_sent_row_ids(turn)
    ]
    resumed = [turn for turn in turns[MAX_RECENT_TURNS:] if turn.id in resumed_turns]
    return [
        {
            "started_at": format_timestamp(turn.started_at),
            "outcome": turn.outcome,
            "summary": one_line(f"{turn.error} {turn.summary}".strip(), _PARAGRAPH_CHARS),
            "received": _list_received(
                peer, turn, _THREAD_CHARS if turn.id in resumed_turns else _LINE_CHARS
            ),
            "sent": _list_sent(
                peer, turn, _PARAGRAPH_CHARS if turn.id in resumed_turns else _LINE_CHARS
            ),
            "is_continued": turn.id in resumed_turns,
        }
        for turn in reversed([*turns[:MAX_RECENT_TURNS], *resumed[:MAX_ENTRIES]])
    ]


def _list_received(peer: LocalPeer, turn: TurnRecord, max_chars: int) -> list[Row]:
    """Return a successful turn's notes and alerts, which no other part of a briefing repeats."""
    messages = [
        message
        for cause in json.loads(turn.causes)
        if causes.is_item_cause(cause["kind"])
        if (message := causes.find_message(peer, cause["id"]))
        if message.kind in ("note", "alert") and not message.auto
    ]
    trusted = _keep_trusted(peer, messages) if turn.outcome == "done" else []
    return [_summarize_message(peer, message, max_chars) for message in trusted[-MAX_ENTRIES:]]


def _list_sent(peer: LocalPeer, turn: TurnRecord, reply_chars: int) -> list[Row]:
    rows = []
    row_ids = peer.home.turns.list_sent_row_ids(turn)[-MAX_ENTRIES:]
    for message in peer.home.messages.get_by_row_ids(row_ids):
        is_question = message.kind == "question"
        replies = _keep_trusted(peer, causes.list_replies(peer, message)) if is_question else []
        rows.append(
            {
                "id": message.id,
                "to": ALL if message.audience == ALL else peer.short_name(message.audience),
                "kind": message.kind,
                "text": one_line(_get_text(message), _LINE_CHARS),
                "replies": [_summarize_message(peer, reply, reply_chars) for reply in replies[-2:]],
            }
        )
    return rows
