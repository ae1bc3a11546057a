"""The MCP tools with which a session uses tasks, and further tools for the agent of a task."""
