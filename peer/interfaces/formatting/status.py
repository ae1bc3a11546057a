"""Format a peer's status on one screen, for `peer status` and the MCP `status` tool."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from peer.home.extension_points import list_hooks
from peer.home.text import (
    format_count,
    format_duration,
    format_known_cost,
    format_minute,
)
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.terminal import truncate_line, wrap_advice
from peer.interfaces.views.hooks import (
    StatusPlace,
    ViewHooks,
)
from soma_protocol.governance.documents import describe_halt

if TYPE_CHECKING:
    from peer.agents.status import AgentSummary
    from peer.home.action_item import ActionItem
    from peer.interfaces.views.models import Neighbour, Status


MAX_LINES = 23  # A 24-line terminal, less one line for the prompt.
FACT_INDENT = 13  # The width of the label column.
MIN_AGENTS = 3
MAX_AGENTS = 8
MAX_NEIGHBOURS = 6
OVERDUE_S = 300
_WORST_FIRST = ("dead", "suspect", "late", "revoked", "halted", "unknown", "alive")
AddedLines = defaultdict[StatusPlace, list[str]]


def format_status(status: Status, *, unscheduled: bool = False) -> Iterator[str]:
    """Yield the lines of the status screen, starting with any problem that blocks the peer.

    Args:
        status: The peer's status.
        unscheduled: Whether neither a scheduler nor a daemon runs the peer's ticks.
    """
    columns = output.get_terminal_width()
    headlines = list(_format_blockers(status))
    # The headlines already describe these two kinds.
    items = [item for item in status.action_items if item.kind not in ("outage", "stopped")]
    if not headlines and (count := sum(item.needs_user for item in items)):
        headlines = [f"{format_count(count, 'item needs', 'items need')} your attention, see below"]
    neighbours = status.other_neighbours
    added: AddedLines = defaultdict(list)
    for hooks in list_hooks(ViewHooks):
        for place, lines in hooks.format_status(status).items():
            added[place] += lines
    summary = [
        *(output.style_error(_fit_line(line, columns)) for line in headlines),
        f"{output.bold(status.address)}  {status.fingerprint}",
        *_format_facts(status, added, unscheduled),
        *_format_invited(status.invited, columns),
        *(truncate_line(line, columns) for line in added["members"]),
        "",
    ]
    tables = [
        *(
            [*_format_neighbours(neighbours, status.stewards), ""]
            if neighbours or not (added["members"] or (status.agents and not status.stewards))
            else []
        ),
        *added["tables"],
    ]
    # The agents give way to the items that need the user. Both lists may end with a count.
    item_lines = sum(len(_format_item(item, columns)) for item in items if item.needs_user) + 1
    room = MAX_LINES - len(summary) - len(tables) - item_lines - 2  # A heading and an empty line.
    max_agents = room if len(status.agents) <= min(room, MAX_AGENTS) else room - 1
    summary += _format_agents(status.agents, columns, min(max(max_agents, MIN_AGENTS), MAX_AGENTS))
    summary += tables
    yield from summary
    if items or not headlines:
        yield from _format_items(items, columns, MAX_LINES - len(summary))


def _format_blockers(status: Status) -> Iterator[str]:
    """Yield the conditions that keep the peer from working."""
    if status.outage_since:
        since = f"{format_minute(status.outage_since)} UTC"
        yield f"shared folder unreachable since {since}: {status.outage_error}"
    elif status.paused:
        yield f"paused: {status.paused}"
    elif status.left:
        yield "left the network"
    elif not status.admitted:
        lost_key_texts = (item.text for item in status.action_items if item.kind == "revoked_key")
        yield next(lost_key_texts, "not admitted yet") + ", see below"
    elif status.halts:
        halts = "; ".join(describe_halt(halt["scope"], halt["reason"]) for halt in status.halts)
        yield f"halted: {halts}"
    elif status.withheld_orders:
        yield "paused: a steward's order was announced but is missing from the shared folder"


def _format_facts(status: Status, added: AddedLines, unscheduled: bool) -> Iterator[str]:
    """Yield one labelled line per fact."""
    yield from _format_folder(status)
    signatures = dict.fromkeys(halt["signed"] for halt in status.halts)
    yield from (format_fact("halted", signature) for signature in signatures)
    if status.halts:
        yield " " * FACT_INDENT + "to lift it, its signer runs: `peer resume`"
    if status.goals:
        yield format_fact("goals", ", ".join(goal.id for goal in status.goals))
    yield f"  last tick  {_format_last_tick(status)}"
    if status.last_tick_error:
        yield format_fact("", status.last_tick_error)
    yield from _format_schedule(status, unscheduled)
    yield f"  messages   {_format_message_counts(status)}"
    if counts := format_request_counts(status):
        yield format_fact("requests", f"{counts}: `peer request list`")
    for index, line in enumerate(_format_missing_copies(status.agents)):
        yield format_fact("" if index else "copies", line)
    for index, line in enumerate(_format_standbys(status.agents)):
        yield format_fact("" if index else "standby", line)
    yield from added["work"] + added["charter"]
    if status.awaiting_approval:
        count = format_count(status.awaiting_approval, "approval waits", "approvals wait")
        yield f"  approvals  {count}: `peer approve`"
    yield from added["requests"]
    if status.steward_summary:
        yield format_fact("members", "; ".join(status.steward_summary))
    if status.quarantined:
        yield f"  rejected   {status.quarantined} in quarantine: `peer message quarantine list`"


def format_fact(label: str, text: str) -> str:
    """Format a labelled line of the status screen, with its text sanitized and cut to fit."""
    columns = output.get_terminal_width()
    text = _fit_line(text, None if columns is None else columns - FACT_INDENT)
    return f"  {label}".ljust(FACT_INDENT) + text


def _format_invited(names: Sequence[str], columns: int | None) -> Iterator[str]:
    if names:
        yield truncate_line(f"  invited    {', '.join(names)} (not joined yet)", columns)


def _format_folder(status: Status) -> Iterator[str]:
    yield f"  folder     {output.sanitize_line(status.share)}"
    if status.outage_since:
        yield " " * FACT_INDENT + f"if the folder has moved: `peer join DIR --name {status.peer}`"


def _format_last_tick(status: Status) -> str:
    """Format the time and result of the last tick, and the number of ticks."""
    if status.last_tick is None and status.last_tick_result is None:
        return "never; run `peer tick` to sync"
    result = status.last_tick_result or "ok"
    outcome = result if result in ("ok", "halted") else output.style_error(result)
    count = format_count(status.ticks, "tick")
    return (
        f"{format_tick_time(status.last_tick)}, {output.format_age(status.last_tick_s)}: "
        f"{outcome}; {count} total"
    )


def _format_schedule(status: Status, unscheduled: bool) -> Iterator[str]:
    """Yield when the next tick is due, with a fix if it is overdue or not scheduled."""
    seconds = status.next_tick_s
    due = format_next_tick(status.next_tick, seconds)
    if seconds is not None and seconds < -OVERDUE_S:
        due += "; run `peer tick`"
    yield f"  next tick  {'not scheduled: `peer config schedule 5m`' if unscheduled else due}"
    if unscheduled and seconds is not None and seconds < 0:
        yield " " * FACT_INDENT + due


def _format_message_counts(status: Status) -> str:
    """Format the numbers of unread and unconfirmed messages."""
    unread = f"{status.unread} unread" + (" (`peer inbox`)" if status.unread else "")
    states = ", ".join(
        f"{count} {state}" for state, count in status.outbox_by_state.items() if count
    )
    outgoing = f"{status.outbox} not received yet" + (
        f" ({states}: `peer message trace`)" if states else ""
    )
    return f"{unread}, {outgoing}"


def format_request_counts(subject: AgentSummary | Status) -> str:
    """Format the numbers of open and failed requests, or return "" if there are none."""
    count, failed_count = subject.open_requests, subject.failed_requests
    if failed_count:
        others = f", {count - failed_count} more open" if count > failed_count else ""
        return f"{failed_count} failed{others}"
    return f"{count} open" if count else ""


def _format_missing_copies(agents: Sequence[AgentSummary]) -> Iterator[str]:
    """Yield a line for the agents that have no copy, and for those whose copies lack files."""
    groups = defaultdict(list)
    for agent in agents:
        if agent.copies and not agent.copies.machines:
            place = "on another machine" if agent.is_local else "on this machine"
            groups[f"no copy {place}"].append(agent.name)
        elif agent.copies and agent.copies.omitted_count:
            groups["files left out"].append(agent.name)
    for problem, (first, *others) in groups.items():
        more = f", and {len(others)} more" if others else ""
        yield f"{problem}: `peer agent show {first}`{more}"


def _format_standbys(agents: Sequence[AgentSummary]) -> Iterator[str]:
    """Yield a line for each standby's ready agents, for its others, and for recent takeovers."""
    groups = defaultdict(list)
    for agent in agents:
        if standby := agent.standby:
            state = "ready" if standby.is_ready else "not ready"
            groups[f"{standby.machine} is {state}"].append(agent.name)
    yield from (f"{state} for {', '.join(names)}" for state, names in groups.items())
    moved = defaultdict(list)
    for agent in agents:
        if agent.standby and agent.standby.replaced_at:
            moved[agent.machine].append(agent.name)
    for machine, names in moved.items():
        yield f"{machine} has taken over {', '.join(names)}: `peer agent show {names[0]}`"


