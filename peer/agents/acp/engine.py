"""The engine for agents that speak the Agent Client Protocol. It runs `peer.agents.acp`."""

from __future__ import annotations

import json
import os
from pathlib import Path

from peer.agents.acp.job import AGENT_VARIABLE_PREFIX, Job, encode_job
from peer.agents.acp.profile import AcpProfile
from peer.agents.base.driver import decode_event
from peer.agents.base.engine import EngineEvent, Turn
from peer.agents.base.error_kinds import classify_message
from peer.core.version import python_command
from peer.sandbox.launch import Launch
from soma_protocol.records import replace


class AcpEngine:
    """The `Engine` for an ACP agent. Its profile knows how to start and confine the program."""

    accepts_live_input = True
    has_task_tools = True

    def __init__(self, profile: AcpProfile) -> None:
        self.profile = profile
        self.program = profile.program
        self.install_hint = profile.install_hint
        self.login_command = profile.login_command
        self.arguments = profile.arguments
        self.paid_keys = profile.paid_keys

    def launch(self, turn: Turn) -> Launch:
        """Return the command of the driver, which starts the agent inside the sandbox."""
        agent = self.profile.launch_agent(turn)
        job = Job(
            command=list(agent.command),
            directory=agent.directory,
            folder=turn.folder,
            inputs=turn.inputs,
            session=turn.session if turn.resumed else "",
            model=turn.model,
            server=list(turn.server),
            server_environment=dict(turn.server_environment),
            socket_directory=turn.sandbox.control if turn.sandbox else "",
            schema=Path(turn.schema).read_text(encoding="utf-8") if turn.schema else "",
            tools=list(turn.tools),
            access_level=turn.access_level,
            has_shell=turn.has_shell,
            is_trusted=turn.is_trusted,
            can_ask=turn.can_ask,
            permission_answers=dict(turn.permission_answers),
            spent_tokens=turn.spent_tokens,
            spent_micro_usd=turn.spent_micro_usd,
            record_prefix=turn.record_prefix,
        )
        # The task's MCP server inherits the driver's own variables, and needs no login.
        environment = replace(turn, login={}).program_environment()
        for name, value in agent.environment.items():
            environment[AGENT_VARIABLE_PREFIX + name] = value
        command = [*python_command("peer.agents.acp"), encode_job(job)]
        return Launch(command, job.socket_directory or os.path.dirname(turn.folder), environment)

    def login_environment(self) -> dict[str, str]:
        """Return the variables that the agent needs in order to reach its model."""
        return self.profile.login_environment()

    def uses_custom_endpoint(self) -> bool:
        """Return whether the owner has pointed the agent at another provider or a gateway."""
        return self.profile.uses_custom_endpoint()

    def encode_input(self, text: str) -> str:
        """Return a prompt or note in the form that the driver reads from stdin."""
        return json.dumps(text) + "\n"

    def parse_line(self, line: str) -> EngineEvent:
        """Convert one line of output from the driver into an event."""
        event = decode_event(line)
        # The explanation shortens the error and adds to its wording.
        kind = event.error_kind or classify_message(event.error)
        if event.error and kind != "usage_limit":
            return replace(event, error=self.profile.explain_error(event.error), error_kind=kind)
        return event

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the error event for an exit of the driver in the middle of a turn."""
        return EngineEvent(error=f"the agent exited with code {exit_code} without a result")
