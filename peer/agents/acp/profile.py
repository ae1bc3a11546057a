"""Profiles: the ways to start agent programs that speak the Agent Client Protocol (ACP)."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import PurePath
from typing import Protocol

from peer.agents.base.engine import Turn
from peer.agents.base.whole_agent import (
    AgentSetup,
    append_fix,
    explain_blocked_host,
    launch_whole_agent,
    prepare_state_directory,
)
from peer.platform.shell import quote_posix, split_command
from peer.sandbox.launch import Launch
from soma_protocol.errors import UsageError

_MISSING_LOGIN = re.compile(
    r"authenticat|unauthori[sz]ed|logged in|api[ _-]?key|\b401\b", re.IGNORECASE
)
_LOGIN_FIX = (
    "pass its key with `peer config set work.secrets VARIABLE`, or its login file with "
    "`peer config set work.read PATH`"
)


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
        """Return the configured command, with a home that keeps its sessions."""
        if turn.access_level == "answer":
            raise UsageError(
                "an agent from the setting acp.NAME cannot be kept from running commands, so it "
                "does not answer questions or plan; use another engine"
            )
        if turn.sandbox is None:
            return launch_whole_agent(turn, self.arguments, AgentSetup(variables={}))
        state = prepare_state_directory(turn)
        home = turn.sandbox.environment["HOME"]
        if home == turn.sandbox.scratch:  # Only a repository's task has a lasting home.
            home = state
        setup = AgentSetup(
            variables={**turn.login, "HOME": home},
            writable=(state,),
            prefix=_build_link_prefix(turn.read_paths),
        )
        return launch_whole_agent(turn, self.arguments, setup)

    def launch_terminal(self, turn: Turn, server: Sequence[str]) -> Launch | None:
        """Return None, because the protocol does not describe an agent's own interface."""
        return None

    def explain_error(self, error: str) -> str:
        """Return an error of the agent, followed by its likely fix if there is one."""
        if _MISSING_LOGIN.search(error):
            return append_fix(error, _LOGIN_FIX)
        return explain_blocked_host(error)


def _build_link_prefix(paths: Sequence[str]) -> list[str]:
    """Return a command prefix that links paths in the user's home into the agent's home.

    An agent looks for its login below HOME. The links are made inside the sandbox, because the
    agent can write that directory.
    """
    user_home = PurePath(os.path.expanduser("~"))
    statements = []
    for path in map(PurePath, map(os.path.expanduser, paths)):
        if user_home in path.parents and os.path.exists(path):
            link = f'"$HOME"/{quote_posix(str(path.relative_to(user_home)))}'
            statements.append(
                f'[ -e {link} ] || {{ mkdir -p "$(dirname {link})" && '
                f"ln -s {quote_posix(str(path))} {link}; }}\n"
            )
    return ["/bin/sh", "-c", f'{"".join(statements)}exec "$@"', "sh"] if statements else []