def _format_agents(agents: Sequence[AgentSummary], columns: int | None, limit: int) -> list[str]:
    """Format a short table of the agents, the stopped ones first, and an empty line, or nothing."""
    if not agents:
        return []
    shown = sorted(agents, key=lambda agent: not describe_obstacle(agent))[:limit]
    rows = [
        (
            agent.name,
            agent.state,
            format_minute(agent.last_turn_at or "never"),
            format_known_cost(agent.daily_cost, agent.has_unknown_cost),
            agent.reason or ", ".join(filter(None, _list_remarks(agent))),
        )
        for agent in shown
    ]
    lines = output.format_table(("AGENT", "STATE", "LAST TURN (UTC)", "24 H", ""), rows)
    if omitted := len(agents) - len(shown):
        lines.append(complete_hints(f"and {omitted} more: `peer agent list`"))
    return [*(truncate_line(f"  {line}", columns) for line in lines), ""]


def _list_remarks(agent: AgentSummary) -> tuple[str, str]:
    return format_request_counts(agent), "a routine cannot run" if agent.stalled_routines else ""


def describe_obstacle(agent: AgentSummary) -> str:
    """Return why an agent takes no turns, or else what has failed or cannot run, or ""."""
    failures = format_count(agent.failed_requests, "failed request") * bool(agent.failed_requests)
    routines = agent.stalled_routines and f"cannot run {agent.stalled_routines}"
    return agent.reason or failures or routines


