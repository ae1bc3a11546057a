"""Derive the MCP tools of operations."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any

from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import sanitize_line, unstyle
from peer.interfaces.mcp.runner import ToolHandler
from peer.interfaces.operation import (
    IdLine,
    Operation,
    Result,
    ServerKind,
    Tool,
    list_tool_operations,
)
from peer.interfaces.parameters import Parameter


def list_operation_handlers(kind: ServerKind, *, is_alone: bool = False) -> list[ToolHandler]:
    """Return a handler for each operation that has a kind of server among its callers.

    A caller that `is_alone` gets no tool with `needs_others`.
    """
    return [
        _build_handler(each, kind)
        for each in list_tool_operations(kind)
        if not (is_alone and _find_tool(each, kind).needs_others)
    ]


def _find_tool(operation: Operation[Any, ..., Any], kind: ServerKind) -> Tool:
    return next((each for each in operation.tools if kind in each.servers), Tool(()))


def _build_handler(operation: Operation[Any, ..., Any], kind: ServerKind) -> ToolHandler:
    """Return the handler of an operation's tool for a kind of server.

    A parameter with several values becomes one text, in which spaces or commas separate them.
    """
    tool = _find_tool(operation, kind)
    by_name = {
        each.name: each
        for each in operation.parameters
        if not (each.details.is_user_only or each.details.is_path)
    }
    parameters = [by_name[name] for name in tool.parameters.split() or by_name]

    def handler(peer: Peer, **given: Any) -> Iterator[str]:
        arguments = {**tool.defaults, **operation.read_fields(given)}
        return format_tool_result(operation.run(operation.get_subject(peer), arguments, kind))

    def get_default(parameter: Parameter) -> object:
        if tool.parameters and not parameter.is_option and parameter.default is None:
            return inspect.Parameter.empty
        return None if parameter.default == () else parameter.default

    declared = [
        inspect.Parameter(
            each.name,
            inspect.Parameter.KEYWORD_ONLY,
            default=tool.defaults.get(each.name, get_default(each)),
            annotation=str if each.is_multiple else each.kind,
        )
        for each in parameters
    ]
    subject = inspect.Parameter("peer", inspect.Parameter.POSITIONAL_ONLY)
    handler.__signature__ = inspect.Signature([subject, *declared])  # type: ignore[attr-defined]
    handler.__name__ = tool.name or operation.words.replace(" ", "_")
    helps = (f"{each.name}: {each.help}" for each in parameters if each.help)
    handler.__doc__ = tool.description or " ".join([operation.summary, *helps])
    return handler


def format_tool_result(result: Result[Any]) -> Iterator[str]:
    """Yield the text of a result for a model, with its warnings and any error."""
    lines = [*result.lines, *map(sanitize_line, result.list_problems())]
    ids = [line for line in lines if isinstance(line, IdLine)]
    first, *rest = [unstyle(line) for line in lines if not isinstance(line, IdLine)] or ["done"]
    yield f"{first}; id {' '.join(ids)}" if ids else first
    yield from rest
    result.confirm_shown()
