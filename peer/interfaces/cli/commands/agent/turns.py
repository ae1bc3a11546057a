"""`peer agent log`, `pause` and `resume`: follow and control the turns of this machine's agents."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress

import click

from peer.agents.turns import launcher
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.views.agents import TurnSummary, list_agent_turns, list_agents, read_turn_files
from peer.kernel.base.agent_config import list_agent_folders
from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import Row, format_count, format_minute, format_usd
from peer.service.ticks.agents import tick_agent
from peer.trust.governance.home_peers import open_hosted_agent
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_STOP_ATTEMPTS = 300
_STOP_POLL_MS = 100
_all_option = click.option("--all", "is_all", is_flag=True, help="All agents of this machine")


@group.command(
    "log",
    short_help="Show what an agent has done in its turns.",
    examples=["peer agent log research", "peer agent log research 12"],
)
@click.argument("name")
@click.argument("turn", type=int, required=False)
@number_option("--limit", 1, 100_000, default=20, help="Number of turns to list")
def show_log(invocation: Invocation, name: str, turn: int | None, limit: int) -> None:
    """List an agent's latest turns, or show the briefing and the output of the one numbered TURN.

    The log is kept on the agent's machine.
    """
    [agent] = _open_agents(invocation.open_peer(defer_key=True).local, name, is_all=False)
    if turn is not None:
        files = read_turn_files(agent, turn)
        output.print_result(invocation, files, lambda: _format_files(files))
        return
    turns = list_agent_turns(agent, limit)
    output.print_result(invocation, turns, lambda: _format_turns(name, turns))
    if turns and turns[0].id > 1 and len(turns) == limit:
        output.print_note("there are earlier turns; raise --limit to see them")


@group.command(
    "pause",
    short_help="Stop an agent; its mail waits.",
    examples=["peer agent pause research", "peer agent pause --all"],
)
@click.argument("name", required=False)
@_all_option
def pause(invocation: Invocation, name: str | None, is_all: bool) -> None:
    """Stop an agent's turn, and start no other until `peer agent resume`. Its mail waits.

    This needs neither a signature nor the shared folder.
    """
    agents = _open_agents(invocation.open_peer().local, name, is_all=is_all)
    for agent in agents:
        pause_agent(agent)
    for agent in agents:
        _wait_for_stop(agent)
    names = [agent.name for agent in agents]
    lines = [f"{output.bold(name)} is paused" for name in names]
    lines.append(f"to continue: peer agent resume {name or '--all'}")
    output.print_committed(invocation, {"paused": names}, lambda: lines)
    _announce(agents)


@group.command(
    "resume",
    short_help="Let a paused or stopped agent continue.",
    examples=["peer agent resume research", "peer agent resume --all"],
)
@click.argument("name", required=False)
@_all_option
def resume(invocation: Invocation, name: str | None, is_all: bool) -> None:
    """End an agent's pause, retry the messages that it set aside, and continue stopped chains."""
    host = invocation.open_peer().local
    agents = _open_agents(host, name, is_all=is_all)
    counts = {agent.name: resume_agent(agent) for agent in agents}
    _announce(agents)
    reasons = {agent.name: agent.reason for agent in list_agents(host)}
    rows = [
        {"name": name, "retried": count, "reason": reasons[name]} for name, count in counts.items()
    ]
    output.print_committed(invocation, rows, lambda: map(_format_resumed, rows))


def _open_agents(host: LocalPeer, name: str | None, *, is_all: bool) -> list[LocalPeer]:
    """Open the named agent of this machine, or all of them."""
    if (name is None) != is_all:
        raise UsageError("name one agent, or use --all")
    folders = [
        folder
        for folder in list_agent_folders(host.folder)
        if is_all or os.path.basename(folder).partition(".")[0] == name
    ]
    if folders:
        return [open_hosted_agent(host, folder) for folder in folders]
    for agent in list_agents(host):
        if agent.name == name:
            raise NotFoundError(f"{name} runs on {agent.machine}", "run this command there")
    raise NotFoundError(f"this machine has no agent {name or ''}".rstrip(), "see `peer agent list`")


def _wait_for_stop(agent: LocalPeer) -> None:
    for _ in range(_STOP_ATTEMPTS):
        launcher.end_dead_turn(agent)
        if agent.home.turns.get_running_turn() is None:
            return
        sleep_ms(_STOP_POLL_MS)
    raise SomaError(
        f"{agent.name} starts no further turn, but its present one has not ended yet",
        "repeat this command",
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


def _format_turns(name: str, turns: Sequence[TurnSummary]) -> Iterator[str]:
    for turn in turns:
        outcome = output.style_error("failed") if turn.outcome == "failed" else turn.outcome
        usage = f"  {output.sanitize_line(turn.engine)}, {format_usd(turn.cost)}"
        yield (
            f"{output.bold(f'turn {turn.id}')}  {format_minute(turn.started_at)} UTC  {outcome}"
            + (output.dim(usage) if turn.engine else "")
        )
        yield from (f"  {output.sanitize_line(cause['text'])}" for cause in turn.causes)
        if turn.error:
            yield f"  error: {output.sanitize_line(turn.error)}"
        if turn.summary:
            yield from format_quoted_text(turn.summary)
    if turns:
        yield output.dim(f"for a turn's briefing and output: peer agent log {name} {turns[-1].id}")
    else:
        yield f'No turns yet; start one with `peer send {name} "Hello" --wait answer`'


def _format_files(files: Row) -> Iterator[str]:
    for title, text in (("Briefing", files["briefing"]), ("Output", files["log"])):
        yield output.bold(title)
        yield from format_quoted_text(text.strip() or "(none)")
