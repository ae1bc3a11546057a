"""`peer agent show`: explain one agent."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

from peer.agents.definition.config import Routine
from peer.agents.definition.description import describe_trigger
from peer.agents.definition.paths import shorten_path
from peer.agents.replication.receive import refresh_copies
from peer.agents.replication.status import find_current_copy, format_copies, list_copy_omissions
from peer.agents.requests.board import RequestSummary, load_board
from peer.agents.routines.status import RoutineStatus
from peer.agents.status import (
    AgentSummary,
    explain_agent,
    list_agents,
    open_local_agents,
)
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.schedule import load_zone
from peer.home.text import Row, format_known_cost, format_minute, truncate
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_request_counts
from peer.interfaces.operation import Result, operation
from peer.interfaces.views.standbys import suggest_return
from peer.interfaces.views.status import refresh_standbys
from peer.service.tick.receiving import refresh_presence
from soma_protocol.errors import NotFoundError
from soma_protocol.records import field_names

_MAX_TEXT_CHARS = 200


@operation(
    "agent show",
    is_query=True,
    examples=["peer agent show research", "peer agent show research --json"],
)
def show_agent(peer: LocalPeer, name: str) -> Result[Row]:
    """Explain an agent: its grants, routines and open requests.

    Note: This shows the definition that is in effect, and anything that is left out. Only the
    agent's machine knows more than its role, state, cost, requests and copy.
    """
    warnings = [refresh_presence(peer), refresh_copies(peer)]
    refresh_standbys(peer)
    summary = next((agent for agent in list_agents(peer) if agent.name == name), None)
    if summary is None:
        raise NotFoundError(f"you have no agent named {name[:40]}", "see `peer agent list`")
    value = {field: getattr(summary, field) for field in field_names(summary)}
    details: Row = {}
    if summary.is_local and summary.state != "damaged":
        [agent] = open_local_agents(peer, find_host_folder(peer.folder) or peer.folder, name)
        details = explain_agent(peer, agent, summary)
    elif not summary.is_local:
        details = {"omissions": list_copy_omissions(find_current_copy(peer, name))}
    board = load_board(peer, agent=name)
    details["requests"] = board.requests
    return Result(details | value, _format_agent(summary, details), [*warnings, *board.gaps])


def _format_agent(agent: AgentSummary, details: Row) -> Iterator[str]:
    state = f"{agent.state}: {agent.reason}" if agent.reason else agent.state
    yield f"{output.bold(agent.name)} on {agent.machine} is {output.sanitize_line(state)}"
    yield from _format_line(agent.role, "  role: ")
    if "directory" in details:
        yield from _format_line(shorten_path(details["directory"]), "  directory: ")
    last_turn = f"{format_minute(agent.last_turn_at)} UTC" if agent.last_turn_at else "never"
    cost = format_known_cost(agent.daily_cost, agent.has_unknown_cost)
    yield f"  last turn: {last_turn}; cost in 24 hours: {cost}"
    for index, line in enumerate(format_copies(agent.copies) if agent.copies else ()):
        yield from _format_line(line, "    " if index else "  copies: ")
    yield from _format_standby(agent)
    yield from _format_requests(agent, details["requests"])
    if not agent.is_local:
        yield from _format_items(details["omissions"], "!")
        yield f"for more, run this on {agent.machine}: peer agent show {agent.name}"
    if "directory" not in details:
        return
    grants = [*_format_items(details["grants"], "-"), *_format_items(details["risks"], "!")]
    for title, lines in (
        ("Left out:", list(_format_items(details["omissions"], "!"))),
        ("This machine will:", grants),
        (
            "Routines:",
            [
                line
                for routine in details["routines"]
                for line in _format_routine(routine, routine.zone or details["zone"])
            ],
        ),
    ):
        if lines:
            yield from ("", output.bold(title), *lines)


def _format_standby(agent: AgentSummary) -> Iterator[str]:
    if standby := agent.standby:
        state = "ready" if standby.is_ready else "not ready; on that machine:"
        yield f"  standby: {standby.machine}, {state}"
        for problem in standby.problems:
            yield from _format_line(problem, "    ! ")
        if standby.replaced_at:
            yield f"    {agent.machine} took over at {format_minute(standby.replaced_at)} UTC"
            yield from _format_line(suggest_return(standby), "    ")
    if rivals := " and ".join(agent.rival_hosts):
        yield from _format_line(f"its calls are held until {rivals} stops it", "  ! ")


def _format_routine(routine: RoutineStatus, zone: str) -> Iterator[str]:
    watch = shorten_path(routine.watch)
    trigger = describe_trigger(
        Routine(
            name=routine.name,
            every=routine.every,
            when=routine.when,
            watch=watch,
            mail=routine.mail,
            zone=routine.zone,
            engines=tuple(routine.engines),
        )
    )
    if routine.set_by == "agent":
        trigger = f"{trigger if routine.every else 'once'}, set by the agent"
    elif routine.set_by == "default":
        trigger += ", if it has a goal or a HEARTBEAT.md"
    yield from _format_line(f"{routine.name}: {trigger}", "  - ")
    yield from _format_line(truncate(routine.text, _MAX_TEXT_CHARS), "    ")
    times = (("next", routine.next_at), ("last", routine.last_run_at))
    known = [
        f"{label}: {datetime.fromisoformat(time).astimezone(load_zone(zone)):%a %Y-%m-%d %H:%M %Z}"
        for label, time in times
        if time
    ]
    yield from _format_line("; ".join(known), "    ")
    yield from _format_line(routine.problem, "    ! ")


def _format_requests(agent: AgentSummary, requests: Sequence[RequestSummary]) -> Iterator[str]:
    counts = Counter(request.state for request in requests)
    text = ", ".join(f"{count} {state}" for state, count in sorted(counts.items()))
    if text := text or format_request_counts(agent):
        yield f"  requests: {text}; see `peer request list {agent.name}`"


def _format_items(texts: Iterable[str], mark: str) -> Iterator[str]:
    for text in texts:
        yield from _format_line(text, f"  {mark} ")


def _format_line(text: str, prefix: str) -> list[str]:
    """Return a text as one line, or nothing if it is empty."""
    return [prefix + output.sanitize_line(text)] if text else []
