"""`peer agent log`, `pause` and `resume`: follow and control the turns of this machine's agents."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Annotated

from peer.agents.turns import launcher
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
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
) -> Result[Sequence[TurnSummary] | Row]:
    """Show what an agent has done in its turns.

    With the number of a TURN, show its briefing and its output. The log is kept on the agent's
    machine.

    Args:
        limit: Number of turns to list.
    """
    [agent] = _open_agents(peer, name, is_all=False)
    if turn is not None:
        files = read_turn_files(agent, turn)
        return Result(files, _format_files(files))
    turns = list_agent_turns(agent, limit)
    has_more = turns and turns[0].id > 1 and len(turns) == limit
    warnings = ["there are earlier turns; raise --limit to see them"] if has_more else []
    return Result(turns, _format_turns(name, turns), warnings)


@operation(
    "agent pause",
    callers=("form",),
    examples=["peer agent pause research", "peer agent pause --all"],
)
def pause(peer: LocalPeer, name: str | None = None, *, is_all: All = False) -> Result[Row]:
    """Stop an agent; its mail waits.

    Its turn ends, and no other starts until `peer agent resume`. This needs neither a signature
    nor the shared folder.

    Args:
        is_all: All agents of this machine.
    """
    agents = _open_agents(peer, name, is_all=is_all)
    for agent in agents:
        pause_agent(agent)
    for agent in agents:
        _wait_for_stop(agent)
    lines = [f"{output.bold(agent.name)} is paused" for agent in agents]
    lines.append(f"to continue: peer agent resume {name or '--all'}")
    value = {"paused": [agent.name for agent in agents]}
    return Result(value, lines, on_shown=lambda: _announce(agents))


@operation(
    "agent resume",
    callers=("form",),
    examples=["peer agent resume research", "peer agent resume --all"],
)
def resume(peer: LocalPeer, name: str | None = None, *, is_all: All = False) -> Result[list[Row]]:
    """Let a paused or stopped agent continue.

    It also retries the messages that it set aside, and continues stopped chains of turns.

    Args:
        is_all: All agents of this machine.
    """
    agents = _open_agents(peer, name, is_all=is_all)
    counts = {agent.name: resume_agent(agent) for agent in agents}
    _announce(agents)
    reasons = {agent.name: agent.reason for agent in list_agents(peer)}
    rows = [
        {"name": name, "retried": count, "reason": reasons[name]} for name, count in counts.items()
    ]
    return Result(rows, map(_format_resumed, rows))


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
