"""Share a request's local server between processes, and keep it running while a call waits.

`kept_servers.py` has the rules. The first process that needs a server runs its `Keeper` in threads,
so a turn without a held call starts no further process. Every client, including that process,
reaches the keeper through a private socket, and begins with the token in its record.

A keeper has one session in its life. So a record stands for one state of the server, and a server
that is started again has a new record. Permission, the journal and masking stay with the client.
"""

from __future__ import annotations

import hmac
import json
import os
from base64 import b64decode, b64encode
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing.connection import Client, Listener
from threading import Event, Lock, Thread
from typing import TYPE_CHECKING, Any

from peer.agents.connections import kept_servers
from peer.agents.connections.kept_servers import ServerRecord
from peer.agents.connections.mcp_client.session import CALL_TIMEOUT_S, START_TIMEOUT_S, Session
from peer.agents.connections.mcp_client.transport import (
    McpTransport,
    check_arguments,
    open_server,
    reopen_peer,
)
from peer.agents.connections.transport import (
    Call,
    NoReplyError,
    NotSentError,
    Reply,
    ReplyFile,
    ToolListing,
)
from peer.agents.definition.config import Connection
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.unix_sockets import open_private_address
from soma_protocol.errors import SomaError

if TYPE_CHECKING:  # Windows has a class of its own, with this base.
    from multiprocessing.connection import _ConnectionBase as Channel

_START_LOCK = "start.lock"  # Two processes must not each start a server for the same request.
_CHECK_INTERVAL_S = 2
_BACKLOG = 16
_GREETING_TIMEOUT_S = 10
_MAX_GREETING_BYTES = 1_024
_REPLY_TIMEOUT_S = START_TIMEOUT_S + CALL_TIMEOUT_S  # A call may wait for another client's call.
_CONNECT_ATTEMPTS = 3
_ERRORS = {kind.__name__: kind for kind in (NotSentError, NoReplyError)}


class Keeper:
    """A running server, and the threads that serve its clients and decide when it ends."""

    def __init__(
        self, agent: LocalPeer, session: Session, record: ServerRecord, listener: Listener
    ) -> None:
        self._agent = agent
        self._session = session
        self._record = record
        self._listener = listener
        self._client_pids: list[int] = []
        self._clients_lock = Lock()
        self._call_lock = Lock()
        self._ending = Event()
        self._ended = Event()

    def run(self, resources: ExitStack) -> None:
        """Serve until the server is not needed. Then end it, and release its slot and socket."""
        with resources:
            resources.callback(self._ended.set)
            resources.callback(self._session.stop)
            acceptor = Thread(target=self._accept_clients, daemon=True)
            acceptor.start()
            try:
                with suppress(SomaError, OSError), reopen_peer(self._agent) as agent:
                    while not self._ending.wait(_CHECK_INTERVAL_S):
                        self._check_need(agent)
                        if not self._has_clients() and not self._session.is_alive():
                            self._end()
            finally:
                self._end()
                with suppress(OSError):
                    Client(self._record.address).close()  # This wakes the acceptor.
                acceptor.join(_CHECK_INTERVAL_S)

    def _has_clients(self) -> bool:
        ignored_pid = os.getpid() if kept_servers.own_work_ended.is_set() else None
        return any(pid != ignored_pid for pid in tuple(self._client_pids))

    def _check_need(self, agent: LocalPeer) -> None:
        with self._clients_lock:
            is_withdrawn = kept_servers.load_record(self._record.path) != self._record
            if is_withdrawn or not (
                self._has_clients() or kept_servers.is_server_needed(agent, self._record)
            ):
                self._end()

    def _end(self) -> None:
        if not self._ending.is_set():  # Later, the slot may have another keeper's record.
            kept_servers.delete_record(self._record.path)
            self._ending.set()

    def _accept_clients(self) -> None:
        while not self._ending.is_set():
            try:
                channel = self._listener.accept()
            except OSError:
                self._ending.wait(_CHECK_INTERVAL_S)
            else:
                Thread(target=self._serve_client, args=(channel,), daemon=True).start()

    def _serve_client(self, channel: Channel) -> None:
        with channel, suppress(OSError, EOFError, ValueError, TypeError, SomaError):
            token, pid = _receive(channel, _GREETING_TIMEOUT_S, _MAX_GREETING_BYTES)
            with self._clients_lock:
                if self._ending.is_set() or not hmac.compare_digest(token, self._record.token):
                    return
                self._client_pids.append(pid)
            try:
                while (request := json.loads(channel.recv_bytes())) != ["close"]:
                    _send(channel, self._answer(*request))
            finally:
                self._client_pids.remove(pid)
            with reopen_peer(self._agent) as agent:
                self._check_need(agent)
            if self._ending.is_set():  # The next server may need a port or a file of this one.
                self._ended.wait()

    def _answer(self, operation: str, *arguments: Any) -> dict[str, Any]:
        """Return the reply to `connect` or `call`, or raise `EOFError` if the server has ended."""
        try:
            if operation == "call":
                with self._call_lock:
                    reply = self._session.call_tool(*arguments)
                files = [(name, b64encode(content).decode()) for name, content in reply.files]
                return {"value": [reply._replace(files=()), files]}
            listing = self._session.wait_until_open()
        except (NotSentError, NoReplyError) as error:
            if operation != "call":
                self._end()
            return {"error": [type(error).__name__, error.problem, error.remedy]}
        if self._ending.is_set() or not self._session.is_alive():
            self._end()
            self._ended.wait()
            raise EOFError
        return {"value": listing}


