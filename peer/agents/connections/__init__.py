"""Call HTTP APIs, MCP servers and mailboxes for an agent, which never sees their secrets.

transport    `Call`, `Reply`, and the interface of the code that reaches a service.
secrets      An agent's secrets: filled into its owner's templates, and masked in replies.
login_store  The tokens of each OAuth login, in a file among those secrets.
oauth        The current access token of a login, which it refreshes.
login        The owner's login in a browser.
fields       The decoded values of a call, and the owner's corrections of them.
paths        The one form of a call that permission, the journal and the server all see.
bodies       The bytes of HTTP bodies: compression, types and forms.
http         The transport of an HTTP API.
mcp_client   The transport of an MCP server.
kept_servers The local MCP servers that are running, and the rules for keeping their state.
store        The changing calls.
uploads      The copies of the files that calls send, and their references.
reply_files  The files of a reply, on their way to the turn that gets it.
results      The result of a call, and its errors.
permissions  The identity of a connection, and the patterns for a call's target.
matching     The pure function that decides whether a rule lets a call pass.
rules        The use of each rule, and the rule that an approval for good adds.
rule_approvals  The rules in the list of approvals, where the owner revokes them.
mail         The mails that an agent knows, their threads, and the limits of rules for them.
states       A call's state, with its journal entry and the cause that awaits it.
approvals    The owner's decisions, and the notices about unknown calls and broken connections.
actions      The calls that a message reports to its reader.
failures     The calls that have not succeeded, and so need the owner's attention.
doubt        The calls that no rule covers, because they may be repeated or corrected.
fetching     The newest input of a request, before one of its changing calls.
calls        The steps by which a call is made, replayed or held.
mailbox      The transport of a mailbox, and the polls for new mail.
clients      The client and the transport for each kind of connection.
gateway      Those steps, served by a turn's process to its command, function or engine.
withdrawal   A turn's withdrawal of a held call.
"""
