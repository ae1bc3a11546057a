"""Exchange the program-specific parts of MCP messages with the session's waker."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from peer.engines.interface.waker import Waker

if TYPE_CHECKING:
    from mcp.server.context import CallNext, HandlerResult, ServerRequestContext

# The program and its own id of the session that made the current request, if it names one.
CALLING_SESSION: ContextVar[tuple[str, str] | None] = ContextVar("calling_session", default=None)


class WakerMiddleware:
    """Announces the waker's capabilities, and sets `CALLING_SESSION` during each request."""

    def __init__(self, waker: Waker) -> None:
        self._waker = waker

    async def __call__(
        self, ctx: ServerRequestContext[Any, Any], call_next: CallNext
    ) -> HandlerResult:
        """Handle one request or notification. The SDK fixes the names of the parameters."""
        waker = self._waker
        handle = waker.read_calling_session((ctx.params or {}).get("_meta") or {})
        token = CALLING_SESSION.set(None if handle is None else (waker.name, handle))
        try:
            result = await call_next(ctx)
        finally:
            CALLING_SESSION.reset(token)
        is_handshake = ctx.method in ("initialize", "server/discover")
        if is_handshake and isinstance(result, dict) and waker.get_server_capabilities():
            result["capabilities"]["experimental"] = waker.get_server_capabilities()
        return result
