"""The MCP servers that `tools` in `.peer.toml` requests for a task's agent.

`definitions` finds out how to start a server, `approvals` whether this machine's owner permits it,
and `offers` which members do. `peer.worker.tool_servers` runs the approved ones.
"""
