"""The Python API, the command line, the MCP server and the dashboard, and their views."""
