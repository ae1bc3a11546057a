"""The transport of an agent's connections to MCP servers.

- `transport` makes each call at most once, in a `session` that it opens again after a failure.
- `local` starts a server's program, and `remote` reaches a URL. `oauth` keeps the owner's login.
- `definition` checks and describes these connections, and `importing` reads a `.mcp.json`.

Those of the first two items load the MCP SDK, and are imported only to open a connection.
"""
