"""Summarize recent activity in a few sentences, for a user who has been away.

Sentences come from templates, and text from other peers is kept in a separate field. Events with
the same cause become one entry. If there are too many entries, the most important ones are kept.
Only the most recent published items are scanned.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.message import Message
from peer.home.local_peer import LocalPeer
from peer.home.storage.problems import Problem
from peer.home.text import format_timestamp, one_line
from peer.interfaces.views.models import ActivityEntry, RankedEntry
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import is_hidden_from_caller, show

MAX_ENTRIES = 7
MAX_SCANNED = 300  # For each source of events.
_MAX_SCANNED_ITEMS = 3_000  # Rows searched for published items; most may be messages.
_MAX_QUOTE_CHARS = 160
_MAX_NAMES = 4
_OUTAGE_GROUP_MS = 15 * 60_000  # Peers that stop within this window probably share a cause.


def summarize_activity(
    peer: LocalPeer, since_ms: int, *, omit_current: bool = False, limit: int | None = MAX_ENTRIES
) -> list[ActivityEntry]:
    """Return the most important recent events, oldest first.

    Args:
        peer: The local peer.
        since_ms: The Unix time at which the summary starts.
        omit_current: Leave out open problems, for callers that list them separately.
        limit: The largest number of entries, or None for all.
    """
    problems = [
        problem
        for problem in peer.home.problems.list_since(since_ms)
        if problem.kind != "outage" and (problem.resolved_at or not omit_current)
        if not is_hidden_from_caller(peer, problem.author or "", item_id=problem.item)
    ]
    ranked = [
        *_summarize_dead_peers(problems),
        *_summarize_problems(peer, problems),
        *_summarize_halts(peer, since_ms),
    ]
    ranked += _summarize_publications(peer, since_ms)
    ranked.sort(key=lambda row: (-row[0], -row[1]))
    return [entry for _, _, entry in sorted(ranked[:limit], key=lambda row: row[1])]


def _summarize_dead_peers(problems: list[Problem]) -> Iterator[RankedEntry]:
    """Yield one entry for each group of peers that stopped responding at about the same time."""
    dead = [problem for problem in problems if problem.kind == "dead_peer"]
    while dead:
        start_ms = dead[0].since_ms
        group = [problem for problem in dead if problem.since_ms - start_ms <= _OUTAGE_GROUP_MS]
        dead = dead[len(group) :]
        names = [problem.subject for problem in group]
        recovered = [problem for problem in group if problem.resolved_at]
        text = f"{_join_names(names)} stopped responding"
        if len(recovered) == len(group):
            text = (
                f"{_join_names(names)} {'were' if len(group) > 1 else 'was'} temporarily "
                "unresponsive"
            )
        elif recovered:
            text += f"; {len(recovered)} of them recovered"
        single_name = names[0] if len(names) == 1 else ""
        yield (
            4 if len(recovered) == len(group) else 9,
            start_ms,
            _make_entry(start_ms, text, subject_kind="peer", id=single_name),
        )


def _summarize_problems(peer: LocalPeer, problems: list[Problem]) -> Iterator[RankedEntry]:
    """Yield entries for the local peer's problems and for other peers' alerts."""
    for problem in problems:
        if problem.kind == "dead_peer":
            continue
        if problem.author:
            suffix = ", now resolved" if problem.resolved_at else ""
            text = f"{peer.short_name(problem.author)} reported a problem{suffix}"
            quote = show(peer, problem.text).removeprefix(f"{problem.author}: ")
            entry = _make_entry(problem.since_ms, text, quote, "message", problem.item or "")
        else:
            suffix = " (resolved)" if problem.resolved_at else ""
            entry = _make_entry(
                problem.since_ms, one_line(show(peer, problem.text), _MAX_QUOTE_CHARS) + suffix
            )
        yield 3 if problem.resolved_at else 7, problem.since_ms, entry


def _summarize_halts(peer: LocalPeer, since_ms: int) -> Iterator[RankedEntry]:
    for halt in get_authorization(peer).all_halts.values():
        if halt.at >= since_ms:
            target = "all peers" if halt.scope == "*" else peer.short_name(halt.scope)
            yield 8, halt.at, _make_entry(halt.at, f"a steward halted {target}", halt.reason)


def _summarize_publications(peer: LocalPeer, since_ms: int) -> Iterator[RankedEntry]:
    """Yield one entry per peer for its published insights, and one for its questions."""
    mailbox = Mailbox(peer.home, peer.identity)
    stored = peer.home.messages
    rows = [
        message
        for message in stored.list_recently_published(MAX_SCANNED, _MAX_SCANNED_ITEMS)
        if message.stored_at >= since_ms
        and not message.is_local
        and message.kind in ("insight", "question")
        and not is_hidden_from_caller(peer, message.author, item_id=message.id)
    ]
    received_ms = {message.id: message.stored_at for message in rows}

    groups: dict[tuple[str, str], list[Message]] = defaultdict(list)
    for message in mailbox.to_messages(rows):
        groups[message.kind, message.sender_label].append(message)
    for (kind, sender), messages in groups.items():
        latest = messages[0]
        count = len(messages)
        if kind == "question":
            text = f"{sender} asked a question"
            if count > 1:
                text = f"{sender} asked {count} questions, most recently"
            subject_kind = "message"
        else:
            text = f"{sender} shared an insight"
            if count > 1:
                text = f"{sender} shared {count} insights, most recently"
            subject_kind = "insight"
        yield (
            2,
            received_ms[latest.id],
            _make_entry(received_ms[latest.id], text, latest.text, subject_kind, latest.id),
        )


def _make_entry(
    timestamp_ms: int, text: str, quote: str = "", subject_kind: str = "", id: str = ""
) -> ActivityEntry:
    """Create an entry for an event at a Unix time, with its quotation shortened to one line."""
    return ActivityEntry(
        format_timestamp(timestamp_ms), text, one_line(quote, _MAX_QUOTE_CHARS), subject_kind, id
    )


def _join_names(names: list[str]) -> str:
    """Join names for a sentence, shortening a long list to "core, scout and 12 more"."""
    if len(names) > _MAX_NAMES:
        return f"{', '.join(names[: _MAX_NAMES - 1])} and {len(names) - _MAX_NAMES + 1} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
