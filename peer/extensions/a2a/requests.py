"""Parse and validate the JSON-RPC requests of an A2A client, and define the protocol's errors."""

from __future__ import annotations

import hashlib
from enum import IntEnum
from typing import Any, NamedTuple

import orjson

from peer.extensions.a2a.ledger import Kind, list_kinds
from peer.home.text import Row


class ErrorCode(IntEnum):
    """The error codes of JSON-RPC 2.0 and of A2A 1.0."""

    PARSE_ERROR = -32700
    INVALID_REQUEST = -32600
    METHOD_NOT_FOUND = -32601
    INVALID_PARAMS = -32602
    INTERNAL_ERROR = -32603
    TASK_NOT_FOUND = -32001
    TASK_NOT_CANCELABLE = -32002
    PUSH_NOT_SUPPORTED = -32003
    UNSUPPORTED_OPERATION = -32004
    CONTENT_TYPE_NOT_SUPPORTED = -32005
    VERSION_NOT_SUPPORTED = -32009


class RpcError(Exception):
    """A failed call. Its text is sent to the client, so it names nothing on this machine."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code

    def to_response(self, call_id: object) -> Row:
        """Return the JSON-RPC response to the call with an id."""
        error = {"code": int(self.code), "message": str(self)}
        return {"jsonrpc": "2.0", "id": call_id, "error": error}


class Call(NamedTuple):
    """A JSON-RPC request. `id` is echoed in the response."""

    id: object
    method: str
    params: Row


class Submission(NamedTuple):
    """The content of a `SendMessage` call.

    Attributes:
        text: The text parts, joined by newlines.
        kind: Whether a new request is a message or an agent task.
        task_id: The A2A task that it continues, or "".
        context_id: The conversation that it continues, or "".
        digest: A hash that is equal for repetitions of the call, or "" without a `messageId`.
    """

    text: str
    kind: Kind
    task_id: str
    context_id: str
    digest: str


def parse_call(data: bytes) -> Call:
    """Parse a request body, or raise RpcError."""
    try:
        request = orjson.loads(data)
    except orjson.JSONDecodeError as error:
        raise RpcError(ErrorCode.PARSE_ERROR, "the body is not valid JSON") from error
    if not (
        isinstance(request, dict)
        and isinstance(request.get("method"), str)
        and isinstance(request.get("id"), str | int | float | None)
        and isinstance(request.get("params"), dict | None)
    ):
        raise RpcError(ErrorCode.INVALID_REQUEST, "the body must be one JSON-RPC 2.0 request")
    return Call(request.get("id"), request["method"], request.get("params") or {})


def get_field[T](parent: Row, name: str, default: T) -> T:
    """Return an optional field, or raise RpcError unless it has the type of its default."""
    value: Any = parent.get(name)
    if value is None:
        return default
    if type(value) is not type(default):
        raise RpcError(ErrorCode.INVALID_PARAMS, f"`{name}` has the wrong type")
    return value


def get_options(call: Call) -> Row:
    """Return the object that holds a call's `historyLength` and `returnImmediately`."""
    if call.method != "SendMessage":
        return call.params
    return get_field(call.params, "configuration", Row())


def parse_submission(params: Row, member: str, default_kind: Kind) -> Submission:
    """Parse the parameters of a `SendMessage` call.

    Args:
        params: The parameters.
        member: The recipient's name.
        default_kind: The kind of a request whose metadata selects no skill.

    Raises:
        RpcError: The message is malformed, or has parts other than text.
    """
    message = get_field(params, "message", Row())
    parts = get_field(message, "parts", list[Any]())
    if not parts or not all(isinstance(part, dict) for part in parts):
        raise RpcError(ErrorCode.INVALID_PARAMS, "`message.parts` must list at least one part")
    if not all("text" in part for part in parts):
        raise RpcError(ErrorCode.CONTENT_TYPE_NOT_SUPPORTED, "only text parts are supported")
    text = "\n".join(get_field(part, "text", "") for part in parts)
    metadata = get_field(params, "metadata", Row()) | get_field(message, "metadata", Row())
    skill = get_field(metadata, "skill", str(default_kind))
    if skill not in list_kinds():
        choices = " or ".join(f"`{kind}`" for kind in list_kinds())
        raise RpcError(ErrorCode.INVALID_PARAMS, f"unknown skill; use {choices}")
    task_id = get_field(message, "taskId", "")
    context_id = get_field(message, "contextId", "")
    message_id = get_field(message, "messageId", "")
    content = orjson.dumps([member, message_id, text, skill, task_id, context_id])
    digest = hashlib.sha256(content).hexdigest()[:32] if message_id else ""
    return Submission(text, "task" if skill == "task" else "message", task_id, context_id, digest)
