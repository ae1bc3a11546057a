"""Turn plain functions into MCP tools, and run them in worker threads.

Each thread has its own `Peer`, so calls do not block each other. A call that hangs on the shared
folder is abandoned. The docstring of a handler is the description that the model reads, so it is
kept short and does not list every argument.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import wraps
from inspect import signature
from typing import TYPE_CHECKING, Any

import click

from peer.home.caller import UNREGISTERED, Caller, CallingTask
from peer.home.local_peer import LocalPeer, stat_identity_files
from peer.home.untrusted import escape_framing_tags
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import complete_hints
from peer.interfaces.formatting.output import format_os_error
from peer.interfaces.locator import Locator
from peer.service.daemon.upgrade import is_installation_replaced
from peer.trust.governance.secret_screening import refuse_secrets
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from mcp.server.mcpserver.tools import Tool


# A handler takes a `Peer` and the tool's arguments, and returns the lines of the result.
ToolHandler = Callable[..., Iterable[str]]

# Codex abandons a tool call after 60 s by default, so every call ends before that.
CALL_TIMEOUT_S = 55
MAX_WAIT_S = 45
POLL_INTERVAL_S = 0.5
_LAST_POLL_TIMEOUT_S = 10
MAX_ITEMS = 50
_OMITTED_KEYS = ("title", "description", "$defs")


class ToolCallError(Exception):
    """A call has failed for a reason that its message explains to the model."""


def describe_timeout() -> str:
    """Return the error of a call that is abandoned."""
    return (
        f"the call timed out after {CALL_TIMEOUT_S} s; the shared folder may be unresponsive. "
        "Check whether it took effect before repeating it: `peer message trace` or `peer status`"
    )


def call_handler(handler: ToolHandler, peer: Peer, arguments: Mapping[str, Any]) -> Iterable[str]:
    """Call a handler with a model's arguments, unless they contain a secret."""
    text = "\n".join(map(str, arguments.values()))
    refuse_secrets(peer.local, text, "the call", is_public=False)
    return handler(peer, **arguments)


def make_strict_tool(handler: Callable[..., Awaitable[str]]) -> Tool:
    """Create a tool that rejects unknown arguments, which the SDK would silently ignore."""
    from mcp.server.mcpserver.tools import Tool

    tool = Tool.from_function(handler, structured_output=False)
    arguments = tool.fn_metadata.arg_model
    arguments.model_config["extra"] = "forbid"
    arguments.model_rebuild(force=True)
    tool.description = " ".join(tool.description.split())
    tool.parameters = _compact_schema(tool.parameters, tool.parameters.get("$defs", {}))
    return tool


def _compact_schema(schema: dict[str, Any], definitions: dict[str, Any]) -> dict[str, Any]:
    """Inline a JSON schema's references, and drop what costs tokens but tells a model nothing."""
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rpartition("/")[2]]
    compact = {key: value for key, value in schema.items() if value and key not in _OMITTED_KEYS}
    if "items" in schema:
        compact["items"] = _compact_schema(schema["items"], definitions)
    if "properties" in schema:
        compact["properties"] = {
            name: _compact_schema(value, definitions)
            for name, value in schema["properties"].items()
        }
    return compact


