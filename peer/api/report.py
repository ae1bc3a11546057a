"""The night as a short story: one sentence for all of it, what needs a person, what was done.

Rules: a steward hears of the tasks of every peer in that home. What an agent or another peer wrote
stands behind a margin. What is left out is counted, beside the command that shows it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing

from peer.api.overview import needs
from peer.api.story import ROUTINE, Sentence, story
from peer.core.context import Context, open_peer
from peer.core.rows import Row, Shown, minute, moment, one_line
from peer.governance.in_force import authorization
from peer.stewards.approvals import own_requests
from peer.storage.paths import home_of, identities
from peer.tasks import overview, rights
from peer.tasks.spending import dollars
from protocol import HOUR_MS
from protocol.errors import SomaError
from protocol.records import record

shown_max = 8  # of each part
_SAID_CHARS = 220


@record
class Report(Shown):
    """What a person wants to know who was away since `since`; `cost` in dollars.

    `needs` says what to type. `done` and `open` are tasks, the oldest first, with `id`, `peer`,
    `text`, the beginning of their `result` or of why they wait, and `brain`: that wanted it.
    """

    peer: str
    since: str
    needs: tuple[Row, ...]
    done: tuple[Row, ...]
    open: tuple[Row, ...]
    happened: tuple[Sentence, ...]
    unread: int
    tokens: int
    cost: float

    def lines(self) -> Iterator[str]:
        """In plain words."""
        urgent = [one for one in self.needs if one["level"] == "human"]
        done = _counted(len(self.done), "no task was", "task was", "tasks were")
        cost = f"{dollars(round(self.cost * 1_000_000))} and " if self.cost else ""
        how = ", for" if self.done else "; agents used up"
        used = f"{how} {cost}{self.tokens:,} tokens" if self.tokens or cost else ""
        yield f"Since {minute(self.since)} UTC {done} done{used}."
        yield f"{_counted(len(urgent), 'Nothing needs', 'thing needs', 'things need')} you."
        yield from _needs(urgent, "!")
        news = [*_needs([one for one in self.needs if one not in urgent], "-"), *self._news()]
        parts = {"Done": [*self._tasks(self.done)], "Not done yet": [*self._tasks(self.open)]}
        for title, lines in (parts | {"Meanwhile": news}).items():
            yield from ("", title, *lines) if lines else ()
        for last in (self.done or self.open)[-1:]:
            yield ""
            yield f"All about one: `peer task show {last['id'][:8]}{self._as(last)}`"

    def _tasks(self, rows: tuple[Row, ...]) -> Iterator[str]:
        if earlier := rows[:-shown_max]:
            yield f"  - {len(earlier)} earlier: `peer tasks --all --as {earlier[-1]['peer']}`"
        for one in rows[-shown_max:]:
            who = [one["peer"]] * (one["peer"] != self.peer) + ["its own idea"] * one["brain"]
            yield f"  - {one['text']} ({', '.join([*who, one['id'][:8]])})"
            if one["result"]:
                yield f"    | {one['result']}"

    def _as(self, task: Row) -> str:
        return "" if task["peer"] == self.peer else f" --as {task['peer']}"

    def _news(self) -> Iterator[str]:
        for one in self.happened:
            yield f"  - {one.text}"
            if one.said:
                yield f"    | {one.said}"
        if self.unread:
            some = _counted(self.unread, "", "message is", "messages are")
            yield f"  - {some} unread: `peer inbox`"


def _counted(number: int, none: str, one: str, many: str) -> str:
    return f"{number} {one if number == 1 else many}" if number else none


def _needs(rows: list[Row], mark: str) -> Iterator[str]:
    for one in rows[:shown_max]:
        yield f"  {mark} {one_line(one['text'], _SAID_CHARS)}"
        yield f"    → {one_line(one['mend'], 1_000)}"
    if more := rows[shown_max:]:
        yield f"  {mark} and {len(more)} more: `peer attention`"


def waiting(peer: Context) -> list[Row]:
    """What needs a person, and with it what this peer has asked of stewards."""
    return [*own_requests(peer), *needs(peer)]


def report(peer: Context, hours: float) -> Report:
    """What happened in the last `hours`, what it cost, and what needs a person."""
    since = peer.clock.wall_ms() - round(hours * HOUR_MS)
    rows, tasks, spent = waiting(peer), [*_tasks(peer, since)], [peer.home.tasks.spent(since)]
    for other in _others(peer):  # of their concerns and requests they tell by themselves
        tasks += _tasks(other, since, guests=False)  # who wanted those has them, and their bill
        spent.append(other.home.tasks.spent(since, guests=False))
        for one in overview.needs(other):
            mend = re.sub(r"`(peer [^`]*)`", rf"`\1 --as {other.name}`", one["mend"])
            rows.append(one | {"mend": mend})
    tasks.sort(key=lambda one: one["since"])  # in ms: as it is shown, it has seconds only
    tasks = [one | {"since": moment(one["since"])} for one in tasks]
    tokens, micros = map(sum, zip(*spent, strict=True))
    return Report(
        peer=peer.name, since=moment(since), needs=tuple(rows),
        done=tuple(one for one in tasks if one["state"] == "done"),
        open=tuple(one for one in tasks if one["state"] != "done"),
        happened=tuple(story(peer, since, beside=True)), unread=peer.home.messages.count(),
        tokens=tokens, cost=micros / 1_000_000,
    )  # fmt: skip


def _others(peer: Context) -> Iterator[Context]:
    """For a steward's mailbox, the peers of its cluster that live in the same home."""
    holds, mine = authorization(peer), peer.identity
    if peer.folder is None or not holds.is_mailbox:
        return
    for folder, one in identities(home_of(peer.folder), "peers", faults=[]):
        is_here = (one.network, one.cluster) == (mine.network, mine.cluster)
        if is_here and one.name not in (peer.name, *holds.mailboxes):
            try:
                other = open_peer(folder, one, clock=peer.clock)
            except SomaError:
                continue  # it does not tick either, and that is told
            with closing(other.home):
                yield other


def _tasks(peer: Context, since: int, *, guests: bool = True) -> Iterator[Row]:
    for one in reversed(peer.home.tasks.lately(since)):
        if one.method not in ROUTINE and not one.held and (guests or not one.options.keeper):
            yield {
                "id": one.id, "peer": peer.name, "state": one.state, "since": one.since,
                "text": one_line(one.text or one.method, 100), "brain": rights.is_brains(peer, one),
                "result": one_line(one.result or one.why, _SAID_CHARS),
            }  # fmt: skip
