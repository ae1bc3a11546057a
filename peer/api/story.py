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
from peer.core.rows import Shown, moment, one_line
from peer.governance.in_force import authorization
from peer.mail.inbox import Mailbox
from peer.mail.message import Message
from peer.storage.concerns import Concern
from peer.storage.tasks import Task
from protocol.records import record
from protocol.tasks import THINK

T = TypeVar("T")
Concerns = list[tuple[Concern, int | None]]  # each with the time at which it was over
Key = tuple[str, str]

ROUTINE = ("report", THINK)  # that they were done is no news
sentences_max = 7
looked_at_max = 300  # of what was published, and of tasks
_items_max = 3_000  # among which that is looked for: most may be messages
_SAID_CHARS = 160
_NAMED = 4
_TOGETHER_MS = 15 * 60_000  # who falls silent within this time, probably does so for one reason

About = Literal["", "task", "message", "claim", "peer"]


@record
class Sentence(Shown):
    """Something that happened `at` a time: `text` is ours, `said` what somebody else wrote.

    `about` is a task, a message, a claim, a peer, or nothing of that, and `id` is its id or name.
    """

    at: str
    text: str
    said: str = ""
    about: About = ""
    id: str = ""


Told = Iterator[tuple[int, int, Sentence]]  # how much it would be missed, when, what


def story(peer: Context, since_ms: int, *, beside: bool = False) -> list[Sentence]:
    """At most `sentences_max` of them, oldest first; `beside` lists of tasks and open concerns."""
    concerns = [one for one in peer.home.concerns.since(since_ms) if one[1] or not beside]
    told = [*_silent(concerns), *_troubles(peer, concerns), *_halts(peer, since_ms)]
    told += [*(() if beside else _tasks(peer, since_ms)), *_published(peer, since_ms)]
    told.sort(key=lambda one: (-one[0], -one[1]))
    return [what for _, _, what in sorted(told[:sentences_max], key=lambda one: one[1])]


def _silent(concerns: Concerns) -> Told:
    """Who fell silent: those together who did so at one time."""
    found = [
        (one.since, over, one.key.partition(":")[2])
        for one, over in concerns
        if one.key.startswith("dead:")
    ]
    while found:
        first = found[0][0]
        group = [one for one in found if one[0] - first <= _TOGETHER_MS]
        found = found[len(group) :]
        names, back = [name for _, _, name in group], [over for _, over, _ in group if over]
        text = f"{_names(names)} fell silent"
        if len(back) == len(group):
            text = f"{_names(names)} {'were' if len(group) > 1 else 'was'} silent for a while"
        elif back:
            text += f"; {len(back)} of them are back"
        only = names[0] if len(names) == 1 else ""
        yield 4 if len(back) == len(group) else 9, first, _told(first, text, about="peer", id=only)


def _troubles(peer: Context, concerns: Concerns) -> Told:
    """Troubles of this peer, and what others told everybody of theirs."""
    for one, over in concerns:
        if one.key.startswith("dead:"):
            continue
        weight = 3 if over else 7
        if one.author is None:
            text = one_line(one.text, _SAID_CHARS)
            yield weight, one.since, _told(one.since, f"{text}{' (over)' if over else ''}")
            continue
        who, id_ = peer.bare(one.author), one.key.rpartition(":")[2]
        text = f"{who} was in trouble, and is no more" if over else f"{who} is in trouble"
        said = one.text.removeprefix(f"{one.author}: ")
        yield weight, one.since, _told(one.since, text, said, "message", id_)


def _halts(peer: Context, since_ms: int) -> Told:
    for halt in authorization(peer).all_halts.values():
        if halt.at >= since_ms:
            whom = "everybody" if halt.scope == "*" else peer.bare(halt.scope)
            yield 8, halt.at, _told(halt.at, f"a steward halted {whom}", halt.because)


def _tasks(peer: Context, since_ms: int) -> Told:
    """What was done, and what failed, by its reason."""
    ended = [
        one
        for one in peer.home.tasks.some(("done", "failed"), limit=looked_at_max)
        if one.since >= since_ms and (one.state == "failed" or one.method not in ROUTINE)
    ]
    for (state, _), tasks in _by(ended, _outcome):
        last = tasks[0]
        if state == "done":
            text = "done" if len(tasks) == 1 else f"{len(tasks)} tasks were done, the last one"
            said = last.text or last.method
        else:
            text = (
                "a task failed" if len(tasks) == 1 else f"{len(tasks)} tasks failed for one reason"
            )
            said = last.why
        yield (
            5 if state == "done" else 8,
            last.since,
            _told(last.since, text, said, "task", last.id),
        )


def _outcome(task: Task) -> Key:
    return task.state, task.why if task.state == "failed" else ""


def _published(peer: Context, since_ms: int) -> Told:
    """What others learned and asked: one sentence for each of them."""
    box, stored = Mailbox(peer.home, peer.identity), peer.home.messages
    rows = [
        one
        for one in stored.published_lately(looked_at_max, _items_max)
        if one.stored_at >= since_ms and not one.mine and one.kind in ("insight", "question")
    ]
    at = {one.id: one.stored_at for one in rows}

    def key(one: Message) -> tuple[str, str]:
        return one.kind, one.sender

    for (kind, sender), several in _by(box.messages(rows), key):
        last, many = several[0], len(several)
        if kind == "question":
            text = f"{sender} asked everybody" + (f" {many} questions, the last one" * (many > 1))
            about: About = "message"
        else:
            text = f"{sender} learned" + (f" {many} things, the last one" if many > 1 else "")
            about = "claim"
        yield 2, at[last.id], _told(at[last.id], text, last.text, about, last.id)


def _told(at: int, text: str, said: str = "", about: About = "", id: str = "") -> Sentence:
    return Sentence(moment(at), text, one_line(said, _SAID_CHARS), about, id)


def _names(names: list[str]) -> str:
    """`core, scout and 12 more`."""
    if len(names) > _NAMED:
        return f"{', '.join(names[: _NAMED - 1])} and {len(names) - _NAMED + 1} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _by(several: Iterable[T], key: Callable[[T], Key]) -> Iterable[tuple[Key, list[T]]]:
    """Those together that have one key, in the order of the first of each."""
    groups: dict[Key, list[T]] = defaultdict(list)
    for one in several:
        groups[key(one)].append(one)
    return groups.items()
