"""Collect the parts of an MCP server from the core and the extensions.

A server is of the kind `turn`, `task` or `session`. For its kind, each manifest's `tools` may name
a function that takes the `Toolbox`. These run in the order of the manifests.
"""

from __future__ import annotations

from collections.abc import Callable
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, TypeVar

from peer.home.version import VERSION
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.runner import ToolRunner, make_strict_tool

if TYPE_CHECKING:
    from mcp.server import MCPServer

T = TypeVar("T")


class Toolbox:
    """The parts of one server.

    Attributes:
        locator: Selects the peer.
        runner: Runs the handlers.
        name: The server's name.
        instructions: Its advice for the model.
        finishers: Functions that add resources, prompts or middleware to the built server.
    """

    def __init__(self, locator: Locator, runner: ToolRunner) -> None:
        self.locator = locator
        self.runner = runner
        self.name = "peer"
        self.instructions = ""
        self.finishers: list[Callable[[MCPServer], None]] = []
        self._handlers: dict[str, Callable[..., Any]] = {}
        self._shared: dict[type, Any] = {}

    def __getitem__(self, shared_type: type[T]) -> T:
        """Return this server's instance of a class, by which several tools share their state."""
        if shared_type not in self._shared:
            self._shared[shared_type] = shared_type()
        instance: T = self._shared[shared_type]
        return instance

    def add(self, *handlers: Callable[..., Any]) -> None:
        """Add tools. One that has the name of an earlier tool takes its place.

        Args:
            *handlers: Each is a `ToolHandler`, or a coroutine function that uses the runner itself.
        """
        self._handlers |= {handler.__name__: handler for handler in handlers}

    def build_server(self) -> MCPServer:
        """Build the server. This imports the MCP SDK, which is slow."""
        from mcp.server import MCPServer

        tools = [
            make_strict_tool(each) if iscoroutinefunction(each) else self.runner.make_tool(each)
            for each in self._handlers.values()
        ]
        server = MCPServer(
            self.name,
            instructions=self.instructions or None,
            tools=tools,
            version=VERSION,
            log_level=None,
        )
        for finish in self.finishers:
            finish(server)
        return server
