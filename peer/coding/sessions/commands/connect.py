"""`peer connect`: connect agent CLIs to the network."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import click

from peer.coding.sessions.connect.connect import (
    ConnectResult,
    connect_agent,
    disconnect_agent,
    find_peers,
)
from peer.engines.connect.connections import list_installed_agents
from peer.engines.connect.connector import (
    HOME_EXPOSURE,
    Connector,
    list_connectors,
    load_connector,
)
from peer.home import keys
from peer.home.config.settings import resolve_settings
from peer.home.schedule import describe_schedule
from peer.home.storage import paths
from peer.home.version import PEER_COMMAND
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.scheduling import EVERY_OPTION, schedule_and_tick
from peer.interfaces.formatting import output
from soma_protocol.errors import NotFoundError, SomaError

Json = dict[str, Any]


@click.command(
    cls=PeerCommand,
    examples=[
        "peer connect",
        "peer connect claude",
        "peer connect codex --dry-run",
        "peer connect claude --remove",
        "peer connect --print",
    ],
)
@click.argument(
    "agent", required=False, type=click.Choice([agent.name for agent in list_connectors()])
)
@EVERY_OPTION
@click.option("--dry-run", is_flag=True, help="Show the changes without making them")
@click.option(
    "--remove", is_flag=True, help="Undo the changes to the agent's settings; keep the peer"
)
@click.option(
    "--print", "print_config", is_flag=True, help="Print the configuration for any other MCP client"
)
def command(
    invocation: Invocation,
    *,
    agent: str | None,
    every: str | None,
    dry_run: bool,
    remove: bool,
    print_config: bool,
) -> None:
    """Connect AGENT to the network; without AGENT, connect every installed agent.

    The agent shares your tasks and trust, but cannot review, merge, change settings or act as a
    steward.

    Note: This installs tools, hooks and instructions, and schedules a sync every five minutes. The
    agent acts for you, through this machine's peer.
    """
    if print_config:
        _print_mcp_config(invocation)
        return
    results = list[Json]()
    errors = list[SomaError]()
    for program in _select_programs(agent, remove=remove):
        try:
            results.append(
                _disconnect_program(invocation, program, dry_run=dry_run)
                if remove
                else _connect_program(invocation, program, every, dry_run=dry_run)
            )
        except SomaError as error:  # One program's broken settings do not hold up the others.
            errors.append(error)
    if results or not errors:
        if not remove:
            _warn_about_unencrypted_keys(invocation)
        output.print_committed(invocation, results, lambda: _format_results(results))
        if results and not (remove or dry_run):
            output.print_note(f"peer: {HOME_EXPOSURE}")
            if _is_learning_undecided(invocation):
                output.print_note(
                    "peer: to save your sessions' lessons, run `peer config set memory.learn yes`"
                )
    for message in dict.fromkeys(map(str, errors)):
        if message != str(errors[0]):
            output.print_warning(message)
    if errors:
        raise errors[0]


def _is_learning_undecided(invocation: Invocation) -> bool:
    """Return whether no peer of the home has decided on `memory.learn`. Setup may have asked."""
    origins = set()
    for folder, _ in paths.list_identities(invocation.home, "peers", errors=[]):
        with suppress(SomaError):  # The peer's own commands report invalid settings.
            settings = resolve_settings(folder, os.environ)
            origins |= {each.origin for each in settings if each.name == "memory.learn"}
    return origins == {"default"}


def _select_programs(name: str | None, *, remove: bool) -> list[Connector]:
    """Return the named agent program, or all installed ones."""
    if name is not None:
        return [program for program in list_connectors() if program.name == name]
    programs = list_installed_agents()
    if not programs and not remove:
        names = ", ".join(program.name for program in list_connectors())
        raise NotFoundError(f"no supported agent is installed; specify one of: {names}")
    return programs


def _connect_program(
    invocation: Invocation,
    agent: Connector,
    every: str | None,
    *,
    dry_run: bool,
) -> Json:
    """Connect one agent, schedule its peer's syncs, and return a JSON summary."""
    result = connect_agent(invocation, agent, dry_run=dry_run)
    cron = None if dry_run else schedule_and_tick(invocation, result.identity, every)
    summary = _summarize_result(invocation, agent, result, dry_run=dry_run)
    return summary | {"every": cron, "replaced": result.replaced}


def _disconnect_program(invocation: Invocation, agent: Connector, *, dry_run: bool) -> Json:
    """Disconnect one agent, and return a JSON summary."""
    result = disconnect_agent(invocation, agent, dry_run=dry_run)
    return _summarize_result(invocation, agent, result, dry_run=dry_run) | {"removed": True}


def _warn_about_unencrypted_keys(invocation: Invocation) -> None:
    """Warn that an agent with a shell can use any unencrypted steward key in this home."""
    for folder, steward in paths.list_identities(invocation.home, "stewards"):
        if not keys.is_key_encrypted(folder):
            output.print_note(
                f"peer: the key of {steward.name} in {folder} is not encrypted; "
                "run `peer steward protect`"
            )


def _summarize_result(
    invocation: Invocation, agent: Connector, result: ConnectResult, *, dry_run: bool
) -> Json:
    is_ambiguous = len(find_peers(invocation, result.identity.name)) > 1
    return {
        "agent": agent.name,
        "peer": result.identity.address if is_ambiguous else result.identity.name,
        "dry_run": dry_run,
        "files": [{"path": change.path, "lines": change.diff()} for change in result.changes],
        "steps": list(result.steps),
        "notes": list(result.notes),
    }


def _format_results(results: list[Json]) -> Iterator[str]:
    """Yield the outcome for each agent, with its changes, notes and remaining manual steps."""
    if not results:
        yield "no agent is connected here; nothing to do"
    for result in results:
        title = load_connector(result["agent"]).title
        is_unchanged = not result["files"]
        if is_unchanged and result.get("removed"):
            yield f"{title} is not connected; nothing to do"
            continue
        verb = "would be" if result["dry_run"] else "is"
        state = "no longer connected" if result.get("removed") else "connected"
        schedule = (
            f", and syncs {describe_schedule(result['every'])}" if result.get("every") else ""
        )
        address = f"{result['peer']}/{result['agent']}"
        yield f"{title} {verb} {state} as {output.bold(address)}{schedule}"
        if is_unchanged:
            yield "  the agent's configuration is already up to date"
        else:
            yield from _format_changes(result)
        for note in result["notes"]:
            yield f"  ! {output.sanitize_line(note)}"
        for step in result["steps"]:
            yield f"  {output.bold('to do:')} {output.sanitize_line(step)}"


def _format_changes(result: Json) -> Iterator[str]:
    """Yield the changed files, or in a dry run every changed line."""
    for file in result["files"]:
        added = sum(1 for line in file["lines"] if line.startswith("+"))
        yield f"  {output.sanitize_line(file['path'])}  +{added} -{len(file['lines']) - added}"
        if result["dry_run"]:
            yield from (
                output.Verbatim(f"    {output.sanitize_text(line)}") for line in file["lines"]
            )


def _print_mcp_config(invocation: Invocation) -> None:
    """Print the `mcpServers` entry that any MCP client can use."""
    variables = {
        "PEER_AGENT": invocation.identity()[1].address,
        "PEER_HOME": os.path.abspath(invocation.home),
    }
    server = {"command": PEER_COMMAND[0], "args": [*PEER_COMMAND[1:], "mcp"], "env": variables}
    output.print_json({"mcpServers": {"peer": server}})
