"""Write an agent's past as text: its journal, its recent turns and its memories.

A message or a mail that is quoted with its conversation is only named here (BRIEF-1).
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from peer.agents.briefing.builder import list_journal
from peer.agents.briefing.models import (
    JournalTurn,
    RecentTurn,
    TurnBriefing,
    TurnMemory,
    TurnMessage,
)
from peer.agents.journal.descriptions import format_action
from peer.agents.routines.status import format_local_time
from peer.agents.turns.markers import is_silent
from peer.agents.turns.store import TurnRecord
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.home.untrusted import quote_untrusted

_SENT_MAIL_CHARS = 200  # A mail that is too old for the history of its thread is cut to this.


def format_running_turn(peer: LocalPeer, turn: TurnRecord) -> str:
    """Return the actions of a running turn as a section for a runner that takes it over, or ""."""
    rows, omitted = list_journal(peer, turn, before_id=turn.id + 1)
    lines = [line for row in rows if row.id == turn.id for line in _format_actions(row)]
    title = "# This turn has already begun. These actions have happened; do not repeat them"
    remark = [f"({omitted} more are not shown)"] if omitted else []
    return "\n".join([title, *lines, *remark]) if lines else ""


def _list_new_memories(briefing: TurnBriefing) -> list[TurnMemory]:
    """Return the memories that the remaining recent turns do not quote in full."""
    shown = {
        " ".join(text.split())
        for turn in briefing.recent_turns
        for text in (turn.summary, *(row["text"] for row in (*turn.received, *turn.sent)))
    }
    return [row for row in briefing.memories if " ".join(row.text.split()) not in shown]


def list_other_turns(briefing: TurnBriefing) -> list[RecentTurn]:
    """Return the recent turns that are not in the journal."""
    journal_ids = {row.id for row in briefing.journal}
    return [row for row in briefing.recent_turns if row.id not in journal_ids]


def list_continued_messages(briefing: TurnBriefing) -> list[TurnMessage]:
    """Return the original messages of a continuation."""
    return [message for cause in briefing.causes if (message := cause.message)]


def _collect_quoted_ids(briefing: TurnBriefing) -> set[str]:
    """Return the ids of the mails, and of the messages that are quoted with the turn's causes."""
    messages = [*briefing.messages, *list_continued_messages(briefing)]
    rows = [*briefing.mail_history, *(row for message in messages for row in message.history)]
    return {row.id for row in (*rows, *messages, briefing.last_report) if row}


def format_journal_turns(peer: LocalPeer, briefing: TurnBriefing) -> Iterator[str]:
    """Yield the earlier turns on the request, each with its inputs and actions."""
    quoted_ids = _collect_quoted_ids(briefing)
    for row in briefing.journal:
        lines = []
        for entry in row.inputs:
            origin = f"message {entry.id[:8]} from {entry.sender}" if entry.id else entry.sender
            lines += _quote_once(f"- it served {origin}", entry.id, entry.text, quoted_ids)
        lines += _format_actions(row, quoted_ids)
        if _has_own_summary(row.summary, [action.text for action in row.actions]):
            lines += ["- its summary:", quote_untrusted(row.summary)]
        if row.error:
            lines += ["- after that, the turn was cut off:", quote_untrusted(row.error)]
        yield "\n".join([f"Turn {row.id}, on {format_local_time(peer, row.started_at)}:", *lines])


def _has_own_summary(summary: str, texts: Iterable[str]) -> bool:
    """Return whether a turn's summary is more than one of its messages."""
    is_repeated = any(text.startswith(summary.removesuffix("…")) for text in texts)
    return not (is_silent(summary) or is_repeated)


def _quote_once(heading: str, id: str | None, text: str, quoted_ids: Container[str]) -> list[str]:
    if id and id in quoted_ids:
        return [f"{heading}, which is quoted in another section"]
    return [f"{heading}:", quote_untrusted(text)]


def _format_actions(turn: JournalTurn, quoted_ids: Container[str] = ()) -> Iterator[str]:
    for action in turn.actions:
        if action.mail:
            text = one_line(action.text, _SENT_MAIL_CHARS)
            heading = f"- {format_action(action)}, sent mail {action.mail}"
            yield from _quote_once(heading, action.mail, text, quoted_ids)
            yield from (quote_untrusted(f"With the file {name}") for name in action.files)
            continue
        yield from _quote_once(f"- {format_action(action)}", action.id, action.text, quoted_ids)
        if action.id is None and action.result and (action.call or "") not in quoted_ids:
            yield quote_untrusted(f"Result: {action.result}")
        for reply in action.replies:
            heading = f"  Reply {reply.id[:8]} from {reply.sender}"
            yield from _quote_once(heading, reply.id, reply.text, quoted_ids)


def format_memories(peer: LocalPeer, briefing: TurnBriefing) -> Iterator[str]:
    """Yield a quoted line for each memory."""
    for row in _list_new_memories(briefing):
        origin = {
            "turn": f"your summary of turn {row.id}",
            "action": f"your action in turn {row.id}",
            "file": f"the file {row.id}",
        }.get(row.kind, f"{row.kind} {row.id[:8]} from {row.sender} to {row.to}")
        part = "part of " if row.is_part else ""
        # On a single line, a text cannot pose as another record with its own date and sender.
        line = f"{format_local_time(peer, row.at)}, {part}{origin}: {row.text}"
        yield quote_untrusted(" ".join(line.split()))
    if count := briefing.omitted.get("unsearched_files"):
        yield f"({count} Markdown files or folders exceed the limits, and are not searched)"


def format_recent_turns(peer: LocalPeer, briefing: TurnBriefing) -> Iterator[str]:
    """Yield the recent turns on other requests that the conversation does not show in full."""
    quoted_ids = _collect_quoted_ids(briefing)
    return filter(
        None, (format_recent_turn(peer, row, quoted_ids) for row in list_other_turns(briefing))
    )


def format_recent_turn(peer: LocalPeer, row: RecentTurn, quoted_ids: Container[str] = ()) -> str:
    """Return a recent turn without the messages in `quoted_ids`, or "" if nothing else is left."""
    summary = row.summary or "(no summary)"
    # The summary of an answer is a longer part of it than the text of the sent item.
    answer = next(
        (sent for sent in row.sent if summary.startswith(sent.text.removesuffix("…"))), None
    )
    if answer is not None and answer.text != summary and not answer.text.endswith("…"):
        answer = None
    lines = [
        f"Message {entry.id[:8]} from {entry.sender}: {entry.text}"
        for entry in row.received
        if entry.id not in quoted_ids
    ]
    lines += [] if answer or (row.sent and is_silent(summary)) else [summary]
    for sent in row.sent:
        if sent.id not in quoted_ids:
            text = summary if sent is answer else sent.text
            lines.append(f"Sent {sent.kind} {sent.id[:8]} to {sent.to}: {text}")
        lines += [
            f"  Reply {reply.id[:8]} from {reply.sender}: {reply.text}"
            for reply in sent.replies
            if reply.id not in quoted_ids
        ]
    lines += row.calls
    state = row.outcome
    if row.cancelled is not None:
        state = "cancelled, so do not carry on with it; nothing was undone"
        lines += row.cancelled
    routine = f"routine {row.routine}, " if row.routine else ""
    heading = f"{format_local_time(peer, row.started_at)}, {routine}{state}:"
    return "\n".join([heading, *map(quote_untrusted, lines)]) if lines or state != "done" else ""
