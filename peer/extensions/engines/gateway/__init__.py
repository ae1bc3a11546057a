"""Give an agent guarded access to the MCP servers that the user has approved."""
