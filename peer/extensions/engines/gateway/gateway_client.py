"""Add the tools of a task's approved MCP servers to its own, by forwarding to the `gateway`.

Every engine already reaches the task's server, so none of them is told about the others.
"""

from __future__ import annotations

import asyncio
import json
from multiprocessing.connection import Client
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from mcp.server.context import CallNext, HandlerResult, ServerRequestContext

MAX_MESSAGE_BYTES = 4 * 1024 * 1024


def query_gateway(address: str, request: dict[str, Any]) -> dict[str, Any]:
    """Send a tool call, or an empty request for the list of tools, and return the reply.

    Raises:
        OSError: The gateway is not running.
        EOFError: It has closed the connection.
    """
    with Client(address) as connection:
        connection.send_bytes(json.dumps(request).encode())
        return dict(json.loads(connection.recv_bytes()))


def build_error_result(text: str) -> dict[str, Any]:
    """Return the result of a failed tool call."""
    return {"content": [{"type": "text", "text": text}], "isError": True}


class GatewayMiddleware:
    """Lists the gateway's tools after the server's own, and forwards their calls.

    Attributes:
        instructions: The servers' advice on using their tools.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        listing = query_gateway(address, {})
        self.instructions: str = listing["instructions"]
        self._tools: list[dict[str, Any]] = listing["tools"]

    async def __call__(
        self, ctx: ServerRequestContext[Any, Any], call_next: CallNext
    ) -> HandlerResult:
        """Handle one request or notification. The SDK fixes the names of the parameters."""
        call = {key: (ctx.params or {}).get(key) for key in ("name", "arguments")}
        if ctx.method == "tools/call" and any(tool["name"] == call["name"] for tool in self._tools):
            try:
                reply = await asyncio.to_thread(query_gateway, self._address, call)
            except (OSError, EOFError):
                reply = build_error_result("The tool cannot be reached; continue without it.")
            return reply | {"resultType": "complete"}
        result = await call_next(ctx)
        if ctx.method == "tools/list" and isinstance(result, dict):
            result["tools"] = [*result["tools"], *self._tools]
        return result
