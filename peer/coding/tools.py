"""Assemble the tools of the MCP servers of sessions and tasks. Each loads only its own."""

from __future__ import annotations

from peer.interfaces.mcp.toolbox import Toolbox


def add_session_tools(toolbox: Toolbox) -> None:
    """Add the tools of an interactive session."""
    from peer.coding.delegation.tools import outcomes, team_tools
    from peer.coding.delegation.tools.task_access import TaskAccess
    from peer.coding.handoff.tools import HandoffTool
    from peer.coding.sessions.tools import server

    outcomes.add_tools(toolbox)
    server.add_tools(toolbox)
    team_tools.add_tools(toolbox)
    toolbox.add(HandoffTool(toolbox[TaskAccess]).hand_off)


def add_task_tools(toolbox: Toolbox) -> None:
    """Add the tools of a task's agent."""
    from peer.coding.delegation.tools import agent_tools
    from peer.coding.tasks.tools import task_tools

    task_tools.add_tools(toolbox)
    agent_tools.add_tools(toolbox)
