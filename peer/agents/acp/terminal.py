"""The interactive mode of an ACP agent, which runs wholly inside the sandbox.

Its session files are writable from there, so they are not read: no steps or usage are reported.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from peer.agents.acp.profile import AcpProfile
from peer.agents.base.engine import EngineEvent, Turn
from peer.agents.base.tool_socket import serve_task_tools
from peer.sandbox.launch import Launch
from soma_protocol.errors import UsageError


class AcpInterface:
    """The `Interface` of an agent program that has an `AcpProfile`."""

    reports_events = False
    safe_dialog = ""

    def __init__(self, profile: AcpProfile, *, accepts_session_id: bool) -> None:
        """Bind the interface to a program, which may take a new session's ID from its caller."""
        self._profile = profile
        self._accepts_session_id = accepts_session_id
        self._unreported_session = ""

    def has_session(self, turn: Turn) -> bool:
        """Return whether a background run has reported the session."""
        return turn.resumed

    @contextmanager
    def launch(self, turn: Turn) -> Iterator[Launch]:
        """Yield the command that opens the interface, and serve the task's tools meanwhile."""
        with ExitStack() as stack:
            server = turn.server
            if turn.sandbox is not None:
                environment = turn.program_environment()
                server = stack.enter_context(
                    serve_task_tools(turn.sandbox.control, server, environment)
                )
            launch = self._profile.launch_terminal(turn, server)
            if launch is None:
                raise UsageError(f"{self._profile.program} has no interactive interface")
            self._unreported_session = turn.session if self._accepts_session_id else ""
            yield launch

    def read_events(self) -> Iterator[EngineEvent]:
        """Yield the session's ID once, if it is known."""
        if session := self._unreported_session:
            self._unreported_session = ""
            yield EngineEvent(session=session)
