"""Call HTTP APIs and MCP servers for an agent, which never sees their secrets.

transport    `Call`, `Reply`, and the interface of the code that reaches a service.
secrets      An agent's secrets: filled into its owner's templates, and masked in replies.
paths        The one form of an HTTP call that permission, the journal and the server all see.
http         The transport of an HTTP API.
mcp_client   The transport of an MCP server.
store        The changing calls.
results      The result of a call, and its errors.
permissions  The patterns of `allow`, and the approvals for good.
states       A call's state, with its journal entry and the cause that awaits it.
approvals    The owner's decisions, and the notices about unknown calls and broken connections.
actions      The calls that a message reports to its reader.
doubt        The calls that the agent may have made without knowing it.
calls        The rules by which a call is made, replayed or held.
gateway      Those rules, served by a turn's process to its command, function or engine.
withdrawal   A turn's withdrawal of a held call.
"""
