"""`peer agent log`, `run`, `cancel`, `pause` and `resume`: control an agent's turns."""

from __future__ import annotations

import os
import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Annotated

from peer.agents.call_archive import load_former_calls
from peer.agents.connections.actions import describe_call
from peer.agents.connections.store import CALL, CallStore
from peer.agents.journal.descriptions import JournalAction, format_action
from peer.agents.journal.store import JournalStore
from peer.agents.moving.handover import end_handover
from peer.agents.replication.copies import AgentCopy, view_copy
from peer.agents.replication.receive import refresh_copies
from peer.agents.replication.status import find_current_copy
from peer.agents.routines.reminders import remove_routine
from peer.agents.routines.runs import MAX_EVENT_BYTES, list_open_runs, run_by_hand
from peer.agents.routines.status import find_agent_problem
from peer.agents.runner import launcher
from peer.agents.runner.control import Cancellation, cancel_turn
from peer.agents.snapshots.changes import format_change
from peer.agents.status import (
    TurnSummary,
    list_agent_turns,
    list_agents,
    open_local_agents,
    read_turn_files,
    read_turn_messages,
)
from peer.agents.turns.causes import describe_cause
from peer.agents.turns.limits import PAUSED_BY_USER, pause_agent, resume_agent
from peer.agents.turns.store import TurnStore
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_count, format_minute, format_timestamp, format_usd, one_line
from peer.interfaces.conversation import control_agents
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param, parse_path
from peer.service.tick.agents import tick_agent
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, SomaError, TimedOutError, UsageError
from soma_protocol.messages import ControlAction

_MAX_SHOWN_FILES = 10
_MAX_CALL_CHARS = 500  # The JSON output has the whole text.
_STOP_ATTEMPTS = 300
_STOP_POLL_MS = 100
_WIDTH = 76  # Of a line after its indentation.
All = Annotated[bool, Param("--all")]


@operation(
    "agent log", is_query=True, examples=["peer agent log research", "peer agent log research 12"]
)
def show_log(
    peer: LocalPeer,
    name: str,
    turn: int | None = None,
    *,
    limit: Annotated[int, Param(bounds=(1, 100_000))] = 20,
) -> Result[Sequence[TurnSummary] | Sequence[Row] | Row]:
    """Show what an agent has done in its turns.

    With TURN, show its briefing, output and diff. A removed agent's changing calls stay in this
    log, as TURN 0 if its name is reused.

    Note: Your other machines show their copy of the log, with a TURN's messages instead.

    Args:
        limit: Number of turns to list.
    """
    calls = load_former_calls(peer.folder, os.path.basename(name)) if peer.folder else []
    try:
        result = _show_turns(peer, name, turn, limit)
    except NotFoundError:
        if turn or not calls:
            raise
        note = f"these are the calls that {name} made before it was removed or moved"
        return Result(calls, _format_calls(calls), [note])
    note = f"for the calls from before it was removed or moved: peer agent log {name} 0"
    return Result(result.value, result.lines, [*result.warnings, note if calls else None])


def _format_calls(calls: Sequence[Row]) -> Iterator[str]:
    for call in calls:
        outcome = ", ".join(filter(None, (call["outcome"], call["decision"])))
        title = f"{call['connection']} {call['method']} {call['path']}"
        yield output.sanitize_line(f"{format_minute(call['at'])} UTC  {title}  {outcome}")
        for label in filter(call.get, ("data", "reply")):
            yield from format_quoted_text(f"{label}: {one_line(str(call[label]), _MAX_CALL_CHARS)}")


def _show_turns(
    peer: LocalPeer, name: str, turn: int | None, limit: int
) -> Result[Sequence[TurnSummary] | Row]:
    if get_authorization(peer).get_host(name) != peer.name:
        warning = refresh_copies(peer)
        if copy := find_current_copy(peer, name):
            result = _show_copied_log(peer, copy, turn, limit)
            return result._replace(warnings=[warning, *result.warnings])
    [agent] = _open_agents(peer, name, is_all=False)
    if turn is not None:
        files = read_turn_files(agent, turn)
        return Result(files, _format_files(files))
    return _list_turns(agent, limit)


