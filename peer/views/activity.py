"""What happened since a person last looked, in a few sentences.

Rules: sentences are ours, from templates; what somebody else wrote stands apart from them. What has
one cause is one sentence, however often it happened. Where there is too much, that stays which a
person would miss most. Only the newest of what was published and done is looked at.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Literal, TypeVar

from peer.core.context import Context
from peer.core.text import JsonModel, format_timestamp, one_line
from peer.governance.authorization import get_authorization
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.storage.notices import StoredNotice
from peer.storage.tasks import Task
from soma_protocol.records import record
from soma_protocol.tasks import THINK

T = TypeVar("T")
NoticeHistory = list[tuple[StoredNotice, int | None]]  # each with the time at which it was over
Key = tuple[str, str]

ROUTINE_METHODS = ("report", THINK)  # that they were done is no news
MAX_ENTRIES = 7
MAX_SCANNED = 300  # of what was published, and of tasks
_MAX_SCANNED_ITEMS = 3_000  # among which that is looked for: most may be messages
_MAX_QUOTE_CHARS = 160
_MAX_NAMES = 4
_OUTAGE_GROUP_MS = 15 * 60_000  # who falls silent within this time, probably does so for one reason

SubjectKind = Literal["", "task", "message", "claim", "peer"]


@record
class ActivityEntry(JsonModel):
    """Something that happened `at` a time: `text` is ours, `said` what somebody else wrote.

    `about` is a task, a message, a claim, a peer, or nothing of that, and `id` is its id or name.
    """

    at: str
    text: str
    said: str = ""
    about: SubjectKind = ""
    id: str = ""


RankedEntries = Iterator[tuple[int, int, ActivityEntry]]  # how much it would be missed, when, what


def summarize_activity(
    peer: Context, since_ms: int, *, omit_current: bool = False
) -> list[ActivityEntry]:
    """At most `sentences_max` of them, oldest first; `beside` lists of tasks and open concerns."""
    concerns = [one for one in peer.home.notices.list_since(since_ms) if one[1] or not omit_current]
    told = [
        *_summarize_dead_peers(concerns),
        *_summarize_health_issues(peer, concerns),
        *_summarize_halts(peer, since_ms),
    ]
    told += [
        *(() if omit_current else _summarize_tasks(peer, since_ms)),
        *_summarize_publications(peer, since_ms),
    ]
    told.sort(key=lambda one: (-one[0], -one[1]))
    return [what for _, _, what in sorted(told[:MAX_ENTRIES], key=lambda one: one[1])]


def _summarize_dead_peers(notices: NoticeHistory) -> RankedEntries:
    """Who fell silent: those together who did so at one time."""
    found = [
        (one.since_ms, over, one.key.partition(":")[2])
        for one, over in notices
        if one.key.startswith("dead:")
    ]
    while found:
        first = found[0][0]
        group = [one for one in found if one[0] - first <= _OUTAGE_GROUP_MS]
        found = found[len(group) :]
        names = [name for _, _, name in group]
        back = [over for _, over, _ in group if over]
        text = f"{_join_names(names)} fell silent"
        if len(back) == len(group):
            text = f"{_join_names(names)} {'were' if len(group) > 1 else 'was'} silent for a while"
        elif back:
            text += f"; {len(back)} of them are back"
        only = names[0] if len(names) == 1 else ""
        yield (
            4 if len(back) == len(group) else 9,
            first,
            _make_entry(first, text, about="peer", id=only),
        )


def _summarize_health_issues(peer: Context, notices: NoticeHistory) -> RankedEntries:
    """Troubles of this peer, and what others told everybody of theirs."""
    for one, over in notices:
        if one.key.startswith("dead:"):
            continue
        weight = 3 if over else 7
        if one.author is None:
            text = one_line(one.text, _MAX_QUOTE_CHARS)
            yield (
                weight,
                one.since_ms,
                _make_entry(one.since_ms, f"{text}{' (over)' if over else ''}"),
            )
            continue
        who = peer.short_name(one.author)
        id_ = one.key.rpartition(":")[2]
        text = f"{who} was in trouble, and is no more" if over else f"{who} is in trouble"
        said = one.text.removeprefix(f"{one.author}: ")
        yield weight, one.since_ms, _make_entry(one.since_ms, text, said, "message", id_)


def _summarize_halts(peer: Context, since_ms: int) -> RankedEntries:
    for halt in get_authorization(peer).all_halts.values():
        if halt.at >= since_ms:
            whom = "everybody" if halt.scope == "*" else peer.short_name(halt.scope)
            yield 8, halt.at, _make_entry(halt.at, f"a steward halted {whom}", halt.because)


def _summarize_tasks(peer: Context, since_ms: int) -> RankedEntries:
    """What was done, and what failed, by its reason."""
    ended = [
        one
        for one in peer.home.tasks.list_by_state(("done", "failed"), limit=MAX_SCANNED)
        if one.since_ms >= since_ms and (one.state == "failed" or one.method not in ROUTINE_METHODS)
    ]
    for (state, _), tasks in _group_by(ended, _get_outcome_key):
        last = tasks[0]
        if state == "done":
            text = "done" if len(tasks) == 1 else f"{len(tasks)} tasks were done, the last one"
            said = last.text or last.method
        else:
            text = (
                "a task failed" if len(tasks) == 1 else f"{len(tasks)} tasks failed for one reason"
            )
            said = last.reason
        yield (
            5 if state == "done" else 8,
            last.since_ms,
            _make_entry(last.since_ms, text, said, "task", last.id),
        )


def _get_outcome_key(task: Task) -> Key:
    return task.state, task.reason if task.state == "failed" else ""


def _summarize_publications(peer: Context, since_ms: int) -> RankedEntries:
    """What others learned and asked: one sentence for each of them."""
    box = Mailbox(peer.home, peer.identity)
    stored = peer.home.messages
    rows = [
        one
        for one in stored.list_recently_published(MAX_SCANNED, _MAX_SCANNED_ITEMS)
        if one.stored_at >= since_ms and not one.is_local and one.kind in ("insight", "question")
    ]
    at = {one.id: one.stored_at for one in rows}

    def key(one: Message) -> tuple[str, str]:
        return one.kind, one.sender

    for (kind, sender), several in _group_by(box.to_messages(rows), key):
        last = several[0]
        many = len(several)
        if kind == "question":
            text = f"{sender} asked everybody" + (f" {many} questions, the last one" * (many > 1))
            about: SubjectKind = "message"
        else:
            text = f"{sender} learned" + (f" {many} things, the last one" if many > 1 else "")
            about = "claim"
        yield 2, at[last.id], _make_entry(at[last.id], text, last.text, about, last.id)


def _make_entry(
    timestamp_ms: int, text: str, quote: str = "", about: SubjectKind = "", id: str = ""
) -> ActivityEntry:
    return ActivityEntry(
        format_timestamp(timestamp_ms), text, one_line(quote, _MAX_QUOTE_CHARS), about, id
    )


def _join_names(names: list[str]) -> str:
    """`core, scout and 12 more`."""
    if len(names) > _MAX_NAMES:
        return f"{', '.join(names[: _MAX_NAMES - 1])} and {len(names) - _MAX_NAMES + 1} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _group_by(values: Iterable[T], key: Callable[[T], Key]) -> Iterable[tuple[Key, list[T]]]:
    """Those together that have one key, in the order of the first of each."""
    groups: dict[Key, list[T]] = defaultdict(list)
    for one in values:
        groups[key(one)].append(one)
    return groups.items()
