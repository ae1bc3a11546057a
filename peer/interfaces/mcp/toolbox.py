"""Collect the parts of an MCP server from the core and the extensions.

A server is of the kind `turn`, `task` or `session`. For its kind, each manifest's `tools` may name
a function that takes the `Toolbox`. These run in the order of the manifests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, TypeVar

from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.home.version import VERSION
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.runner import RawTool, ToolRunner, make_raw_tool, make_strict_tool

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
        self._raw_tools: dict[str, RawTool] = {}
        self._shared: dict[type, Any] = {}

    @cached_property
    def agent_config(self) -> AgentConfig:
        """The configuration of a turn's agent, whose grants decide which tools it is offered."""
        return load_agent_config(self.runner.get_peer().local.home)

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

    def add_raw_tool(
        self,
        name: str,
        description: str,
        input_schema: Mapping[str, Any],
        call: Callable[[dict[str, Any]], dict[str, Any]],
    ) -> None:
        """Add a tool of a turn whose arguments and result are passed on unchecked.

        Args:
            name: The tool's name.
            description: Its description for the model.
            input_schema: The JSON Schema of its arguments.
            call: Takes the arguments, and returns an MCP result with `content` and `isError`. It
                runs in a thread of its own, and must limit its own duration.
        """
        self._raw_tools[name] = RawTool(name, description, input_schema, call)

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
            tools=[*tools, *map(make_raw_tool, self._raw_tools.values())],
            version=VERSION,
            log_level=None,
        )
        for finish in self.finishers:
            finish(server)
        return server
