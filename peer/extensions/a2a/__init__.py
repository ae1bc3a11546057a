"""Let a client of the Agent2Agent (A2A) protocol, version 1.0, send messages and tasks to peers.

The client acts as one peer, the *gateway*. Each of its requests becomes an ordinary message or task
from the gateway to another member, which applies its usual permissions, approvals and budgets. The
gateway never runs such a task itself, and is never a steward's mailbox (WEB-2, WEB-5). Tasks are
offered only if an extension runs them (`peer.interfaces.gateway`).

`cards` describes the members, `rpc` executes calls, `ledger` records the client's requests, which
are all that it can read, `tasks` converts them to A2A tasks, and `sync` ticks while the client
waits. `peer.extensions.a2a.server` is the HTTP server.
"""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    options = {"web": "web_options:options"}
