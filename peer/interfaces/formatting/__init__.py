"""Text output shared by the command line and the MCP server."""