def _show_copied_log(
    host: LocalPeer, copy: AgentCopy, turn: int | None, limit: int
) -> Result[Sequence[TurnSummary] | Row]:
    time = format_minute(format_timestamp(copy.taken_at))
    source = f"from this machine's copy, last changed {time} UTC"
    with view_copy(host, copy) as agent:
        if turn is None:
            return _list_turns(agent, limit, source)
        summary, messages = read_turn_messages(agent, turn)
        *lines, _ = _format_turns(agent, [summary])
    for message in messages:
        lines.append(
            output.bold(
                output.sanitize_line(f"{message.sender_label} to {message.recipient_label}")
            )
        )
        lines += format_quoted_text(message.text)
    value = summary.to_json() | {"messages": [message.to_json() for message in messages]}
    return Result(value, lines, [source, f"its briefing, output and diff are on {copy.machine}"])


def _list_turns(agent: LocalPeer, limit: int, *notes: str) -> Result[Sequence[TurnSummary] | Row]:
    turns = list_agent_turns(agent, limit)
    has_more = turns and turns[0].id > 1 and len(turns) == limit
    warnings = ["there are earlier turns; raise --limit to see them"] if has_more else []
    return Result(turns, [*_format_turns(agent, turns)], [*notes, *warnings])


@operation(
    "agent run",
    examples=["peer agent run books report", "peer agent run books orders --file order.json"],
)
def run(
    peer: LocalPeer,
    name: str,
    routine: str,
    *,
    file: Annotated[str, Param(metavar="FILE", is_path=True)] = "",
) -> Result[Row]:
    """Run one of an agent's routines now.

    Its condition is skipped, and its schedule does not change.

    Note: The run starts when the agent is free. The agent's final text comes to your inbox.

    Args:
        file: Give the run this file as its data; `-` reads standard input.

    Raises:
        NotFoundError: The agent has no such routine.
        UsageError: The file cannot be read, or is larger than 1 MB.
    """
    [agent] = _open_agents(peer, name, is_all=False)
    subject = run_by_hand(agent, routine, _read_event(file) if file else b"")
    problem = find_agent_problem(agent)
    lines = [f"{routine} is queued for {output.bold(name)}; follow it with `peer agent log {name}`"]
    value = {"name": name, "routine": routine, "id": subject}
    warnings = [f"it waits, because {problem}"] if problem else []
    return Result(value, lines, warnings, on_shown=lambda: _announce([agent]))


def _read_event(path: str) -> bytes:
    try:
        if path == "-":
            return sys.stdin.buffer.read(MAX_EVENT_BYTES + 1)
        with open(parse_path(path), "rb") as file:
            return file.read(MAX_EVENT_BYTES + 1)
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror})", "name another file") from error


@operation(
    "agent cancel", examples=["peer agent cancel research", "peer agent cancel books reminder-12"]
)
def cancel(peer: LocalPeer, name: str, routine: str | None = None) -> Result[Row]:
    """Cancel an agent's current request, or remove its reminder.

    ROUTINE names a reminder or routine that the agent has set.

    Note: The request is that of the running turn, or else of the latest that waits for answers or
    would be repeated. `peer request cancel` cancels a request that you name.

    Raises:
        NotFoundError: The agent has no such turn or routine.
        HumanNeededError: The routine is one of the owner's, which `agent.toml` defines.
    """
    if routine is None and (line := _control_remote_agent(peer, name, "cancel")):
        return Result({"name": name}, [line])
    [agent] = _open_agents(peer, name, is_all=False)
    if routine is not None:
        remove_routine(agent, routine)
        remark = f"a run has begun, and goes on; `peer agent cancel {name}` ends the latest turn"
        remarks = [remark] if list_open_runs(agent, routine) else []
        return Result({"name": name, "routine": routine}, [f"{routine} is removed"], remarks)
    cancellation = cancel_turn(agent)
    turn_id = cancellation.turn.id
    _wait_for_stop(agent, turn_id)
    value = {
        "name": name,
        "turn": turn_id,
        "causes": [describe_cause(agent, cause) for cause in cancellation.inputs],
    }
    lines = _format_cancelled(agent, cancellation)
    return Result(value, list(lines), on_shown=lambda: _announce([agent]))


