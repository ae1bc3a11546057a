"""`peer status`: everything about a peer on one screen."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from peer.cli.commands.attention import add_steward_notices
from peer.cli.invocation import Invocation
from peer.cli.options import common_options, complete_hints
from peer.formatting import output
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.views.models import Neighbour, Notice, Status

WATCH_INTERVAL_MS = 2_000
# What terminals have understood since the VT100, and xterm.
_ENTER_ALT_SCREEN = "\x1b[?1049h\x1b[?25l"
_LEAVE_ALT_SCREEN = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME = "\x1b[H"
_CLEAR_LINE_END = "\x1b[K"
_CLEAR_SCREEN_END = "\x1b[J"
MAX_LINES = 23  # of a small terminal, with a line left for the prompt
FACT_INDENT = 13  # the name of a fact
MAX_NEIGHBOURS = 6
OVERDUE_S = 300
_WORST_FIRST = ("dead", "suspect", "late", "revoked", "halted", "unknown", "alive")


@click.command(
    epilog=output.format_examples(
        "peer status", "peer status --as core --json", "peer status --watch"
    )
)
@click.option("--watch", is_flag=True, help="Keep it on the screen until Ctrl-C")
@common_options
def command(invocation: Invocation, watch: bool) -> None:
    """Show a peer on one screen; the first line says what is wrong, if anything is.

    It shows what this home knows since the last tick, and whether the shared folder is there now.
    """
    peer = invocation.open_peer()
    if watch:
        _watch_status(invocation, peer)
        return
    found = _load_status(invocation, peer)
    output.print_result(
        invocation, found, lambda: format_status(found, unscheduled=_is_unscheduled(invocation))
    )


def _load_status(invocation: Invocation, peer: Peer) -> Status:
    found = peer.status()
    return replace(found, concerns=tuple(add_steward_notices(invocation, found.concerns)))


def _is_unscheduled(invocation: Invocation) -> bool:
    from peer.cli.commands.schedule import find_tick_runner

    return find_tick_runner(invocation) is None


def _watch_status(invocation: Invocation, peer: Peer) -> None:
    """Draw the same again and again, on a screen of its own; what was there before comes back."""
    from peer.core.clock import sleep_ms

    if invocation.json or output.get_terminal_width() is None:
        raise UsageError("--watch draws on a terminal; leave it out to print the status once")
    plain = click.get_current_context().color is False
    try:
        sys.stdout.write(_ENTER_ALT_SCREEN)
        while True:
            text = "".join(
                f"{line}{_CLEAR_LINE_END}\n"
                for line in format_status(_load_status(invocation, peer))
            )
            sys.stdout.write(
                f"{_CURSOR_HOME}{click.unstyle(text) if plain else text}{_CLEAR_SCREEN_END}"
            )
            sys.stdout.flush()
            sleep_ms(WATCH_INTERVAL_MS)
    except KeyboardInterrupt:
        return
    finally:
        sys.stdout.write(_LEAVE_ALT_SCREEN)


def format_status(status: Status, *, unscheduled: bool = False) -> Iterator[str]:
    """The one screen."""
    columns = output.get_terminal_width()
    first = [
        *(
            output.style_error(_fit_line(one, columns))
            for one in [*_format_blockers(status)] or _format_urgent_count(status)
        ),
        f"{output.bold(status.address)}  {status.fingerprint}",
        *_format_facts(status, None if columns is None else columns - FACT_INDENT, unscheduled),
        "",
        *_format_neighbours(status.neighbours),
        "",
    ]
    yield from first
    if status.concerns or not [*_format_blockers(status)]:
        yield from _format_notices(status.concerns, columns, MAX_LINES - len(first))


def _format_blockers(status: Status) -> Iterator[str]:
    """What keeps this peer from working."""
    from peer.core.text import format_minute
    from soma_protocol.governance.documents import describe_halt

    if status.away_since:
        since = f"{format_minute(status.away_since)} UTC"
        yield f"shared folder unreachable since {since}: {status.away_fault}"
    if status.moved:
        yield "moved to another machine; use it there"
    elif status.paused:
        yield f"paused: {status.paused}"
    elif status.left:
        yield "left the network"
    elif not status.admitted:
        lost = (one.text for one in status.concerns if one.key == "lost-key")
        yield next(lost, "not admitted yet") + ", see below"
    elif status.halts:
        halts = "; ".join(describe_halt(one["scope"], one["because"]) for one in status.halts)
        yield f"halted by a steward: {halts}"
    elif status.hidden_orders:
        yield "paused: somebody hides a steward's order in the shared folder"


def _format_urgent_count(status: Status) -> Iterator[str]:
    """Whether anything waits for a person."""
    if urgent := sum(one.level == "human" for one in status.concerns):
        yield f"{output.format_count(urgent, 'thing needs', 'things need')} you, see below"


def _format_facts(status: Status, max_columns: int | None, unscheduled: bool) -> Iterator[str]:
    """One line for each thing to know about a peer, in so much room; None: for a pipe."""
    yield from _format_folder(status)
    yield from (f"  halted     {_fit_line(halt['signed'], max_columns)}" for halt in status.halts)
    if status.halts:
        yield " " * FACT_INDENT + "a steward lifts it: `peer resume`"
    if status.goals:
        yield f"  goals      {_fit_line(', '.join(one.id for one in status.goals), max_columns)}"
    yield f"  last tick  {_format_last_tick(status)}"
    if status.last_tick_fault:
        yield " " * FACT_INDENT + _fit_line(status.last_tick_fault, max_columns)
    yield from _format_next_tick(status, unscheduled)
    yield f"  messages   {_format_message_counts(status)}"
    if status.tasks:
        yield f"  tasks      {_fit_line(_format_task_counts(status), max_columns)}"
    if status.agreed:
        values = ", ".join(f"{one['key']} = {one['value']}" for one in status.agreed)
        yield f"  agreed     {_fit_line(values, max_columns)}"
    if status.held:
        count = output.format_count(status.held, "item waits", "items wait")
        yield f"  approvals  {count} for a steward: `peer approvals`"
    if status.questions:
        count = output.format_count(status.questions, "request waits", "requests wait")
        yield f"  approvals  {count} for you: `peer approvals --as {status.peer}`"
    if status.votes:
        count = output.format_count(status.votes, "open proposal")
        yield f"  votes      {count}: `peer vote list --as {status.peer}`"
    if said := _format_mentoring(status):
        yield f"  mentoring  {_fit_line(said, max_columns)}"
    if status.notices:
        yield f"  notices    {_fit_line('; '.join(status.notices), max_columns)}"
    if status.quarantined:
        yield f"  refused    {status.quarantined} in quarantine: `peer quarantine list`"


def _format_folder(status: Status) -> Iterator[str]:
    yield f"  folder     {output.sanitize_line(status.share)}"
    if status.away_since:
        yield " " * FACT_INDENT + f"if it has moved: `peer join DIR --name {status.peer}`"


def _format_last_tick(status: Status) -> str:
    from peer.cli.commands.heartbeat import format_tick_time

    if status.last_tick is None and status.last_tick_result is None:
        return "never; `peer tick` makes the first"
    result = status.last_tick_result or "ok"
    word = result if result in ("ok", "halted") else output.style_error(result)
    count = output.format_count(status.ticks, "tick")
    return f"{format_tick_time(status.last_tick)}, {output.format_age(status.last_tick_s)}: {word}; {count} in all"


def _format_next_tick(status: Status, unscheduled: bool) -> Iterator[str]:
    from peer.cli.commands.heartbeat import format_next_tick

    seconds = status.next_tick_s
    when = format_next_tick(status.next_tick, seconds)
    if seconds is not None and seconds < -OVERDUE_S:
        when += "; run `peer tick`"
    yield f"  next tick  {'not scheduled: `peer schedule install`' if unscheduled else when}"
    if unscheduled and seconds is not None:
        yield " " * FACT_INDENT + (when if seconds < 0 else f"others expect it {when}")


def _format_message_counts(status: Status) -> str:
    unread = f"{status.unread} unread" + (" (`peer inbox`)" if status.unread else "")
    states = ", ".join(f"{count} {state}" for state, count in status.waiting.items() if count)
    mine = f"{status.outbox} not received yet" + (f" ({states}: `peer outbox`)" if states else "")
    return f"{unread}, {mine}"


def _format_task_counts(status: Status) -> str:
    """What was done since yesterday, what that cost, and what is still to be done."""
    from peer.tasks.budgets import format_dollars

    past = status.tasks_lately
    now = status.tasks
    cost = f", for {format_dollars(round(past['cost'] * 1_000_000))}" if past["cost"] else ""
    failed = f", {past['failed']} failed" if past["failed"] else ""
    waiting = now.get("open", 0) + now.get("waiting", 0)
    left = {"running": now.get("running", 0), "waiting": waiting, "to review": now.get("review", 0)}
    left |= {f"with {name}": count for name, count in past["with"].items()}
    said = ", ".join(f"{count} {what}" for what, count in left.items() if count)
    left_now = f"{said} (`peer tasks`)" if said else "none to do"
    return f"{left_now}; {past['done']} done{failed} since yesterday{cost}"


def _format_mentoring(status: Status) -> str:
    """Who mentors this peer, and whom it mentors."""
    said = status.mentoring
    parts = [f"mentored by {said.mentor.name}"] if said.mentor else []
    parts += [f"{said.asked.name} was asked to mentor"] if said.asked else []
    mentees = ", ".join(one.name for one in said.mentees)
    parts += [f"mentors {mentees}"] if mentees else []
    return f"{'; '.join(parts)} (`peer knowledge mentor`)" if parts else ""


def _format_neighbours(neighbours: Sequence[Neighbour]) -> list[str]:
    """Those to worry about first; the rest only as a number."""
    if not neighbours:
        return ["  no other members yet, stewards aside"]
    cells = build_neighbour_rows(sorted(neighbours, key=lambda one: _WORST_FIRST.index(one.state)))
    lines = output.format_table(("NAME", "STATE", "LAST SEEN", "DOING"), cells)
    rows = [f"  {line}" for line in lines[: MAX_NEIGHBOURS + 1]]
    more = len(neighbours) - MAX_NEIGHBOURS
    return [*rows, f"  and {more} more: `peer peers`"] if more > 0 else rows


def build_neighbour_rows(neighbours: Sequence[Neighbour]) -> list[tuple[str, str, str, str]]:
    """A row for each other member, as `peer peers` shows it."""
    return [
        (one.name, one.state, output.format_age(one.last_seen_s), _format_activity(one))
        for one in neighbours
    ]


def _format_activity(neighbour: Neighbour) -> str:
    if neighbour.left:
        return "left"
    return "" if neighbour.last_seen_s is None else neighbour.lifecycle


def _format_notices(
    notices: Sequence[Notice], columns: int | None, max_lines: int
) -> Iterator[str]:
    """As many concerns as there are lines for, those that need you first; how many more."""
    if not notices:
        yield "  Nothing needs you"
        return
    left = max_lines - 1
    for number, concern in enumerate(notices):
        lines = _format_notice(concern, columns)
        if number and len(lines) > left:
            yield f"  and {len(notices) - number} more: `peer attention`"
            return
        left -= len(lines)
        mark, text, *mend = lines
        yield f"  {output.style_error(mark) if concern.level == 'human' else mark} {text}"
        yield from map(output.dim, mend)


def _format_notice(notice: Notice, columns: int | None) -> list[str]:
    """Its mark, its text, and in further lines what to do."""
    from peer.formatting.terminal import wrap_advice

    mark = "!" if notice.level == "human" else "-"
    room = None if columns is None else columns - 4
    mend = wrap_advice(f"    → {complete_hints(output.sanitize_line(notice.mend))}", columns)
    return [mark, _fit_line(notice.text, room), *mend]


def _fit_line(text: str, columns: int | None) -> str:
    """One harmless line; what is longer stands in full in `peer attention`."""
    from peer.formatting.terminal import truncate_line

    return truncate_line(complete_hints(output.sanitize_line(text)), columns)
