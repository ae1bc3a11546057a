"""The MCP servers that `tools` in `.peer.toml` requests for a task's agent.

`approvals` finds out whether this machine's owner permits a server, and `offers` which members do.
`peer.extensions.tasks.worker.tool_servers` runs the approved ones.
"""
