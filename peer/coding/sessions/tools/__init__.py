"""The MCP tools of an interactive session."""