def _format_cancelled(agent: LocalPeer, cancellation: Cancellation) -> Iterator[str]:
    turn = cancellation.turn
    yield f"turn {turn.id} of {output.bold(agent.name)} is cancelled, and will not be repeated"
    for cause in cancellation.inputs:
        yield f"  {one_line(output.sanitize_line(describe_cause(agent, cause)['text']), _WIDTH)}"
    if any(
        entry.text or entry.digest
        for entry in agent.home[JournalStore].list_entries(turn.journal_id)
    ):
        yield "its actions so far stand:"
        yield f"  peer agent log {agent.name}"


@operation(
    "agent pause",
    callers=("form",),
    examples=["peer agent pause research", "peer agent pause --all"],
)
def pause(peer: LocalPeer, name: str | None = None, *, is_all: All = False) -> Result[Row]:
    """Stop an agent; its messages wait.

    This needs no signature, and on the agent's machine no shared folder.

    Note: Its turn ends, and no other starts until `peer agent resume`.

    Args:
        is_all: All agents of this machine.
    """
    if not is_all and (line := _control_remote_agent(peer, name, "pause")):
        return Result({"paused": [name]}, [line, f"to continue: peer agent resume {name}"])
    agents = _open_agents(peer, name, is_all=is_all)
    for agent in agents:
        pause_agent(agent)
    for agent in agents:
        if turn := agent.home[TurnStore].get_running_turn():
            _wait_for_stop(agent, turn.id)
    lines = [f"{output.bold(agent.name)} is paused" for agent in agents]
    lines.append(f"to continue: peer agent resume {name or '--all'}")
    value = {"paused": [agent.name for agent in agents]}
    warnings = _list_left_out(peer, "pause") if is_all else []
    return Result(value, lines, warnings, on_shown=lambda: _announce(agents))


@operation(
    "agent resume",
    callers=("form",),
    examples=["peer agent resume research", "peer agent resume --all"],
)
def resume(peer: LocalPeer, name: str | None = None, *, is_all: All = False) -> Result[list[Row]]:
    """Let a paused or stopped agent continue.

    It also retries the messages that it set aside, and stopped chains of turns.

    Args:
        is_all: All agents of this machine.
    """
    if not is_all and (line := _control_remote_agent(peer, name, "resume")):
        return Result([{"name": name}], [line])
    agents = _open_agents(peer, name, is_all=is_all)
    warnings = [
        f"{agent.name} was being moved; unless that move has failed, pause it and approve nothing "
        "here, or two machines may make the same call"
        for agent in filter(end_handover, agents)
    ]
    counts = {agent.name: resume_agent(agent) for agent in agents}
    _announce(agents)
    reasons = {agent.name: agent.reason for agent in list_agents(peer)}
    rows = [
        {"name": name, "retried": count, "reason": reasons[name]} for name, count in counts.items()
    ]
    if is_all:
        warnings += _list_left_out(peer, "resume")
    return Result(rows, map(_format_resumed, rows), warnings)


def _list_left_out(host: LocalPeer, action: ControlAction) -> list[str]:
    """Name the agents of other machines that `--all` would otherwise have changed."""
    return [
        f"{agent.name} is on {agent.machine}; use `peer agent {action} {agent.name}`"
        for agent in list_agents(host)
        if not agent.is_local and (agent.reason == PAUSED_BY_USER) == (action == "resume")
    ]


def _control_remote_agent(host: LocalPeer, name: str | None, action: ControlAction) -> str:
    """Send an order to an agent of another machine and return its result, or else return ""."""
    agent = next((agent for agent in list_agents(host) if agent.name == name), None)
    # On the machine that an agent has left, a resume is meant to keep it, which is too late.
    if agent is None or agent.is_local or (agent.has_moved_away and action == "resume"):
        return ""
    [outcome] = control_agents(host, action, [agent.name])
    text = output.sanitize_line(outcome.text)
    if outcome.is_applied:
        return text
    if outcome.order_id and not outcome.is_confirmed:
        raise TimedOutError(text, "watch it with `peer agent list`")
    raise NotFoundError(text) if outcome.is_confirmed and action == "cancel" else SomaError(text)


def _open_agents(host: LocalPeer, name: str | None, *, is_all: bool) -> list[LocalPeer]:
    """Open the named agent of this machine, or all of them."""
    if (name is None) != is_all:
        raise UsageError("name one agent, or use --all")
    return open_local_agents(host, host.folder, name)


