"""Let functions stand in for the services of simulated agents, and decide for their owner.

The calls pass through the real rules of permission and the real journal.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, cast

from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.mailbox.polling import poll_mailbox
from peer.agents.connections.permissions import find_connection
from peer.agents.connections.states import list_due_calls
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.connections.transport import (
    Call,
    NoReplyError,
    NotSentError,
    Reply,
    ReplyFile,
    Tool,
    ToolListing,
    Transport,
)
from peer.agents.definition.config import Connection, load_agent_config
from peer.agents.routines.checks import may_check
from peer.agents.turn import load_function
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.simulation.mailboxes import MemoryMailbox, MemoryMailTransport
from peer.simulation.scenario import ServiceFunction, StandIn
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

DECISION_DELAY_MS = 10 * 60_000
_OK = 200
_FIRST_ERROR_STATUS = 400


class FunctionTransport:
    """The `Transport` of a function; see `StandIn`. It adds each of its bugs to `faults`."""

    def __init__(self, function: ServiceFunction, tools: Sequence[Tool], faults: list[str]) -> None:
        self._function = function
        self._tools = tools
        self._faults = faults

    def connect(self) -> ToolListing:
        """Return the tools. Without any, the function gets every call."""
        return ToolListing(self._tools)

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Call the function."""
        outcome = call_safely(self._build_reply, call)
        if isinstance(outcome, ConnectionRefusedError):
            raise NotSentError("the service has refused the connection")
        if isinstance(outcome, Reply):
            return outcome
        if not isinstance(outcome, ConnectionError | TimeoutError):
            self._faults.append(f"the stand-in of {call.connection} has failed with {outcome!r}")
        raise NoReplyError(f"its stand-in raised {outcome!r}")

    def _build_reply(self, call: Call) -> Reply:
        outcome = self._function(call)
        status, body = outcome if isinstance(outcome, tuple) else (_OK, outcome)
        if not isinstance(status, int):
            raise TypeError("return the status first, and then the body")
        if isinstance(body, bytes):
            files = (ReplyFile("reply", body),)
            return Reply("", status >= _FIRST_ERROR_STATUS, status if call.path else 0, files=files)
        text = body if isinstance(body, str) else json.dumps(body)
        return Reply(text, status >= _FIRST_ERROR_STATUS, status if call.path else 0)

    def close(self) -> None:
        """Do nothing."""


class _ReadRecorder:
    """A transport that lists the reads of another, because the host stores only their start."""

    def __init__(self, transport: Transport, reads: list[tuple[Call, bool]]) -> None:
        self._transport = transport
        self._reads = reads

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def send(self, call: Call, idempotency_key: str) -> Reply:
        reply = None
        try:
            reply = self._transport.send(call, idempotency_key)
        finally:
            if not idempotency_key:
                self._reads.append((call, reply is not None and not reply.is_error))
        return reply


def _build_connection(name: str, stand_in: StandIn) -> Connection:
    connection = Connection(name=name, allow=tuple(stand_in.allow))
    if stand_in.address:
        servers = {key: f"{key}s://{name}.invalid" for key in ("imap", "smtp")}
        return replace(connection, address=stand_in.address.lower(), **servers)
    if stand_in.mcp:
        return replace(connection, mcp_command=(name,))
    return replace(connection, url=f"https://{name}.invalid")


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
    """The stand-ins of one agent, with their loaded functions by name.

    Attributes:
        mailboxes: After `bind`, the stand-ins without a function, by name.
        faults: A sentence for each call at which a function has failed by mistake.
    """

    def __init__(
        self, stand_ins: Mapping[str, StandIn], functions: Mapping[str, ServiceFunction]
    ) -> None:
        self._stand_ins = stand_ins
        self._functions = functions
        self._reads: list[tuple[Call, bool]] = []
        self.mailboxes: dict[str, MemoryMailbox] = {}
        self.faults: list[str] = []

    def bind(self, agent: LocalPeer) -> SimulatedServices:
        """Return the services of one of a group's agents, which has mailboxes of its own."""
        services = SimulatedServices(self._stand_ins, self._functions)
        for name in self._stand_ins.keys() - self._functions.keys():
            services.mailboxes[name] = MemoryMailbox(agent.clock)
        return services

    def list_connections(self) -> tuple[Connection, ...]:
        """Return the connections for the agent's configuration."""
        return tuple(_build_connection(*entry) for entry in self._stand_ins.items())

    def open_transport(self, agent: LocalPeer, connection: Connection) -> Transport:
        """Return the stand-in of a connection, for the thread that has opened an agent."""
        transport: Transport
        if connection.imap:
            transport = MemoryMailTransport(agent, connection, self.mailboxes[connection.name])
        else:
            schema = {"type": "object", "properties": {}, "additionalProperties": True}
            described = self._stand_ins[connection.name].tools.items()
            tools = [Tool(name, description, schema) for name, description in described]
            transport = FunctionTransport(self._functions[connection.name], tools, self.faults)
        return cast(Transport, _ReadRecorder(transport, self._reads))

    def take_reads(self) -> list[tuple[Call, bool]]:
        """Return and forget the reading calls so far, each with whether it has succeeded."""
        reads = [*self._reads]
        self._reads.clear()
        return reads

    def poll_mailboxes(self, agent: LocalPeer) -> None:
        """Give the new mails to the routines that watch their folders."""
        if not (self.mailboxes and may_check(agent)):
            return
        for routine in load_agent_config(agent.home).routines:
            if connection := find_connection(agent, routine.mailbox):
                poll_mailbox(agent, connection, self.mailboxes[connection.name], routine.name)

    def list_decision_times(self, agent: LocalPeer) -> dict[str, int]:
        """Return the wall-clock time at which the owner decides about each waiting call, by id."""
        causes = {cause.subject: cause for cause in agent.home[TurnStore].list_causes("awaited")}
        return {
            call.id: cause.added_at + DECISION_DELAY_MS
            for call in agent.home[CallStore].list_open()
            if (cause := causes.get(call.subject))
            if self._stand_ins[call.connection].owner != "ignores"
        }

    def decide_calls(self, agent: LocalPeer, is_made: Callable[[StoredCall], bool]) -> None:
        """Make the owner's decisions that are due. `is_made` looks for a call in its service."""
        times_ms = self.list_decision_times(agent)
        for call in agent.home[CallStore].list_open():
            is_due = call.id in times_ms and times_ms[call.id] <= agent.clock.wall_ms()
            if is_due and call.state in ("held", "unknown"):
                approve = self._stand_ins[call.connection].owner == "approves"
                approve = approve and call.state == "held" and not is_made(call)
                decide_call(agent, call, approve=approve)

    def send_calls(self, agent: LocalPeer) -> None:
        """Send the approved calls."""
        if list_due_calls(agent):
            send_approved_calls(agent, partial(self.open_transport, agent))
