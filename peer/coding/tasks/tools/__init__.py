"""The MCP tools for running, submitting and reading tasks."""