def _wait_for_stop(agent: LocalPeer, turn_id: int) -> None:
    for _ in range(_STOP_ATTEMPTS):
        launcher.end_dead_turn(agent)
        running = agent.home[TurnStore].get_running_turn()
        if running is None or running.id != turn_id:
            return
        sleep_ms(_STOP_POLL_MS)
    raise SomaError(
        f"turn {turn_id} of {agent.name} is being stopped, but has not ended yet",
        f"watch it with `peer agent log {agent.name}`",
    )


def _announce(agents: Sequence[LocalPeer]) -> None:
    with suppress(SomaError):  # The next scheduled tick does it.
        for agent in agents:
            tick_agent(agent)


def _format_resumed(row: Row) -> str:
    retried = format_count(row["retried"], "message or event", "messages or events")
    line = f"{output.bold(row['name'])} is resumed"
    line += f", and retries {retried}" if row["retried"] else ""
    return line + (f", but {output.sanitize_line(row['reason'])}" if row["reason"] else "")


def _format_turns(agent: LocalPeer, turns: Sequence[TurnSummary]) -> Iterator[str]:
    name = agent.name
    for turn in turns:
        outcome = output.sanitize_line(turn.outcome)  # Another machine may have written it.
        outcome = output.style_error(outcome) if outcome == "failed" else outcome
        cost = "cost unknown" if turn.cost is None else format_usd(turn.cost)
        usage = f"  {output.sanitize_line(turn.engine)}, {cost}"
        yield (
            f"{output.bold(f'turn {turn.id}')}  {format_minute(turn.started_at)} UTC  {outcome}"
            + (output.dim(usage) if turn.engine else "")
        )
        if turn.first_turn != turn.id:
            yield f"  {'continues' if turn.is_continuation else 'repeats'} turn {turn.first_turn}"
        yield from (f"  {output.sanitize_line(cause['text'])}" for cause in turn.causes)
        yield from (_format_journal_row(agent, turn, action) for action in turn.actions)
        yield from _wrap(_list_changes(turn))
        if turn.error:
            yield f"  error: {output.sanitize_line(turn.error)}"
        if turn.summary:
            yield from format_quoted_text(turn.summary)
    if turns:
        yield output.dim(f"for a turn's details: peer agent log {name} {turns[-1].id}")
    else:
        yield f"No turns yet; start one with `peer chat {name}`"


def _list_changes(turn: TurnSummary) -> Iterator[str]:
    yield from map(format_change, turn.files[:_MAX_SHOWN_FILES])
    if turn.file_count > _MAX_SHOWN_FILES:
        yield f"and {format_count(turn.file_count - _MAX_SHOWN_FILES, 'more file')}"
    if turn.is_undone:
        yield "you have undone its changes to files"
    if turn.snapshot_error:
        yield f"no snapshot: {turn.snapshot_error}"


def _wrap(texts: Iterable[str]) -> Iterator[str]:
    for text in map(output.sanitize_line, texts):
        yield from textwrap.wrap(text, _WIDTH, initial_indent="  ", subsequent_indent="    ")


def _format_journal_row(agent: LocalPeer, turn: TurnSummary, action: JournalAction) -> str:
    label = "-" if action.turn == turn.id else "- not repeated:"
    is_summary = action.text.strip() == turn.summary  # That follows in full.
    text = "" if is_summary or not action.text else f": {action.text}"
    call = agent.home[CallStore].find(action.call) if action.call else None
    reported = describe_call(agent, call) if call else None
    if reported:
        text = f": {reported.call} on {reported.connection}"
    line = f"  {one_line(output.sanitize_line(f'{label} {format_action(action)}{text}'), _WIDTH)}"
    if reported and reported.arguments:
        line += f"\n    {one_line(output.sanitize_line(reported.arguments), _WIDTH - 2)}"
    if action.kind == CALL and action.result:
        line += f"\n    {one_line(output.sanitize_line(f'result: {action.result}'), _WIDTH - 2)}"
    return line


def _format_files(files: Row) -> Iterator[str]:
    for title, text in (("Briefing", files["briefing"]), ("Output", files["log"])):
        yield output.bold(title)
        yield from format_quoted_text(text.strip() or "(none)")
    if files["files"] or files["diff"]:
        yield output.bold("Changed files")
        yield from _wrap(map(format_change, files["files"]))
        yield from format_quoted_text(files["diff"].rstrip("\n") or "(no text has changed)")
