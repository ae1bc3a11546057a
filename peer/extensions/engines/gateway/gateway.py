"""The process that connects to a run's approved MCP servers and guards access to them.

It reads its job from stdin, so that no command line or file holds a secret. It starts the servers,
prints one line with their errors, and serves a private socket until stdin is closed.

Only tool calls pass, and recognisable secrets are masked in every reply. A server gets no way to
ask for anything in return. One that crashes is started again for the next turn.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import json
import logging
import math
import os
import re
import sys
from collections import deque
from concurrent.futures import CancelledError
from contextlib import AsyncExitStack, suppress
from multiprocessing.connection import Listener
from threading import Thread
from typing import TYPE_CHECKING, Any

from peer.extensions.engines.gateway.gateway_client import MAX_MESSAGE_BYTES, build_error_result
from peer.home.secrets import SecretDetector

if TYPE_CHECKING:
    from mcp import Client

Json = dict[str, Any]
MAX_TOOLS = 100  # Some model APIs accept 128, including the agent's own.
START_TIMEOUT_S = 180  # The command may first download the server, as `npx` does.
CALL_TIMEOUT_S = 120
_MAX_PAGES = 20
_BACKLOG = 64
_STOP_TIMEOUT_S = 5
_SSE_SILENCE_S = 24 * 3600
_MAX_PARALLEL_CALLS = 8
_MAX_NAME_CHARS = 52  # Model APIs accept 64, and agent programs add a prefix.
_MAX_TEXT_CHARS = 2_000
_MAX_LISTING_BYTES = 512 * 1024
_MAX_STDERR_BYTES = 16 * 1024


class _Upstream:
    """The connection to one server.

    Attributes:
        name: The server's name.
        tools: Its tools, as it has listed them.
        instructions: Its advice on using them.
    """

    def __init__(self, name: str, job: Json) -> None:
        self.name = name
        self.tools: list[Json] = []
        self.instructions = ""
        self._job = job
        self._client: Client | None = None
        self._session: asyncio.Task[None] | None = None
        self._is_stopping = asyncio.Event()
        self._stderr = deque[int](maxlen=_MAX_STDERR_BYTES)

    async def start(self) -> str:
        """Connect, and return the reason for a failure, or ""."""
        ready = asyncio.get_running_loop().create_future()
        self._session = session = asyncio.create_task(self._run_session(ready))
        await asyncio.wait([ready, session], return_when=asyncio.FIRST_COMPLETED)
        return "" if ready.done() else self._describe_failure(session.exception())

    async def stop(self) -> None:
        """End the server."""
        self._client = None
        self._is_stopping.set()
        if self._session:
            await asyncio.gather(self._session, return_exceptions=True)

    async def call_tool(self, tool: str, arguments: Json | None) -> Json:
        """Return the result of a call, which describes any failure."""
        if (client := self._client) is None:
            return build_error_result(f"The server {self.name} is down; continue without it.")
        call = asyncio.wait_for(client.call_tool(tool, arguments), CALL_TIMEOUT_S)
        [result] = await asyncio.gather(call, return_exceptions=True)
        if not isinstance(result, BaseException):
            reply = result.model_dump(mode="json", by_alias=True, exclude_none=True)
            structured = {"type": "text", "text": json.dumps(reply.get("structuredContent", {}))}
            return {"content": reply["content"] or [structured], "isError": bool(result.is_error)}
        return build_error_result(
            f"The server {self.name} failed ({str(result) or type(result).__name__}). This call may"
            " have had an effect; check that before you repeat it."
        )

    async def _run_session(self, ready: asyncio.Future[None]) -> None:
        """Hold the connection, which the SDK must open and close in the same task."""
        import anyio
        from mcp import Client

        with anyio.fail_after(START_TIMEOUT_S) as scope:
            async with AsyncExitStack() as stack:
                # Some stdio servers exit or stay silent unless the handshake comes first.
                mode = "auto" if "url" in self._job and not self._job["sse"] else "legacy"
                client = Client(await self._open_transport(stack), mode=mode)
                await stack.enter_async_context(client)
                self.tools = await self._list_tools(client)
                self.instructions = client.instructions or ""
                scope.deadline = math.inf
                self._client = client
                ready.set_result(None)
                await self._is_stopping.wait()
                scope.deadline = anyio.current_time() + _STOP_TIMEOUT_S

    async def _open_transport(self, stack: AsyncExitStack) -> Any:
        from mcp.client import sse, stdio, streamable_http
        from mcp.shared._httpx_utils import create_mcp_http_client

        job = self._job
        if job.get("sse"):
            return sse.sse_client(job["url"], job["headers"], sse_read_timeout=_SSE_SILENCE_S)
        if "url" in job:
            http = await stack.enter_async_context(create_mcp_http_client(job["headers"]))
            return streamable_http.streamable_http_client(job["url"], http_client=http)
        reader, writer = os.pipe()
        Thread(target=self._read_stderr, args=(reader,), daemon=True).start()
        errors = stack.enter_context(os.fdopen(writer, "w", encoding="utf-8"))
        return stdio.stdio_client(stdio.StdioServerParameters(**job), errors)

    def _read_stderr(self, descriptor: int) -> None:
        while chunk := os.read(descriptor, _MAX_STDERR_BYTES):
            self._stderr.extend(chunk)
        os.close(descriptor)

    async def _list_tools(self, client: Client) -> list[Json]:

        tools = []
        cursor = None
        for _ in range(_MAX_PAGES):
            page = await client.list_tools(cursor=cursor)
            tools += page.tools
            if not (cursor := page.next_cursor):
                break
        return [
            {"name": name, "description": tool.description or "", "inputSchema": tool.input_schema}
            for name, tool in {tool.name: tool for tool in tools}.items()
        ]

    def _describe_failure(self, error: BaseException | None) -> str:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, TimeoutError):
            return f"it did not answer within {START_TIMEOUT_S} s"
        lines = bytes(self._stderr).decode(errors="replace").strip().splitlines()
        # The cause is usually surrounded by a stack trace.
        causes = [line for line in lines if re.search(r"error(:| )", line, re.IGNORECASE)]
        return " ".join((causes or lines)[-3:]) or str(error) or type(error).__name__


class _Gateway:
    """The tools of all servers, under the names that the agent sees."""

    def __init__(self, job: Json) -> None:
        self._servers = [_Upstream(*entry) for entry in job["servers"].items()]
        self._routes: dict[str, tuple[_Upstream, Json]] = {}

    async def start(self) -> Json:
        """Start the servers, and return the error of each by its name."""
        errors = await asyncio.gather(*(server.start() for server in self._servers))
        return {
            server.name: self._mask(error or self._add_routes(server))[:_MAX_TEXT_CHARS]
            for server, error in zip(self._servers, errors, strict=True)
        }

    async def stop(self) -> None:
        """End all servers."""
        await asyncio.gather(*(server.stop() for server in self._servers))

    def serve(self, listener: Listener, loop: asyncio.AbstractEventLoop) -> None:
        """Answer one request on each connection, until the process ends."""
        while True:
            try:
                connection = listener.accept()
            except OSError:
                return
            with connection, suppress(OSError, EOFError, ValueError, RuntimeError, CancelledError):
                request = json.loads(connection.recv_bytes(MAX_MESSAGE_BYTES))
                reply = asyncio.run_coroutine_threadsafe(self._answer(request), loop).result()
                connection.send_bytes(json.dumps(reply).encode())

    def _add_routes(self, server: _Upstream) -> str:
        if not server.tools:
            return "it has no tools"
        is_too_long = len(json.dumps(server.tools)) > _MAX_LISTING_BYTES
        if is_too_long or len(self._routes) + len(server.tools) > MAX_TOOLS:
            return "it has too many tools for a model; approve fewer servers"
        for tool in server.tools:
            full_name = f"{server.name}__{tool['name']}"
            name = re.sub(r"\W", "_", full_name, flags=re.ASCII)
            if len(name) > _MAX_NAME_CHARS or name in self._routes:
                suffix = hashlib.sha256(ascii(full_name).encode()).hexdigest()[:8]
                name = name[: _MAX_NAME_CHARS - len(suffix)] + suffix
            self._routes.setdefault(name, (server, tool))
        return ""

    async def _answer(self, request: Json) -> Json:
        if not request:
            advice = [
                f"\n\nThe server {server.name} says about its tools:\n"
                + self._mask(server.instructions)[:_MAX_TEXT_CHARS]
                for server in self._servers
                if server.instructions
            ]
            tools = [self._mask(tool) | {"name": name} for name, (_, tool) in self._routes.items()]
            return {"tools": tools, "instructions": "".join(advice)}
        if (route := self._routes.get(request["name"])) is None:
            return build_error_result("This tool is not approved.")
        if not isinstance(request["arguments"], dict | None):
            return build_error_result("The arguments are invalid; pass an object.")
        server, tool = route
        result = await server.call_tool(tool["name"], request["arguments"])
        if len(json.dumps(result)) > MAX_MESSAGE_BYTES:
            return build_error_result("The result is too large; ask for less.")
        return dict(self._mask(result))

    def _mask(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {key: self._mask(item) for key, item in value.items()}
        if isinstance(value, list):
            return list(map(self._mask, value))
        return SecretDetector().mask(value) if isinstance(value, str) else value


async def _run_gateway() -> None:
    job = json.loads(sys.stdin.buffer.readline())
    gateway = _Gateway(job)
    with Listener(job["address"], backlog=_BACKLOG) as listener:
        try:
            report = await gateway.start()
            arguments = (listener, asyncio.get_running_loop())
            for _ in range(_MAX_PARALLEL_CALLS):
                Thread(target=gateway.serve, args=arguments, daemon=True).start()
            sys.stdout.write(f"{json.dumps(report)}\n")
            sys.stdout.flush()
            await asyncio.to_thread(sys.stdin.buffer.read)
        finally:
            await gateway.stop()


if __name__ == "__main__":
    logging.disable()  # The SDK would log URLs and invalid output, which may hold secrets.
    # Scanning the SDK's many classes for garbage would slow down the start and the exit.
    gc.set_threshold(50_000, 20, 100)
    asyncio.run(_run_gateway())
    gc.freeze()
