"""Call the tools of one MCP server, each call at most once."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

from peer.agents.connections.fields import load_json
from peer.agents.connections.login import run_login
from peer.agents.connections.mcp_client.local import start_local_server
from peer.agents.connections.mcp_client.login import discover_authorization
from peer.agents.connections.mcp_client.oauth import LoginDemandError
from peer.agents.connections.mcp_client.remote import RemoteServer
from peer.agents.connections.mcp_client.session import Server, Session, SessionLostError
from peer.agents.connections.transport import Call, LoginPrompt, NotSentError, Reply, ToolListing
from peer.agents.definition.config import Connection
from peer.home.local_peer import LocalPeer, open_peer


class McpTransport:
    """The `ServerTransport` of a connection with `mcp_command` or `mcp_url`.

    It starts nothing before its first use. A server that has died, or has forgotten the session, is
    started or reached again before the next call.
    """

    def __init__(self, agent: LocalPeer, host: LocalPeer, connection: Connection) -> None:
        self._agent = agent
        self._host = host
        self._connection = connection
        self._session: Session | None = None

    def connect(self) -> ToolListing:
        """Open a session unless one is open, and return the tools. See `Transport`."""
        return self._open_session().wait_until_open()

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Call a tool. MCP has no place for the key. See `Transport`."""
        data = check_arguments(call.data)
        try:
            return self._open_session().call_tool(call.method, data)
        except SessionLostError:  # The server has not looked at the call (SERVER-13).
            self.close()
        return self._open_session().call_tool(call.method, data)

    def log_in(self, prompt: LoginPrompt) -> None:
        """Let the owner log in, even if an earlier login works. See `ServerTransport`."""
        challenge = None
        try:
            self.connect()
        except LoginDemandError as demand:
            challenge = demand.challenge
        except NotSentError:
            pass  # A new login may help, or else it fails with its own reason.
        self.close()
        discover = partial(discover_authorization, self._agent, self._connection, challenge)
        run_login(self._agent, self._connection, prompt, discover)

    def close(self) -> None:
        """End the session and any program."""
        if self._session:
            self._session.stop()

    def _open_session(self) -> Session:
        if not (self._session and self._session.is_alive()):
            self.close()
            self._session = Session(partial(open_server, self._agent, self._host, self._connection))
            self._session.wait_until_open()
        return self._session


@contextmanager
def open_server(agent: LocalPeer, host: LocalPeer, connection: Connection) -> Iterator[Server]:
    """Yield a connection's server to the thread of a `Session`, and then end any program."""
    with reopen_peer(agent) as own_agent:
        if connection.mcp_url:
            yield RemoteServer(own_agent, connection)
            return
        with (
            reopen_peer(host) as own_host,
            start_local_server(own_agent, own_host, connection) as server,
        ):
            yield server


@contextmanager
def reopen_peer(peer: LocalPeer) -> Iterator[LocalPeer]:
    """Yield a peer for the current thread, because a database serves only its own."""
    assert peer.folder is not None
    copy = open_peer(
        peer.folder, peer.identity, clock=peer.clock, entropy=peer.entropy, defer_key=True
    )
    with closing(copy.home):
        yield copy


def check_arguments(data: str) -> str:
    """Return the arguments of a tool, or raise `NotSentError` if they are no JSON object."""
    try:
        arguments = load_json(data or "{}")
        data.encode()
    except ValueError, RecursionError:
        arguments = None
    if not isinstance(arguments, dict):
        raise NotSentError("the arguments of a tool must be a JSON object")
    return data or "{}"
