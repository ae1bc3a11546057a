"""The night as a short story: one sentence for all of it, what needs a person, what was done.

Rules: a steward hears of the tasks of every peer in that home. What an agent or another peer wrote
stands behind a margin. What is left out is counted, beside the command that shows it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing

from peer.core.context import Context, open_peer
from peer.core.text import JsonModel, Row, format_minute, format_timestamp, one_line
from peer.governance.authorization import get_authorization
from peer.stewards.decisions import list_outgoing_request_notices
from peer.storage.paths import get_home_root, list_identities
from peer.tasks import permissions
from peer.tasks.budgets import format_dollars
from peer.views import tasks as views_tasks
from peer.views.activity import ROUTINE_METHODS, ActivityEntry, summarize_activity
from peer.views.status import list_attention_items
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import record

MAX_SECTION_ENTRIES = 8  # of each part
_MAX_QUOTE_CHARS = 220


@record
class WorkReport(JsonModel):
    """What a person wants to know who was away since `since`; `cost` in dollars.

    `needs` says what to type. `done` and `open` are tasks, the oldest first, with `id`, `peer`,
    `text`, the beginning of their `result` or of why they wait, and `brain`: that wanted it.
    """

    peer: str
    since: str
    needs: tuple[Row, ...]
    done: tuple[Row, ...]
    open: tuple[Row, ...]
    happened: tuple[ActivityEntry, ...]
    unread: int
    tokens: int
    cost: float

    def lines(self) -> Iterator[str]:
        """In plain words."""
        urgent = [one for one in self.needs if one["level"] == "human"]
        done = _format_count(len(self.done), "no task was", "task was", "tasks were")
        cost = f"{format_dollars(round(self.cost * 1_000_000))} and " if self.cost else ""
        how = ", for" if self.done else "; agents used up"
        used = f"{how} {cost}{self.tokens:,} tokens" if self.tokens or cost else ""
        yield f"Since {format_minute(self.since)} UTC {done} done{used}."
        yield f"{_format_count(len(urgent), 'Nothing needs', 'thing needs', 'things need')} you."
        yield from _format_notices(urgent, "!")
        news = [
            *_format_notices([one for one in self.needs if one not in urgent], "-"),
            *self._format_activity(),
        ]
        parts = {
            "Done": [*self._format_tasks(self.done)],
            "Not done yet": [*self._format_tasks(self.open)],
        }
        for title, lines in (parts | {"Meanwhile": news}).items():
            yield from ("", title, *lines) if lines else ()
        for last in (self.done or self.open)[-1:]:
            yield ""
            yield f"All about one: `peer task show {last['id'][:8]}{self._format_as_option(last)}`"

    def _format_tasks(self, rows: tuple[Row, ...]) -> Iterator[str]:
        if earlier := rows[:-MAX_SECTION_ENTRIES]:
            yield f"  - {len(earlier)} earlier: `peer tasks --all --as {earlier[-1]['peer']}`"
        for one in rows[-MAX_SECTION_ENTRIES:]:
            who = [one["peer"]] * (one["peer"] != self.peer) + ["its own idea"] * one["brain"]
            yield f"  - {one['text']} ({', '.join([*who, one['id'][:8]])})"
            if one["result"]:
                yield f"    | {one['result']}"

    def _format_as_option(self, task: Row) -> str:
        return "" if task["peer"] == self.peer else f" --as {task['peer']}"

    def _format_activity(self) -> Iterator[str]:
        for one in self.happened:
            yield f"  - {one.text}"
            if one.said:
                yield f"    | {one.said}"
        if self.unread:
            some = _format_count(self.unread, "", "message is", "messages are")
            yield f"  - {some} unread: `peer inbox`"


def _format_count(number: int, zero: str, singular: str, plural: str) -> str:
    return f"{number} {singular if number == 1 else plural}" if number else zero


def _format_notices(rows: list[Row], bullet: str) -> Iterator[str]:
    for one in rows[:MAX_SECTION_ENTRIES]:
        yield f"  {bullet} {one_line(one['text'], _MAX_QUOTE_CHARS)}"
        yield f"    → {one_line(one['mend'], 1_000)}"
    if more := rows[MAX_SECTION_ENTRIES:]:
        yield f"  {bullet} and {len(more)} more: `peer attention`"


def list_pending_actions(peer: Context) -> list[Row]:
    """What needs a person, and with it what this peer has asked of stewards."""
    return [*list_outgoing_request_notices(peer), *list_attention_items(peer)]


def build_report(peer: Context, hours: float) -> WorkReport:
    """What happened in the last `hours`, what it cost, and what needs a person."""
    since = peer.clock.wall_ms() - round(hours * HOUR_MS)
    rows = list_pending_actions(peer)
    tasks = [*_list_task_rows(peer, since)]
    spent = [peer.home.tasks.sum_usage(since)]
    for other in _open_local_peers(peer):  # of their concerns and requests they tell by themselves
        tasks += _list_task_rows(
            other, since, include_received=False
        )  # who wanted those has them, and their bill
        spent.append(other.home.tasks.sum_usage(since, include_received=False))
        for one in views_tasks.list_attention_items(other):
            mend = re.sub(r"`(peer [^`]*)`", rf"`\1 --as {other.name}`", one["mend"])
            rows.append(one | {"mend": mend})
    tasks.sort(key=lambda one: one["since"])  # in ms: as it is shown, it has seconds only
    tasks = [one | {"since": format_timestamp(one["since"])} for one in tasks]
    tokens, micros = map(sum, zip(*spent, strict=True))
    return WorkReport(
        peer=peer.name,
        since=format_timestamp(since),
        needs=tuple(rows),
        done=tuple(one for one in tasks if one["state"] == "done"),
        open=tuple(one for one in tasks if one["state"] != "done"),
        happened=tuple(summarize_activity(peer, since, omit_current=True)),
        unread=peer.home.messages.count_inbox(),
        tokens=tokens,
        cost=micros / 1_000_000,
    )


def _open_local_peers(peer: Context) -> Iterator[Context]:
    """For a steward's mailbox, the peers of its cluster that live in the same home."""
    holds = get_authorization(peer)
    mine = peer.identity
    if peer.folder is None or not holds.is_mailbox:
        return
    for folder, one in list_identities(get_home_root(peer.folder), "peers", errors=[]):
        is_here = (one.network, one.cluster) == (mine.network, mine.cluster)
        if is_here and one.name not in (peer.name, *holds.mailboxes):
            try:
                other = open_peer(folder, one, clock=peer.clock)
            except SomaError:
                continue  # it does not tick either, and that is told
            with closing(other.home):
                yield other


def _list_task_rows(
    peer: Context, since_ms: int, *, include_received: bool = True
) -> Iterator[Row]:
    for one in reversed(peer.home.tasks.list_recent(since_ms)):
        if (
            one.method not in ROUTINE_METHODS
            and not one.awaiting_approval
            and (include_received or not one.options.keeper)
        ):
            yield {
                "id": one.id,
                "peer": peer.name,
                "state": one.state,
                "since": one.since_ms,
                "text": one_line(one.text or one.method, 100),
                "brain": permissions.is_brain_task(peer, one),
                "result": one_line(one.result or one.reason, _MAX_QUOTE_CHARS),
            }
