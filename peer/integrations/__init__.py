"""Connections to other programs: MCP, agent hooks, A2A and notifications."""
