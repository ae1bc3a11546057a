"""Assemble the tools of the MCP servers of sessions and tasks. Each loads only its own."""

from __future__ import annotations

from peer.interfaces.mcp.toolbox import Toolbox


def add_session_tools(toolbox: Toolbox) -> None:
    """Add the tools of an interactive session."""
    from peer.coding.code import tools as code_tools
    from peer.coding.delegation.tools import team_tools
    from peer.coding.handoff import tools as handoff_tools
    from peer.coding.sessions.tools import server

    server.add_tools(toolbox)
    team_tools.add_tools(toolbox)
    code_tools.add_tools(toolbox)
    handoff_tools.add_tools(toolbox)


def add_task_tools(toolbox: Toolbox) -> None:
    """Add the tools of a task's agent."""
    from peer.coding.delegation.tools import agent_tools
    from peer.coding.tasks.tools import task_tools

    task_tools.add_tools(toolbox)
    agent_tools.add_tools(toolbox)
