"""Let functions stand in for the services of simulated agents, and decide for their owner.

The calls pass through the real rules of permission and the real journal.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.mail.tools import list_tools
from peer.agents.connections.states import list_due_calls
from peer.agents.connections.store import CallStore
from peer.agents.connections.transport import (
    Call,
    NoReplyError,
    NotSentError,
    Reply,
    ReplyFile,
    Tool,
    ToolListing,
)
from peer.agents.definition.config import Connection
from peer.agents.turn import load_function
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.simulation.scenario import ServiceFunction, StandIn
from soma_protocol.errors import UsageError

DECISION_DELAY_MS = 10 * 60_000
_OK = 200
_FIRST_ERROR_STATUS = 400


class FunctionTransport:
    """The `Transport` of a function; see `StandIn`."""

    def __init__(self, function: ServiceFunction, tools: Sequence[Tool] = ()) -> None:
        self._function = function
        self._tools = tools

    def connect(self) -> ToolListing:
        """Return the tools. Without any, the function gets every call."""
        return ToolListing(self._tools)

    def refresh_threads(self, call: Call, request_id: str) -> None:
        """Do nothing, because no mail arrives in a mailbox for which it stands in."""

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Call the function."""
        outcome = call_safely(self._function, call)
        if isinstance(outcome, ConnectionRefusedError):
            raise NotSentError("the service has refused the connection")
        if isinstance(outcome, BaseException):
            raise NoReplyError(f"its stand-in raised {outcome!r}")
        status, body = outcome if isinstance(outcome, tuple) else (_OK, outcome)
        if isinstance(body, bytes):
            files = (ReplyFile("reply", body),)
            return Reply("", status >= _FIRST_ERROR_STATUS, status if call.path else 0, files=files)
        text = body if isinstance(body, str) else json.dumps(body)
        return Reply(text, status >= _FIRST_ERROR_STATUS, status if call.path else 0)

    def close(self) -> None:
        """Do nothing."""


def load_stand_in(function: str | Callable[..., Any]) -> Callable[..., Any]:
    """Return a stand-in's function, or raise `UsageError` if its file cannot be loaded."""
    if callable(function):
        return function
    search_path = [*sys.path]
    loader: Callable[[str, str], object] = load_function
    loaded = call_safely(loader, function, os.getcwd())
    sys.path[:] = search_path
    if not callable(loaded):
        raise UsageError(f"cannot load {function}: {loaded}", "name it as FILE:FUNCTION")
    return loaded


class SimulatedServices:
    """The stand-ins of one agent, with their loaded functions by name."""

    def __init__(
        self, stand_ins: Mapping[str, StandIn], functions: Mapping[str, ServiceFunction]
    ) -> None:
        self._stand_ins = stand_ins
        self._functions = functions

    def list_connections(self) -> tuple[Connection, ...]:
        """Return the connections for the agent's configuration."""
        return tuple(
            Connection(name=name, mcp_command=(name,), allow=tuple(stand_in.allow))
            if stand_in.mcp
            else Connection(name=name, url=f"https://{name}.invalid", allow=tuple(stand_in.allow))
            for name, stand_in in self._stand_ins.items()
        )

    def open_transport(self, connection: Connection) -> FunctionTransport:
        """Return the stand-in of a connection."""
        schema = {"type": "object", "properties": {}, "additionalProperties": True}
        described = self._stand_ins[connection.name].tools.items()
        tools = [Tool(name, description, schema) for name, description in described]
        function = self._functions[connection.name]
        return FunctionTransport(function, list_tools(connection) if connection.imap else tools)

    def list_decision_times(self, agent: LocalPeer) -> dict[str, int]:
        """Return the wall-clock time at which the owner decides about each waiting call, by id."""
        causes = {cause.subject: cause for cause in agent.home[TurnStore].list_causes("awaited")}
        return {
            call.id: cause.added_at + DECISION_DELAY_MS
            for call in agent.home[CallStore].list_open()
            if (cause := causes.get(call.subject))
            if self._stand_ins[call.connection].owner != "ignores"
        }

    def decide_calls(self, agent: LocalPeer) -> None:
        """Make the owner's decisions that are due, and send the approved calls."""
        times_ms = self.list_decision_times(agent)
        for call in agent.home[CallStore].list_open():
            is_due = call.id in times_ms and times_ms[call.id] <= agent.clock.wall_ms()
            if is_due and call.state in ("held", "unknown"):
                approve = self._stand_ins[call.connection].owner == "approves"
                decide_call(agent, call, approve=approve and call.state == "held")
        if list_due_calls(agent):
            send_approved_calls(agent, self.open_transport)
