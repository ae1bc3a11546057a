"""Profiles: the ways to start agent programs that speak the Agent Client Protocol (ACP)."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final, Protocol

from peer.platform.shell import split_command
from peer.sandbox.launch import Launch, launch_in_sandbox
from peer.worker.engines.base import Turn


class AcpProfile(Protocol):
    """The start-up and confinement of one ACP agent. Its attributes are those of `Engine`."""

    program: str
    install_hint: str
    login_command: str
    arguments: Sequence[str]
    paid_keys: Sequence[str]

    def login_environment(self) -> dict[str, str]:
        """Return the variables that the program needs in order to reach its model."""

    def uses_custom_endpoint(self) -> bool:
        """Return whether the owner has pointed the program at another provider or a gateway."""

    def launch_agent(self, turn: Turn) -> Launch:
        """Return the command of the ACP server, which runs entirely in `turn.sandbox` if set.

        The result's environment holds credentials. Call this in the process that has opened the
        sandbox, which may have to forward the port of a local model.

        Raises:
            UsageError: The program's configuration cannot be used for this turn.
            OSError: The program is not installed, or its files cannot be written.
        """

    def launch_terminal(self, turn: Turn, server: Sequence[str]) -> Launch | None:
        """Return the command of the program's own interface, or None if it has none.

        Args:
            turn: The session to open, and its limits. A prompt that is not empty is submitted.
            server: The command of the task's MCP server, as the agent can start it.
        """

    def explain_error(self, error: str) -> str:
        """Return an error of the agent, followed by its likely fix if there is one."""


class CustomProfile:
    """The `AcpProfile` for a command in the setting `acp.NAME`."""

    login_command = ""
    paid_keys: Sequence[str] = ()

    def __init__(self, command: str) -> None:
        self.arguments: Sequence[str] = [
            os.path.expanduser(word) for word in split_command(command)
        ]
        self.program = self.arguments[0]
        self.install_hint = f"the program {self.program} was not found"

    def login_environment(self) -> dict[str, str]:
        """Return no variables, because the user lists the agent's secrets in `work.secrets`."""
        return {}

    def uses_custom_endpoint(self) -> bool:
        """Return True, because the agent's provider is unknown."""
        return True

    def launch_agent(self, turn: Turn) -> Launch:
        """Return the configured command."""
        if turn.sandbox is None:
            return Launch(self.arguments, turn.folder, turn.program_environment())
        return launch_in_sandbox(turn.sandbox, self.arguments, turn.login)

    def launch_terminal(self, turn: Turn, server: Sequence[str]) -> Launch | None:
        """Return None, because the protocol does not describe an agent's own interface."""
        return None

    def explain_error(self, error: str) -> str:
        """Return an error of the agent, followed by its likely fix if there is one."""
        return error


ACP_PROFILES: Final[dict[str, AcpProfile]] = {
    "gemini": CustomProfile("gemini --acp"),
    "opencode": CustomProfile("opencode acp"),
}