def _format_neighbours(neighbours: Sequence[Neighbour], stewards: Sequence[str]) -> list[str]:
    """Format a short table of the other members, least healthy first."""
    if not neighbours:
        names = ", ".join(f"{name} (steward)" for name in stewards)
        return [f"  other members: {names}" if names else "  no other members yet"]
    cells = build_neighbour_rows(
        sorted(neighbours, key=lambda neighbour: _WORST_FIRST.index(neighbour.state))
    )
    lines = output.format_table(("NAME", "STATE", "LAST SEEN", "DOING"), cells)
    rows = [f"  {line}" for line in lines[: MAX_NEIGHBOURS + 1]]
    omitted = len(neighbours) - MAX_NEIGHBOURS
    return [*rows, f"  and {omitted} more: `peer member list`"] if omitted > 0 else rows


def build_neighbour_rows(neighbours: Sequence[Neighbour]) -> list[tuple[str, str, str, str]]:
    """Return a table row per member: its name, state, time last seen and activity."""
    return [
        (
            neighbour.name,
            neighbour.state,
            output.format_age(neighbour.last_seen_s),
            _format_activity(neighbour),
        )
        for neighbour in neighbours
    ]


def _format_activity(neighbour: Neighbour) -> str:
    if neighbour.left:
        return "left"
    is_unknown = neighbour.last_seen_s is None or neighbour.state in ("dead", "revoked")
    return "" if is_unknown else neighbour.lifecycle


def _format_items(
    items: Sequence[ActionItem], columns: int | None, max_lines: int
) -> Iterator[str]:
    """Yield as many items as fit in `max_lines`, then the number left out."""
    if not items:
        yield "  Nothing needs your attention"
        return
    items = sorted(
        items,
        key=lambda item: item.severity != "critical" and not item.has_trait("prominent"),
    )
    lines_left = max_lines - 1
    for number, item in enumerate(items):
        lines = _format_item(item, columns)
        if number and len(lines) > lines_left:
            yield f"  and {len(items) - number} more: `peer status attention`"
            return
        lines_left -= len(lines)
        yield from lines


def _format_item(item: ActionItem, columns: int | None) -> list[str]:
    """Return an item's bulleted text, and the wrapped lines of its remedy."""
    mark = output.style_error("!") if item.needs_user else "-"
    text_width = None if columns is None else columns - 4
    remedy_lines = wrap_advice(
        f"    → {complete_hints(output.sanitize_line(item.remedy))}", columns
    )
    return [f"  {mark} {_fit_line(item.text, text_width)}", *map(output.dim, remedy_lines)]


def _fit_line(text: str, columns: int | None) -> str:
    """Sanitize text, complete its suggested commands and truncate it to `columns`."""
    return truncate_line(complete_hints(output.sanitize_line(text)), columns)


def format_next_tick(timestamp: str | None, seconds: int | None) -> str:
    """Format when a peer's next tick is due, or how long ago it was due.

    Args:
        timestamp: The due time in ISO 8601, or None if the peer has not announced one.
        seconds: The time until then, negative if the tick is overdue.
    """
    if seconds is None:
        return "not announced yet"
    if seconds < 0:
        return f"was due {format_tick_time(timestamp)}, {output.format_age(-seconds)}"
    return f"by {format_tick_time(timestamp)}, in {format_duration(seconds)}"


def format_tick_time(timestamp: str | None) -> str:
    """Format an ISO 8601 timestamp to the minute in UTC, or return "never" for None."""
    return "never" if timestamp is None else f"{format_minute(timestamp)} UTC"
