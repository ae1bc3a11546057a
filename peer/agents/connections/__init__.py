"""Call HTTP APIs and MCP servers for an agent, which never sees their secrets."""
