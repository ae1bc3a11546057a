"""The result of a call, and the errors by which a function or a command learns of it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from peer.agents.connections.store import OPEN_STATES
from peer.agents.definition.config import Connection, load_agent_config
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError

MAX_REPLY_CHARS = 40_000  # For a model. Claude Code refuses a result of over 25,000 tokens.
CORRECTION_NOTICE = "The approver has corrected the call, and approved only this form of it:"
_WAIT_ADVICE = (
    "do not make it again in any form. Do what does not depend on it, and end your turn; you"
    " continue with its result. Do not say that it is done"
)
_SHOWN_ADVICE = "Your owner is shown the call, so tell only another requester that it waits"


class CallResult(NamedTuple):
    """The outcome of a call, without secrets.

    Attributes:
        state: `done` if the service has replied, `refused` if an identical call is open elsewhere,
            or else another `CallState`.
        text: The text of the reply, or else the description of the state.
        id: The id of a changing call, or "" for a read.
        status: The HTTP status code, or 0.
        is_error: Whether the reply reports a failure.
        is_replayed: Whether it is the result of an earlier, identical call.
        images: The images in the reply of an MCP server, as content blocks. They are not recorded.
        headers: The reply's HTTP headers about paging, waiting and versions.
        correction: If the owner has corrected the call, its new form as text, or else "".
        files: The paths of the reply's files, which last as long as the turn. An HTTP reply has at
            most one, which is its body.
        text_path: The path of a file with `text`, if that is too long for a model, or else "".
        notices: Sentences about files that were changed or left out.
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
    files: Sequence[str] = ()
    text_path: str = ""
    notices: Sequence[str] = ()

    @property
    def body_path(self) -> str:
        """The path of the file with the exact body of an HTTP reply, or "" if it has none."""
        return self.files[0] if self.status and self.files else ""

    @property
    def advice(self) -> str:
        """The instruction for a model whose call is still open."""
        needs_decision = self.state in ("held", "unknown")
        return f"{_WAIT_ADVICE}. {_SHOWN_ADVICE}" if needs_decision else _WAIT_ADVICE

    def check(self) -> None:
        """Raise `CallPendingError` or `CallError`, unless the call has succeeded."""
        if self.state in OPEN_STATES:
            problem = f"call {self.id[:8]}: {self.text.removesuffix('.')}"
            raise CallPendingError(problem, self.advice)
        if self.state != "done" or self.is_error:
            raise CallError(self)


class _ReplyDetails:
    status: int
    headers: Mapping[str, str]
    files: Sequence[str]
    notices: Sequence[str]


class TextReply(str, _ReplyDetails):
    """The text of a reply.

    Attributes:
        status: The HTTP status code, or 0.
        headers: The HTTP headers about paging, waiting and versions, such as `etag`.
        files: The paths of its files, which the turn can read or attach.
        notices: Sentences about files that were changed or left out.
    """


class BytesReply(bytes, _ReplyDetails):
    """The body of an HTTP reply that is no text. It has the attributes of `TextReply`."""


def read_body(result: CallResult) -> TextReply | BytesReply:
    """Return the body of a successful call's reply."""
    body: TextReply | BytesReply = TextReply(result.text)
    if result.body_path and not result.text:
        with open(result.body_path, "rb") as file:
            body = BytesReply(file.read())
    body.status, body.headers = result.status, dict(result.headers)
    body.files, body.notices = tuple(result.files), tuple(result.notices)
    return body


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
        text = result.text or " ".join(result.notices)
        super().__init__(format_failure(result.status, text) if is_reply else text)
        self.state = result.state
        self.status = result.status
        self.text = result.text


def format_failure(status: int, body: str) -> str:
    """Return the text of a reply that reports an error. `status` is 0 for MCP."""
    code = f" (HTTP {status})" if status else ""
    return f"The server reports an error{code}: {body}"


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