class ToolRunner:
    """Runs MCP tool handlers in worker threads, each of which has its own `Peer`.

    Attributes:
        precondition: Called before each handler. It raises `SomaError` to refuse the call.
        on_open: Called with the peer before each use. It may change the peer's `caller`.
        calling_task: The task whose agent calls the tools, if any.
        reopen_agent: Opens a simulated agent for the calling thread, in place of the selected peer.
    """

    def __init__(
        self, locator: Locator, get_session_id: Callable[[], int] = lambda: UNREGISTERED
    ) -> None:
        """Create a runner for the selected peer. `get_session_id` names the calling session."""
        self._locator = locator
        self._get_session_id = get_session_id
        self._context = click.get_current_context(silent=True)  # A turn's process has none.
        self._thread_state = threading.local()
        self.precondition: Callable[[], None] = lambda: None
        self.on_open: Callable[[Peer], None] = lambda peer: None
        self.calling_task: CallingTask | None = None
        self.reopen_agent: Callable[[], LocalPeer] | None = None

    async def run_handler(self, handler: ToolHandler) -> str:
        """Run a handler in a worker thread and return its output lines as one text.

        Raises:
            ToolError: The handler failed or did not finish within `CALL_TIMEOUT_S`.
        """
        from anyio import fail_after, to_thread
        from mcp.server.mcpserver.exceptions import ToolError

        try:
            with fail_after(CALL_TIMEOUT_S):
                return await to_thread.run_sync(self.run_in_thread, handler, abandon_on_cancel=True)
        except TimeoutError as error:
            raise ToolError(describe_timeout()) from error
        except ToolCallError as error:
            raise ToolError(str(error)) from error

    async def wait_until(self, condition: Callable[[Peer], bool], wait_s: int) -> bool:
        """Poll a condition at least once, without occupying a thread between the polls.

        Args:
            condition: It must consume nothing, because a poll that hangs is abandoned.
            wait_s: The time after which to give up. At most `MAX_WAIT_S` is used.

        Returns:
            Whether the condition was met.

        Raises:
            ToolError: The condition failed.
        """
        from anyio import current_time, move_on_after, sleep

        def poll(peer: Peer) -> list[str]:
            return ["met"] if condition(peer) else []

        wait_s = min(max(wait_s, 0), MAX_WAIT_S)
        deadline_s = current_time() + wait_s
        with move_on_after(wait_s + _LAST_POLL_TIMEOUT_S):
            while not await self.run_handler(poll):
                if current_time() >= deadline_s:
                    return False
                await sleep(POLL_INTERVAL_S)
            return True
        return False

    def run_in_thread(self, handler: ToolHandler) -> str:
        """Run a handler with this thread's peer, and return its output lines as one text.

        Raises:
            ToolCallError: The handler has raised an expected error.
        """
        if is_installation_replaced():
            raise ToolCallError(
                "soma-network was upgraded or removed, so this call did nothing; ask your user"
                " to restart this session, or its MCP server `peer`"
            )
        with self._context.scope(cleanup=False) if self._context else nullcontext():
            try:
                self.precondition()
                lines = [
                    line if output.MARGIN in line else complete_hints(line)
                    for line in handler(self.get_peer())
                ]
            except SomaError as error:
                raise ToolCallError(output.sanitize_line(complete_hints(str(error)))) from error
            except OSError as error:
                raise ToolCallError(
                    output.sanitize_line(complete_hints(format_os_error(error)))
                ) from error
        return escape_framing_tags(click.unstyle("\n".join(lines)))

    def get_peer(self) -> Peer:
        """Return this thread's `Peer`, reopening it if its database, key or settings changed."""
        if lent := getattr(self._thread_state, "lent", None):
            self._thread_state.peer = lent
        elif self.reopen_agent is None:
            folder, identity = self._locator.identity()
            files = stat_identity_files(folder)
            if getattr(self._thread_state, "files", None) != files:
                self._thread_state.peer = Peer(folder, identity)
                self._thread_state.files = files
        elif not hasattr(self._thread_state, "files"):
            self._thread_state.peer = Peer.from_local(self.reopen_agent())
            self._thread_state.files = []
        peer: Peer = self._thread_state.peer
        peer.caller = Caller(self._get_session_id(), task=self.calling_task)
        self.on_open(peer)
        return peer

    @contextmanager
    def lend_peer(self, local: LocalPeer) -> Iterator[None]:
        """Let this thread use a peer that is open already, and leave it open after the block."""
        self._thread_state.lent = Peer.from_local(replace(local))
        try:
            yield
        finally:
            del self._thread_state.lent

    def close_peer(self) -> None:
        """Close this thread's `Peer`, if it has one."""
        if vars(self._thread_state).pop("files", None) is not None:
            self._thread_state.peer.close()

    def make_tool(self, handler: ToolHandler) -> Tool:
        """Wrap a handler as an MCP tool with the same name, docstring and arguments.

        The handler's first parameter, the peer, is supplied by the runner and hidden from the
        client.
        """

        @wraps(handler)
        async def call(**arguments: Any) -> str:
            return await self.run_handler(lambda peer: call_handler(handler, peer, arguments))

        handler_signature = signature(handler, eval_str=True)
        _, *tool_parameters = handler_signature.parameters.values()
        call.__signature__ = handler_signature.replace(parameters=tool_parameters)  # type: ignore[attr-defined]
        return make_strict_tool(call)


def check_range(name: str, value: int, minimum: int, maximum: int) -> int:
    """Return `value`, or raise `UsageError` if it is out of range."""
    if not minimum <= value <= maximum:
        raise UsageError(f"{name} must be from {minimum} to {maximum}, not {value}")
    return value