class KeptTransport:
    """The `Transport` to a request's local server, which it starts unless that is running.

    If all of the connection's slots are taken, it has a server that ends with this transport.
    """

    def __init__(
        self, agent: LocalPeer, host: LocalPeer, connection: Connection, request_id: str
    ) -> None:
        self._agent = agent
        self._host = host
        self._connection = connection
        self._request_id = request_id
        self._channel: Channel | None = None
        self._unkept: McpTransport | None = None

    def connect(self) -> ToolListing:
        """Find or start the server, and return its tools. See `Transport`."""
        for _ in range(_CONNECT_ATTEMPTS):
            if self._channel is None and self._unkept is None:
                self._attach()
            if self._unkept:
                return self._unkept.connect()
            with suppress(OSError, EOFError):
                return ToolListing.from_json(self._request("connect"))
        raise NotSentError("the server ends as soon as it has started", "correct its command")

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Call a tool. See `Transport`."""
        data = check_arguments(call.data)
        self.connect()  # A server that has ended before this cannot have got the call.
        if self._unkept:
            return self._unkept.send(call, idempotency_key)
        try:
            fields, files = self._request("call", call.method, data)
        except OSError, EOFError:
            raise NoReplyError("the connection to the server was lost during the call") from None
        files = [ReplyFile(name, b64decode(content)) for name, content in files]
        return Reply(*fields)._replace(files=files)

    def close(self) -> None:
        """End the server, unless a call waits for it or another process is using it."""
        if self._unkept:
            self._unkept.close()
        with suppress(OSError, EOFError):  # The keeper answers by closing the channel.
            self._request("close")

    def _request(self, *request: object) -> Any:
        """Return the keeper's answer. After `OSError` or `EOFError`, the channel is closed."""
        if self._channel is None:
            raise EOFError
        try:
            _send(self._channel, request)
            reply = _receive(self._channel, _REPLY_TIMEOUT_S)
        except OSError, EOFError:
            self._channel.close()
            self._channel = None
            raise
        if "error" in reply:
            kind, problem, remedy = reply["error"]
            raise _ERRORS.get(kind, NotSentError)(problem, remedy)
        return reply["value"]

    def _attach(self) -> None:
        assert self._agent.folder is not None
        directory = os.path.join(self._agent.folder, kept_servers.RECORDS_FOLDER)
        try:
            make_private_folder(directory)
            with lock.wait_for_lock(directory, _START_LOCK, lambda: None):
                record = kept_servers.find_server(self._agent, self._connection, self._request_id)
                record = record or self._start_keeper(directory)
                if record is None:
                    self._unkept = McpTransport(self._agent, self._host, self._connection)
                    return
                try:
                    self._channel = Client(record.address)
                    _send(self._channel, [record.token, os.getpid()])
                except OSError:  # Its socket may have been deleted.
                    kept_servers.delete_record(record.path)
        except (OSError, SomaError) as error:
            raise NotSentError(f"the server cannot start ({error})", "run `peer doctor`") from None

    def _start_keeper(self, directory: str) -> ServerRecord | None:
        """Start the server and return its record, or None if no slot is free."""
        agent, connection = self._agent, self._connection
        with ExitStack() as resources:
            path = resources.enter_context(kept_servers.claim_slot(directory, connection.name))
            if path is None:
                return None
            address = resources.enter_context(open_private_address())
            listener = resources.enter_context(Listener(address, backlog=_BACKLOG))
            calls = kept_servers.list_request_calls(agent, self._request_id)
            record = ServerRecord(
                path,
                connection.name,
                kept_servers.hash_server(agent, connection),
                self._request_id,
                max((call.entry_id for call in calls), default=0),
                address,
                agent.entropy.random_bytes(16).hex(),
            )
            write_private(path, json.dumps(record).encode())
            session = Session(partial(open_server, agent, self._host, connection))
            keeper = Keeper(agent, session, record, listener)
            thread = Thread(target=keeper.run, args=(resources.pop_all(),), daemon=True)
        thread.start()
        kept_servers.keeper_threads.append(thread)
        return record


def _send(channel: Channel, value: object) -> None:
    channel.send_bytes(json.dumps(value).encode())


def _receive(channel: Channel, timeout_s: float, max_bytes: int | None = None) -> Any:
    if not channel.poll(timeout_s):
        raise TimeoutError
    return json.loads(channel.recv_bytes(max_bytes))
