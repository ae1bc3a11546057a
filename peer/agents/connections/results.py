"""The result of a call, and the errors by which a function or a command learns of it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from peer.agents.connections.store import OPEN_STATES
from peer.agents.definition.config import Connection, load_agent_config
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError

MAX_REPLY_CHARS = 40_000  # For a model. Claude Code refuses a result of over 25,000 tokens.
CORRECTION_NOTICE = "Your owner has corrected the call, and approved only this form of it:"
WAIT_ADVICE = (
    "do not make it again in any form. Do what does not depend on it, and end your turn; you"
    " continue with its result"
)


class CallResult(NamedTuple):
    """The outcome of a call, without secrets.

    Attributes:
        state: `done` if the service has replied, `refused` if an identical call is open elsewhere,
            or else another `CallState`.
        text: The body of the reply, or else the description of the state.
        id: The id of a changing call, or "" for a read.
        status: The HTTP status code, or 0.
        is_error: Whether the reply reports a failure.
        is_replayed: Whether it is the result of an earlier, identical call.
        images: The images in the reply of an MCP server, as content blocks. They are not recorded.
        headers: The reply's HTTP headers about paging and waiting. They are not recorded either.
        correction: If the owner has corrected the call, its new form as text, or else "".
    """

    state: str
    text: str
    id: str = ""
    status: int = 0
    is_error: bool = False
    is_replayed: bool = False
    images: Sequence[Mapping[str, Any]] = ()
    headers: Sequence[tuple[str, str]] = ()
    correction: str = ""

    def check(self) -> None:
        """Raise `CallPendingError` or `CallError`, unless the call has succeeded."""
        if self.state in OPEN_STATES:
            problem = f"call {self.id[:8]}: {self.text.removesuffix('.')}"
            raise CallPendingError(problem, WAIT_ADVICE)
        if self.state != "done" or self.is_error:
            raise CallError(self)


class CallPendingError(HumanNeededError):
    """A call is held, or its outcome is unknown. A continuation gets its result.

    A turn's function need not catch it: the turn is then suspended, and has not failed.
    """


class CallError(SomaError):
    """A call was refused, denied or could not be sent, or the service reports an error.

    Attributes:
        state: `done` if the service has replied, or else `failed`, `refused`, `denied` or
            `withdrawn`. A call that has `failed` has changed nothing, and can be made again.
        status: The HTTP status code, or 0.
        text: The body of the reply, or else the reason.
    """

    def __init__(self, result: CallResult) -> None:
        is_reply = result.state == "done"
        super().__init__(format_failure(result.status, result.text) if is_reply else result.text)
        self.state = result.state
        self.status = result.status
        self.text = result.text


def format_failure(status: int, body: str) -> str:
    """Return the text of a reply that reports an error. `status` is 0 for MCP."""
    code = f" (HTTP {status})" if status else ""
    return f"The service reports an error{code}: {body}"


def require_connection(agent: LocalPeer, name: str) -> Connection:
    """Return an agent's connection, or raise `NotFoundError`."""
    connections = {each.name: each for each in load_agent_config(agent.home).connections}
    if name not in connections:
        raise NotFoundError(
            f"{agent.name} has no connection named {name[:40]!r}",
            f"use {' or '.join(connections)}"
            if connections
            else "its owner can add one to agent.toml",
        )
    return connections[name]
