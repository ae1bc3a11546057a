"""Write a teammate's row for a model: in short for a briefing, or in full for the tool `team`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from peer.agents.teammates.models import Teammate, TopicRecord
from peer.agents.teammates.topics import NO_TOPIC
from peer.home.text import format_count
from peer.home.untrusted import quote_untrusted

_SHORT_TOPICS = 3
_NEUTRAL_REPUTATION = 0.5
_VERDICTS = (("helped", "helpful"), ("wrong", "wrong"))
_OVERLAP_NOTICE = "Its first request resembles yours. If it is the same work, agree who does it."


def format_teammate(row: Teammate, *, is_full: bool = False) -> str:
    """Return a row as quoted data. The short form has no counts, and only the newest alert."""
    facts = [describe_kind(row)]
    if row.is_agent or row.state not in ("alive", "unknown"):
        facts.append(f"{row.state}: {row.reason}" if row.reason else row.state)
    if row.reputation < _NEUTRAL_REPUTATION or (is_full and row.is_agent):
        facts.append(f"reputation {row.reputation:.2f}")
    details = [row.role.rstrip("."), row.work and f"Current work: {row.work}"]
    topics = [each.topic for each in row.record if each.topic != NO_TOPIC][:_SHORT_TOPICS]
    if is_full and row.record:
        details.append(f"Record: {format_record(row.record)}")
    elif topics:
        details.append(f"Topics: {', '.join(topics)}")
    text = ". ".join(filter(None, details))
    lines = [f"{row.name} ({', '.join(facts)}){text and ': '}{text}"]
    alerts = row.alerts if is_full else row.alerts[:1]
    lines += [f"  Open alert {each.id[:8]}, {each.severity}: {each.text}" for each in alerts]
    if count := len(row.alerts) - len(alerts) + row.omitted_alerts:
        lines.append(f"  ({format_count(count, 'more alert')})")
    lines += [f"  Open request: {title}" for title in row.open_requests]
    lines += [f"  ({row.omitted_requests} more are not shown)"] if row.omitted_requests else []
    quote = quote_untrusted("\n".join(lines))
    return f"{quote}\n{_OVERLAP_NOTICE}" if row.similar_requests else quote


class _Placed(Protocol):
    @property
    def kind(self) -> str: ...
    @property
    def machine(self) -> str: ...
    @property
    def is_local(self) -> bool: ...
    @property
    def is_lead(self) -> bool: ...


def describe_kind(row: _Placed) -> str:
    """Return a phrase such as `agent on server`, `lead on laptop` or `this machine`."""
    if row.kind == "agent":
        return f"{'lead' if row.is_lead else 'agent'}{row.machine and ' on '}{row.machine}"
    return "this machine" if row.is_local else row.kind


def format_record(record: Sequence[TopicRecord]) -> str:
    """Return each topic with its counts."""
    return ", ".join(map(_format_topic, record))


def _format_topic(row: TopicRecord) -> str:
    nouns = [noun for noun in ("insight", "answer") if row[f"{noun}s"]]
    counts = [format_count(row[f"{noun}s"], noun) for noun in nouns]
    counts += [f"{row[verdict]} rated {word}" for verdict, word in _VERDICTS if row[verdict]]
    return f"{row.topic} ({', '.join(counts)})"
