"""Start the `gateway` with the approved MCP servers of a turn, and end it afterwards."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack

from peer.agents.runner.context import RunningTurn
from peer.extensions.engines.catalog import list_programs
from peer.extensions.engines.connect.server_definitions import ServerDefinition
from peer.extensions.engines.sandbox.environment import allowed_environment
from peer.extensions.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.extensions.engines.sandbox.policy import Sandbox
from peer.extensions.engines.sandbox.spawn import start_process
from peer.extensions.engines.settings import WORK
from peer.home.caller import TOOL_PROCESS_SUFFIX, TURN_VARIABLE
from peer.home.environment import omit_proxy_variables
from peer.home.version import python_command
from peer.platform.programs import resolve_command, restrict_search_path
from peer.platform.temporary import open_temporary_directory
from peer.platform.unix_sockets import open_private_address
from soma_protocol.errors import UsageError

SandboxOpener = Callable[[], AbstractContextManager[Sandbox | None]]
_POLL_INTERVAL_S = 0.5
# The owner's programs find their settings, keychain and package indexes through these.
_OWNER_VARIABLES = (
    "XDG_*",
    "DBUS_SESSION_BUS_ADDRESS",
    "DOCKER_HOST",
    "*_INDEX_URL",
    "UV_DEFAULT_INDEX",
    "NPM_CONFIG_REGISTRY",
    "npm_config_registry",
)


def start_gateway(
    turn: RunningTurn,
    servers: Mapping[str, ServerDefinition],
    stack: ExitStack,
    open_sandbox: SandboxOpener,
) -> tuple[str, dict[str, str]]:
    """Run a gateway and its servers until a stack is closed, each program in its own sandbox.

    Returns:
        The gateway's address, or "" if it did not start, and each server's error or "".
    """
    address = stack.enter_context(open_private_address())
    # The turn's own ID would have these processes killed whenever its engine exits.
    owner = turn.variables[TURN_VARIABLE] + TOOL_PROCESS_SUFFIX
    allowed = [*_OWNER_VARIABLES, *turn.host.settings[WORK].env.split()]
    environment = allowed_environment(os.environ, allowed)
    errors = dict.fromkeys(servers, "the connection to it was lost")
    jobs: dict[str, dict[str, object]] = {}
    for name, server in servers.items():
        try:
            if server.url:
                remote = server.expand({})
                jobs[name] = {"url": remote.url, "headers": remote.headers, "sse": remote.uses_sse}
            else:
                sandbox = stack.enter_context(open_sandbox())
                launch = _launch_server(server, sandbox, turn.config.directory, environment)
                program, *arguments = launch.command
                variables = restrict_search_path({**launch.environment, TURN_VARIABLE: owner})
                jobs[name] = {
                    "command": program,
                    "args": arguments,
                    "cwd": launch.directory,
                    "env": variables,
                }
        except (UsageError, OSError) as error:
            errors[name] = str(error)
    directory = stack.enter_context(open_temporary_directory("tools-", turn.host.folder))
    launch = Launch(
        python_command("peer.extensions.engines.gateway.gateway"), directory, environment
    )
    process = start_process(turn.host, launch, owner, None, lambda line: None, TURN_VARIABLE)
    stack.callback(process.stop)
    stack.callback(process.write, "", last=True)
    process.write(json.dumps({"address": address, "servers": jobs}) + "\n")
    for line in process.read_lines(_POLL_INTERVAL_S):
        if line and line.startswith("{"):
            return address, errors | json.loads(line)
        if turn.check_interrupt():
            return "", {}
    return "", errors


def _launch_server(
    server: ServerDefinition,
    sandbox: Sandbox | None,
    directory: str,
    environment: Mapping[str, str],
) -> Launch:
    """Return a server's command. `environment` applies only without a sandbox."""
    # A proxy's address may include a password, which no command in the sandbox can see.
    visible = omit_proxy_variables(sandbox.environment if sandbox else environment)
    roots = [program.project_variable for program in list_programs()]
    server = server.expand(visible | dict.fromkeys(["PWD", *roots], directory))
    if sandbox is None:
        variables = restrict_search_path({**environment, **server.variables})
        return Launch(resolve_command(server.command, variables.get("PATH")), directory, variables)
    # In the environment of `srt`, a variable such as PATH would run code outside.
    assignments = [f"{name}={value}" for name, value in server.variables.items()]
    return launch_in_sandbox(sandbox, ["/usr/bin/env", *assignments, *server.command], {})
