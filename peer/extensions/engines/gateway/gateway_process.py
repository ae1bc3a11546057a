"""Start the `gateway` with the approved MCP servers of a turn, and end it afterwards."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from typing import Any, NamedTuple, TypeVar

from peer.extensions.engines.catalog import list_programs
from peer.extensions.engines.connect.server_definitions import ServerDefinition
from peer.extensions.engines.sandbox.environment import allowed_environment
from peer.extensions.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.extensions.engines.sandbox.policy import Sandbox
from peer.extensions.engines.sandbox.probe import SANDBOX_REMEDY, find_sandbox_problem
from peer.extensions.engines.sandbox.spawn import start_process
from peer.extensions.engines.settings import WORK
from peer.kernel.base.caller import TASK_VARIABLE, TOOL_PROCESS_SUFFIX
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.version import python_command
from peer.kernel.platform.programs import resolve_command, restrict_search_path
from peer.kernel.platform.temporary import open_temporary_directory
from peer.kernel.platform.unix_sockets import open_private_address
from peer.service.environment import omit_proxy_variables
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

Json = dict[str, Any]
Outcome = TypeVar("Outcome")
SandboxOpener = Callable[[], AbstractContextManager[Sandbox | None]]
START_TIMEOUT_S = 180  # The command may first download the server, as `npx` does.
CALL_TIMEOUT_S = 120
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


class ApprovedServer(NamedTuple):
    """An MCP server, with the patterns of the tools that may be called."""

    name: str
    definition: ServerDefinition
    tools: Sequence[str]


class GatewayProcess:
    """A gateway and its servers, which end when the given stack is closed.

    Attributes:
        address: The address of its socket.
        reports: The `tools` and the `error` of each server, by its name.
    """

    def __init__(
        self,
        peer: LocalPeer,
        stack: ExitStack,
        owner: str,
        open_sandbox: SandboxOpener | None = None,
        variable: str = TASK_VARIABLE,
    ) -> None:
        """Reserve the address.

        Args:
            peer: The peer whose settings apply.
            stack: The stack that ends the processes.
            owner: The ID of the attempt or turn.
            open_sandbox: Opens the sandbox of one server, if any of them needs one.
            variable: The environment variable by which leftover processes are found.
        """
        self.address = stack.enter_context(open_private_address())
        self.reports: dict[str, Json] = {}
        self._peer = peer
        self._stack = stack
        self._open_sandbox = open_sandbox
        self._variable = variable
        # The owner's own ID would have these processes killed whenever its engine exits.
        self._name = owner + TOOL_PROCESS_SUFFIX
        self._environment = allowed_environment(
            os.environ, [*_OWNER_VARIABLES, *peer.settings[WORK].env.split()]
        )
        self._secrets: list[str] = []

    def start(
        self, approved: Sequence[ApprovedServer], check_interrupt: Callable[[], Outcome | None]
    ) -> Outcome | None:
        """Start the servers and fill `reports`, unless `check_interrupt` returns an outcome."""
        servers = []
        for server in approved:
            self.reports[server.name] = {"error": "the connection to it was lost"}
            try:
                servers.append(self._build_job(server))
            except (UsageError, OSError) as error:
                self.reports[server.name] = {"error": str(error)}
        command = python_command("peer.extensions.engines.gateway.gateway")
        launch = Launch(command, self._create_directory(), self._environment)
        process = start_process(
            self._peer, launch, self._name, None, lambda line: None, self._variable
        )
        self._stack.callback(process.stop)
        self._stack.callback(process.write, "", last=True)
        job = {"address": self.address, "servers": servers, "secrets": self._secrets}
        process.write(f"{json.dumps(job)}\n")
        for line in process.read_lines(_POLL_INTERVAL_S):
            if line and line.startswith("{"):
                self.reports |= json.loads(line)
                return None
            if outcome := check_interrupt():
                return outcome
        self.address = ""
        return None

    def _build_job(self, server: ApprovedServer) -> Json:
        definition = server.definition
        if definition.is_sandboxed:
            launch = self._launch_in_sandbox(definition)
        else:
            environment: Mapping[str, str] = {} if definition.is_from_repository else os.environ
            self._secrets += definition.list_referenced_secrets(environment)
            definition = definition.expand(environment)
            variables = restrict_search_path({**self._environment, **definition.variables})
            self._secrets += replace(definition, variables=variables).list_secrets()
            command = definition.command
            launch = Launch(
                resolve_command(command, variables.get("PATH")) if command else (),
                definition.directory or self._create_directory(),
                variables,
            )
        return {
            "name": server.name,
            "command": launch.command,
            "directory": launch.directory,
            "environment": restrict_search_path({**launch.environment, self._variable: self._name}),
            "url": definition.url,
            "headers": definition.headers,
            "uses_sse": definition.uses_sse,
            "approved": server.tools,
            "included": definition.included_tools,
            "excluded": definition.excluded_tools,
            "start_timeout_s": START_TIMEOUT_S,
            "call_timeout_s": CALL_TIMEOUT_S,
        }

    def _launch_in_sandbox(self, definition: ServerDefinition) -> Launch:
        assert self._open_sandbox is not None
        if find_sandbox_problem(self._peer):
            raise UsageError(f"a repository's server needs the sandbox; {SANDBOX_REMEDY}")
        sandbox = self._stack.enter_context(self._open_sandbox())
        assert sandbox is not None
        # A proxy's address may include a password, which no command in the sandbox can see.
        visible = omit_proxy_variables(sandbox.environment)
        roots = [program.project_variable for program in list_programs()]
        definition = definition.expand(visible | dict.fromkeys(["PWD", *roots], sandbox.directory))
        # In the environment of `srt`, a variable such as PATH would run code outside.
        variables = [f"{name}={value}" for name, value in definition.variables.items()]
        return launch_in_sandbox(sandbox, ["/usr/bin/env", *variables, *definition.command], {})

    def _create_directory(self) -> str:
        # Programs such as `npx` also search the parents, and any user can write /tmp.
        return self._stack.enter_context(open_temporary_directory("tools-", self._peer.folder))
