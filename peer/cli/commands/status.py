"""`peer status`: everything about a peer on one screen."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.commands.attention import with_steward
from peer.cli.options import common, hinted
from peer.cli.where import Where
from protocol.errors import UsageError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.api.states import Concern, Neighbour, Status

WATCH_MS = 2_000
# What terminals have understood since the VT100, and xterm.
_OWN_SCREEN, _FORMER_SCREEN = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"
_HOME, _END_OF_LINE, _END_OF_SCREEN = "\x1b[H", "\x1b[K", "\x1b[J"
LINES = 23  # of a small terminal, with a line left for the prompt
FACT_INDENT = 13  # the name of a fact
NEIGHBOURS_SHOWN = 6
OVERDUE_S = 300
_WORST_FIRST = ("dead", "suspect", "late", "revoked", "halted", "unknown", "alive")


@click.command(
    epilog=output.examples("peer status", "peer status --as core --json", "peer status --watch")
)
@click.option("--watch", is_flag=True, help="Keep it on the screen until Ctrl-C")
@common
def command(where: Where, watch: bool) -> None:
    """Show a peer on one screen; the first line says what is wrong, if anything is.

    It shows what this home knows since the last tick, and whether the shared folder is there now.
    """
    peer = where.peer()
    if watch:
        _watch(where, peer)
        return
    found = _status(where, peer)
    output.answer(where, found, lambda: lines(found, unkept=_is_unkept(where)))


def _status(where: Where, peer: Peer) -> Status:
    found = peer.status()
    return replace(found, concerns=tuple(with_steward(where, found.concerns)))


def _is_unkept(where: Where) -> bool:
    from peer.cli.commands.schedule import keeper

    return keeper(where) is None


def _watch(where: Where, peer: Peer) -> None:
    """Draw the same again and again, on a screen of its own; what was there before comes back."""
    from peer.core.clock import pause

    if where.json or output.screen() is None:
        raise UsageError("--watch draws on a terminal; leave it out to print the status once")
    plain = click.get_current_context().color is False
    try:
        sys.stdout.write(_OWN_SCREEN)
        while True:
            text = "".join(f"{line}{_END_OF_LINE}\n" for line in lines(_status(where, peer)))
            sys.stdout.write(f"{_HOME}{click.unstyle(text) if plain else text}{_END_OF_SCREEN}")
            sys.stdout.flush()
            pause(WATCH_MS)
    except KeyboardInterrupt:
        return
    finally:
        sys.stdout.write(_FORMER_SCREEN)


def lines(found: Status, *, unkept: bool = False) -> Iterator[str]:
    """The one screen."""
    columns = output.screen()
    first = [
        *(output.bad(_cut(one, columns)) for one in [*_wrong(found)] or _urgent(found)),
        f"{output.bold(found.address)}  {found.fingerprint}",
        *_facts(found, None if columns is None else columns - FACT_INDENT, unkept),
        "",
        *_neighbours(found.neighbours),
        "",
    ]
    yield from first
    if found.concerns or not [*_wrong(found)]:
        yield from _needs(found.concerns, columns, LINES - len(first))


def _wrong(found: Status) -> Iterator[str]:
    """What keeps this peer from working."""
    from peer.core.rows import minute
    from protocol.governance.documents import describe_halt

    if found.away_since:
        since = f"{minute(found.away_since)} UTC"
        yield f"shared folder unreachable since {since}: {found.away_fault}"
    if found.moved:
        yield "moved to another machine; use it there"
    elif found.paused:
        yield f"paused: {found.paused}"
    elif found.left:
        yield "left the network"
    elif not found.admitted:
        lost = (one.text for one in found.concerns if one.key == "lost-key")
        yield next(lost, "not admitted yet") + ", see below"
    elif found.halts:
        halts = "; ".join(describe_halt(one["scope"], one["because"]) for one in found.halts)
        yield f"halted by a steward: {halts}"
    elif found.hidden_orders:
        yield "paused: somebody hides a steward's order in the shared folder"


def _urgent(found: Status) -> Iterator[str]:
    """Whether anything waits for a person."""
    if urgent := sum(one.level == "human" for one in found.concerns):
        yield f"{output.counted(urgent, 'thing needs', 'things need')} you, see below"


def _facts(found: Status, room: int | None, unkept: bool) -> Iterator[str]:
    """One line for each thing to know about a peer, in so much room; None: for a pipe."""
    yield from _folder(found)
    yield from (f"  halted     {_cut(halt['signed'], room)}" for halt in found.halts)
    if found.halts:
        yield " " * FACT_INDENT + "a steward lifts it: `peer resume`"
    if found.goals:
        yield f"  goals      {_cut(', '.join(one.id for one in found.goals), room)}"
    yield f"  last tick  {_last(found)}"
    if found.last_tick_fault:
        yield " " * FACT_INDENT + _cut(found.last_tick_fault, room)
    yield from _next(found, unkept)
    yield f"  messages   {_messages(found)}"
    if found.tasks:
        yield f"  tasks      {_cut(_tasks(found), room)}"
    if found.agreed:
        values = ", ".join(f"{one['key']} = {one['value']}" for one in found.agreed)
        yield f"  agreed     {_cut(values, room)}"
    if found.held:
        count = output.counted(found.held, "item waits", "items wait")
        yield f"  approvals  {count} for a steward: `peer approvals`"
    if found.questions:
        count = output.counted(found.questions, "request waits", "requests wait")
        yield f"  approvals  {count} for you: `peer approvals --as {found.peer}`"
    if found.votes:
        count = output.counted(found.votes, "open proposal")
        yield f"  votes      {count}: `peer vote list --as {found.peer}`"
    if said := _mentoring(found):
        yield f"  mentoring  {_cut(said, room)}"
    if found.notices:
        yield f"  notices    {_cut('; '.join(found.notices), room)}"
    if found.quarantined:
        yield f"  refused    {found.quarantined} in quarantine: `peer quarantine list`"


def _folder(found: Status) -> Iterator[str]:
    yield f"  folder     {output.line(found.share)}"
    if found.away_since:
        yield " " * FACT_INDENT + f"if it has moved: `peer join DIR --name {found.peer}`"


def _last(found: Status) -> str:
    from peer.cli.commands.heartbeat import shown

    if found.last_tick is None and found.last_tick_result is None:
        return "never; `peer tick` makes the first"
    result = found.last_tick_result or "ok"
    word = result if result in ("ok", "halted") else output.bad(result)
    count = output.counted(found.ticks, "tick")
    return f"{shown(found.last_tick)}, {output.age(found.last_tick_s)}: {word}; {count} in all"


def _next(found: Status, unkept: bool) -> Iterator[str]:
    from peer.cli.commands.heartbeat import coming

    seconds = found.next_tick_s
    when = coming(found.next_tick, seconds)
    if seconds is not None and seconds < -OVERDUE_S:
        when += "; run `peer tick`"
    yield f"  next tick  {'not scheduled: `peer schedule install`' if unkept else when}"
    if unkept and seconds is not None:
        yield " " * FACT_INDENT + (when if seconds < 0 else f"others expect it {when}")


def _messages(found: Status) -> str:
    unread = f"{found.unread} unread" + (" (`peer inbox`)" if found.unread else "")
    states = ", ".join(f"{count} {state}" for state, count in found.waiting.items() if count)
    mine = f"{found.outbox} not received yet" + (f" ({states}: `peer outbox`)" if states else "")
    return f"{unread}, {mine}"


def _tasks(found: Status) -> str:
    """What was done since yesterday, what that cost, and what is still to be done."""
    from peer.tasks.spending import dollars

    past, now = found.tasks_lately, found.tasks
    cost = f", for {dollars(round(past['cost'] * 1_000_000))}" if past["cost"] else ""
    failed = f", {past['failed']} failed" if past["failed"] else ""
    waiting = now.get("open", 0) + now.get("waiting", 0)
    left = {"running": now.get("running", 0), "waiting": waiting, "to review": now.get("review", 0)}
    left |= {f"with {name}": count for name, count in past["with"].items()}
    said = ", ".join(f"{count} {what}" for what, count in left.items() if count)
    left_now = f"{said} (`peer tasks`)" if said else "none to do"
    return f"{left_now}; {past['done']} done{failed} since yesterday{cost}"


def _mentoring(found: Status) -> str:
    """Who mentors this peer, and whom it mentors."""
    said = found.mentoring
    parts = [f"mentored by {said.mentor.name}"] if said.mentor else []
    parts += [f"{said.asked.name} was asked to mentor"] if said.asked else []
    mentees = ", ".join(one.name for one in said.mentees)
    parts += [f"mentors {mentees}"] if mentees else []
    return f"{'; '.join(parts)} (`peer knowledge mentor`)" if parts else ""


def _neighbours(others: Sequence[Neighbour]) -> list[str]:
    """Those to worry about first; the rest only as a number."""
    if not others:
        return ["  no other members yet, stewards aside"]
    cells = neighbour_cells(sorted(others, key=lambda one: _WORST_FIRST.index(one.state)))
    lines = output.table(("NAME", "STATE", "LAST SEEN", "DOING"), cells)
    rows = [f"  {line}" for line in lines[: NEIGHBOURS_SHOWN + 1]]
    more = len(others) - NEIGHBOURS_SHOWN
    return [*rows, f"  and {more} more: `peer peers`"] if more > 0 else rows


def neighbour_cells(others: Sequence[Neighbour]) -> list[tuple[str, str, str, str]]:
    """A row for each other member, as `peer peers` shows it."""
    return [(one.name, one.state, output.age(one.last_seen_s), _doing(one)) for one in others]


def _doing(other: Neighbour) -> str:
    if other.left:
        return "left"
    return "" if other.last_seen_s is None else other.lifecycle


def _needs(concerns: Sequence[Concern], columns: int | None, lines_max: int) -> Iterator[str]:
    """As many concerns as there are lines for, those that need you first; how many more."""
    if not concerns:
        yield "  Nothing needs you"
        return
    left = lines_max - 1
    for number, concern in enumerate(concerns):
        lines = _concern(concern, columns)
        if number and len(lines) > left:
            yield f"  and {len(concerns) - number} more: `peer attention`"
            return
        left -= len(lines)
        mark, text, *mend = lines
        yield f"  {output.bad(mark) if concern.level == 'human' else mark} {text}"
        yield from map(output.dim, mend)


def _concern(concern: Concern, columns: int | None) -> list[str]:
    """Its mark, its text, and in further lines what to do."""
    from peer.cli.shown import fold_advice

    mark = "!" if concern.level == "human" else "-"
    room = None if columns is None else columns - 4
    mend = fold_advice(f"    → {hinted(output.line(concern.mend))}", columns)
    return [mark, _cut(concern.text, room), *mend]


def _cut(text: str, columns: int | None) -> str:
    """One harmless line; what is longer stands in full in `peer attention`."""
    from peer.cli.shown import shortened

    return shortened(hinted(output.line(text)), columns)
