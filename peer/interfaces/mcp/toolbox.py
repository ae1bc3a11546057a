"""Collect the parts of an MCP server from the core and the extensions.

A server is of the kind `turn`, `task` or `session`. For its kind, each manifest's `tools` may name
a function that takes the `Toolbox`. These run in the order of the manifests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any

from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.home.version import VERSION
from peer.interfaces.locator import Locator
from peer.interfaces.mcp.runner import ToolRunner, make_strict_tool
from soma_protocol.records import record

if TYPE_CHECKING:
    from mcp.server import MCPServer


@record
class RawTool:
    """A tool with a JSON Schema, whose function takes the arguments and returns an MCP result."""

    description: str
    input_schema: Mapping[str, Any]
    call: Callable[[dict[str, Any]], dict[str, Any]]


class Toolbox:
    """The parts of one server.

    Attributes:
        locator: Selects the peer.
        runner: Runs the handlers.
        name: The server's name.
        instructions: Its advice for the model.
        handlers: The tools from `add`, by name.
        raw_tools: Those from `add_raw_tool`.
    """

    def __init__(self, locator: Locator, runner: ToolRunner) -> None:
        self.locator = locator
        self.runner = runner
        self.name = "peer"
        self.instructions = ""
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.raw_tools: dict[str, RawTool] = {}
        self._shared: dict[type, Any] = {}

    @cached_property
    def agent_config(self) -> AgentConfig:
        """The configuration of a turn's agent, whose grants decide which tools it is offered."""
        return load_agent_config(self.runner.get_peer().local.home)

    def __getitem__[T](self, shared_type: type[T]) -> T:
        """Return this server's instance of a class, by which several tools share their state."""
        if shared_type not in self._shared:
            self._shared[shared_type] = shared_type()
        instance: T = self._shared[shared_type]
        return instance

    def add(self, *handlers: Callable[..., Any]) -> None:
        """Add tools. One that has the name of an earlier tool takes its place.

        Args:
            *handlers: Each is a `ToolHandler`, or a coroutine function that uses the runner itself.
                A turn's tools cannot be coroutine functions; `arguments` lists their types.
        """
        self.handlers |= {handler.__name__: handler for handler in handlers}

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
        self.raw_tools[name] = RawTool(description, input_schema, call)

    def build_server(self) -> MCPServer:
        """Build the server of a session or a task. This imports the MCP SDK, which is slow."""
        from mcp.server import MCPServer

        tools = [
            make_strict_tool(each) if iscoroutinefunction(each) else self.runner.make_tool(each)
            for each in self.handlers.values()
        ]
        return MCPServer(
            self.name,
            instructions=self.instructions or None,
            tools=tools,
            version=VERSION,
            log_level=None,
        )
