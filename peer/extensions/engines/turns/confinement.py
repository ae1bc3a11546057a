"""Open the sandbox and the MCP servers of a turn's engine, and explain what they refuse."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.directory import SCRIPT_SUFFIXES
from peer.agents.runner.context import RunningTurn
from peer.extensions.engines.connect.server_definitions import REPOSITORY_FILE, parse_definition
from peer.extensions.engines.gateway.gateway_process import start_gateway
from peer.extensions.engines.sandbox.paths import has_prefix
from peer.extensions.engines.sandbox.policy import (
    Sandbox,
    SandboxAdditions,
    list_private_paths,
    open_sandbox,
)
from peer.extensions.engines.selection.engines import get_engine
from peer.extensions.engines.settings import ACP_AGENTS, CUSTOM_ENGINES
from peer.extensions.engines.turns.engine_options import (
    format_approval,
    parse_engine,
    read_mcp_servers,
)
from peer.extensions.engines.turns.protection import Protection
from peer.extensions.engines.wire import Refusal
from peer.home.agent_facts import find_host_folder, is_agent_home
from peer.home.storage import open_home_in
from peer.home.storage.paths import get_home_root, list_identities
from peer.home.text import one_line
from peer.home.version import PACKAGE_ROOT
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

_MAX_ERROR_CHARS = 200


def list_private_files(turn: RunningTurn) -> list[str]:
    """Return the known keys and logins that lie inside the agent's directory."""
    paths = list_private_paths(turn.host)
    return [path for path in paths if has_prefix(path, [turn.config.directory])]


def list_program_files(turn: RunningTurn) -> list[str]:
    """Return the code that every turn starts, which may lie in the directory.

    That is this program, and the programs and scripts in the commands of engines and MCP servers.
    """
    config = turn.config
    commands = [
        get_engine(turn.host, name).arguments
        for name, _ in map(parse_engine, config.engines)
        if name in (*turn.host.settings[CUSTOM_ENGINES], *turn.host.settings[ACP_AGENTS])
    ]
    with suppress(UsageError):  # The start of the servers reports it.
        for name, entry in read_mcp_servers(config.directory).items():
            definition = parse_definition(entry)
            if definition and format_approval(name, entry) in config.mcp_servers:
                commands.append(definition.command)
    words = [word for command in commands for word in command[:1]]
    words += [word for command in commands for word in command if word.endswith(SCRIPT_SUFFIXES)]
    scripts = [word for word in words if os.path.isfile(os.path.join(config.directory, word))]
    packages = (os.path.join(PACKAGE_ROOT, name) for name in ("peer", "protocol", "registry"))
    return [*scripts, *filter(os.path.exists, (sys.prefix, sys.base_prefix, *packages))]


@contextmanager
def open_turn_sandbox(
    turn: RunningTurn, protection: Protection, command: Iterable[str] = ()
) -> Iterator[Sandbox | None]:
    """Yield the policy for an engine or an MCP server, or None if the agent runs unconfined.

    Args:
        turn: The turn.
        protection: The paths in its directory that must not change.
        command: The start of a command of the user's, whose files are made readable.

    Raises:
        OSError: The temporary directories cannot be created.
        HomeError: Another agent's database cannot be read, so its directory is unknown.
    """
    config = turn.config
    if config.is_unconfined:
        yield None
        return
    additions = SandboxAdditions(
        writable=protection.pinned,
        hosts=config.hosts,
        ports=config.ports,
        private=tuple(_list_other_directories(turn)),
    )
    programs = [word for word in command if os.path.isabs(word) and os.path.isfile(word)]
    with open_sandbox(
        turn.host,
        "turn",
        config.directory,
        inputs=[turn.inputs, *turn.read_folders.usable],
        programs=[path for path in programs if not has_prefix(path, [config.directory])],
        additions=additions,
    ) as sandbox:
        yield replace(
            sandbox,
            write_protected=(*sandbox.write_protected, *protection.read_only),
            hidden=tuple(dict.fromkeys([*sandbox.hidden, *list_private_files(turn)])),
        )


def _list_other_directories(turn: RunningTurn) -> Iterator[str]:
    assert turn.peer.folder is not None
    for folder, _ in list_identities(get_home_root(turn.peer.folder), "peers", errors=[]):
        if folder != turn.peer.folder and find_host_folder(folder):
            with closing(open_home_in(folder)) as home:
                if is_agent_home(home):
                    yield load_agent_config(home).directory


def start_mcp_servers(
    turn: RunningTurn, protection: Protection, stack: ExitStack
) -> tuple[str, list[str]]:
    """Run the directory's approved MCP servers until a stack is closed.

    Returns:
        The address of their gateway, or "" if there is none, and a remark on each server that was
        approved but cannot be used.
    """
    config = turn.config
    approved_names = [approval.rpartition(":")[0] for approval in config.mcp_servers]
    try:
        entries = read_mcp_servers(config.directory)
    except UsageError as error:
        return "", [str(error)] if approved_names else []
    servers = {}
    remarks = []
    for name in dict.fromkeys([*approved_names, *entries]):
        remedy = f"allow it with `peer agent add {turn.peer.name} --mcp {one_line(name, 40)}`"
        definition = parse_definition(entries.get(name))
        if definition and format_approval(name, entries[name]) in config.mcp_servers:
            servers[name] = definition
        elif name in approved_names:
            remarks.append(f"the MCP server {name} has changed in {REPOSITORY_FILE}; {remedy}")
        elif definition:
            turn.write_log(f"--- the MCP server {one_line(name, 40)} is not used; {remedy}")
    if not servers:
        return "", remarks
    opener = partial(open_turn_sandbox, turn, protection)
    address, errors = start_gateway(turn, servers, stack, opener)
    for name, text in errors.items():
        if failure := one_line(text, _MAX_ERROR_CHARS):
            remarks.append(f"the MCP server {name} cannot start: {failure}")
    return address, remarks


def describe_refusals(turn: RunningTurn, refusals: Iterable[Refusal]) -> Iterator[str]:
    """Yield a remark, with the option that allows it, for each host or port that was refused."""
    for refusal in refusals:
        if refusal.kind in ("host", "port") and not refusal.is_guess:
            command = f"peer agent add {turn.peer.name} --{refusal.kind} {refusal.subject}"
            yield f"the sandbox blocks a {refusal.kind}; allow it with `{command}`"
