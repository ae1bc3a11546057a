"""Make a turn's calls in its own process, for the command, function or engine that it runs.

So no process of the agent holds a secret, an MCP server keeps its state for the whole turn, and a
call is completed even if its caller is killed. Each connection has one thread, which makes its
calls in order. A client finds the address and a token in the turn's private directory.
"""

from __future__ import annotations

import hmac
import json
import os
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from multiprocessing.connection import Client, Listener
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Any

from peer.agents.connections.calls import Attempt, ConnectionClient
from peer.agents.connections.clients import open_client, open_transport
from peer.agents.connections.paths import MAX_DATA_CHARS
from peer.agents.connections.reply_files import ReplyFolder
from peer.agents.connections.results import CallResult
from peer.agents.connections.store import OPEN_STATES, CallStore
from peer.agents.connections.transport import Call, NotSentError, ToolListing
from peer.agents.definition.config import Connection
from peer.agents.peers import open_host
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import write_private
from peer.platform.unix_sockets import open_private_address
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError

if TYPE_CHECKING:  # Windows has a class of its own, with this base.
    from multiprocessing.connection import _ConnectionBase as Channel

_ADDRESS_FILE = "gateway.json"
_MAX_REQUEST_BYTES = 16 * MAX_DATA_CHARS  # JSON may need twelve bytes for a character.
_BACKLOG = 64
_REQUEST_TIMEOUT_S = 10
_STOP_TIMEOUT_S = 6
_PATIENCE_MS = 25_000  # After this, an engine may have timed out without closing the channel.
_ERRORS = {
    kind.__name__: kind for kind in (UsageError, NotFoundError, HumanNeededError, NotSentError)
}

# With its purpose, and the monotonic time of its arrival. A call without a method asks for tools.
_Request = tuple["Channel", Call, str, int]


class Gateway:
    """The connections of a running turn.

    Attributes:
        attempt: The present run of its command, function or engine.
        unreported_calls: The latest calls, including reads, until they are taken as steps.
    """

    def __init__(self, agent: LocalPeer, turn_id: int, connections: Sequence[Connection]) -> None:
        self.attempt = Attempt(turn_id)
        self.unreported_calls = deque[Call](maxlen=_BACKLOG)
        self._agent = agent
        self._token = agent.entropy.random_bytes(16).hex()
        self._connections = {connection.name: connection for connection in connections}
        self._workers: dict[str, tuple[Thread, SimpleQueue[_Request | None]]] = {}
        self._queued_calls: list[Call] = []
        self._is_closing = False

    @contextmanager
    def serve(self, turn_folder: str, inputs: str) -> Iterator[None]:
        """Accept calls during a block, and then wait for the reply to any that has been sent.

        Args:
            turn_folder: The turn's directory, in which clients find the address.
            inputs: The directory for the files of replies.

        Raises:
            OSError: The socket cannot be created.
        """
        self.attempt.folder = ReplyFolder(inputs)
        with open_private_address() as address, Listener(address, backlog=_BACKLOG) as listener:
            data = json.dumps([address, self._token]).encode()
            write_private(os.path.join(turn_folder, _ADDRESS_FILE), data)
            acceptor = Thread(target=self._accept_requests, args=(listener,), daemon=True)
            acceptor.start()
            try:
                yield
            finally:
                self._is_closing = True
                with suppress(OSError):
                    Client(address).close()  # Closing a listener does not wake its thread.
                acceptor.join(_REQUEST_TIMEOUT_S)
                self._stop_workers()

    def begin_attempt(self, session: str, steer: Callable[[Collection[str]], bool] | None) -> None:
        """Start an engine's run. The arguments are those of its `Attempt`."""
        self.attempt = Attempt(self.attempt.turn_id, session, self.attempt.folder, steer=steer)

    def record_result(self, session: str, text: str) -> None:
        """Note the calls whose results are part of a text in an engine's conversation."""
        store = self._agent.home[CallStore]
        for call_id in [each for each in tuple(self.attempt.matched_ids) if each[:8] in text]:
            with self._agent.home.transaction(durable=False):
                if call := store.find(call_id):
                    store.save(call._replace(session=session))

    def _accept_requests(self, listener: Listener) -> None:
        while not self._is_closing:
            with suppress(OSError, EOFError, ValueError, TypeError), ExitStack() as stack:
                channel = stack.enter_context(listener.accept())
                if not channel.poll(_REQUEST_TIMEOUT_S):
                    continue
                token, purpose, *fields = json.loads(channel.recv_bytes(_MAX_REQUEST_BYTES))
                call = Call(*map(str, fields))
                if hmac.compare_digest(token, self._token) and call.connection in self._connections:
                    self._queued_calls.append(call)
                    self.unreported_calls.append(call)
                    received_ms = self._agent.clock.monotonic_ms()
                    self._get_queue(call.connection).put((channel, call, str(purpose), received_ms))
                    stack.pop_all()

    def _get_queue(self, name: str) -> SimpleQueue[_Request | None]:
        if name not in self._workers or not self._workers[name][0].is_alive():
            queue = SimpleQueue[_Request | None]()
            thread = Thread(target=self._work, args=(self._connections[name], queue), daemon=True)
            self._workers[name] = (thread, queue)
            thread.start()
        return self._workers[name][1]

    def open_thread_client(self, connection: Connection, stack: ExitStack) -> ConnectionClient:
        """Open the agent for the calling thread until a stack is closed, and return its client."""
        assert self._agent.folder is not None
        agent = open_peer(self._agent.folder, self._agent.identity, defer_key=True)
        stack.enter_context(closing(agent.home))
        host = stack.enter_context(open_host(agent))
        turn = agent.home[TurnStore].find_turn(self.attempt.turn_id)
        opener = partial(open_transport, agent, host, request_id=turn.request_id if turn else "")
        return open_client(agent, connection, opener)

    def _work(self, connection: Connection, queue: SimpleQueue[_Request | None]) -> None:
        with ExitStack() as stack:
            stack.callback(_drop_requests, queue)
            client = stack.enter_context(closing(self.open_thread_client(connection, stack)))
            while (request := queue.get()) is not None:
                channel, call, purpose, received_ms = request
                self._queued_calls.remove(call)
                with channel, suppress(OSError, EOFError):
                    # A caller that has given up may try again, so its call must not be made.
                    if not (self._is_closing or channel.poll()):
                        self._answer(client, channel, call, purpose, received_ms)

    def _answer(
        self, client: ConnectionClient, channel: Channel, call: Call, purpose: str, received_ms: int
    ) -> None:
        attempt = self.attempt
        try:
            value = client.make_call(call, attempt, purpose) if call.method else client.connect()
        except SomaError as error:
            reply = {"error": [type(error).__name__, error.problem, error.remedy]}
            channel.send_bytes(json.dumps(reply).encode())
            return
        is_late = self._agent.clock.monotonic_ms() - received_ms > _PATIENCE_MS
        may_be_retried = is_late or call in self._queued_calls
        if isinstance(value, CallResult) and value.state in OPEN_STATES:
            attempt.has_pending_call = True
        channel.send_bytes(json.dumps({"value": value}).encode())
        if isinstance(value, CallResult) and value.id:  # Only a delivered result counts.
            attempt.matched_ids.add(value.id)
            if may_be_retried:
                attempt.repeatable_ids.add(value.id)

    def _stop_workers(self) -> None:
        for _, queue in self._workers.values():
            queue.put(None)
        store = self._agent.home[CallStore]
        for name, (thread, _) in self._workers.items():
            thread.join(_STOP_TIMEOUT_S)
            # The transport limits this wait. Leaving now would make the outcome unknown.
            while thread.is_alive() and any(
                (call.connection, call.state, call.is_approved) == (name, "sending", False)
                for call in store.list_open()
            ):
                thread.join(_STOP_TIMEOUT_S)


def _drop_requests(queue: SimpleQueue[_Request | None]) -> None:
    while not queue.empty():
        if request := queue.get():
            request[0].close()


def request_call(turn_folder: str, call: Call, purpose: str = "") -> CallResult:
    """Have the gateway of the turn in a directory make a call, for the agent's `purpose`.

    Raises:
        UsageError: The call is invalid, or the turn has ended.
        NotFoundError: The server has no such tool.
        HumanNeededError: The agent is paused or halted.
        SomaError: The gateway has failed, so that the outcome is unknown.
    """
    if not call.method:
        raise UsageError("the call has no method or tool", "name one")
    return CallResult(*_request(turn_folder, call, purpose))


def request_tools(turn_folder: str, connection: str) -> ToolListing:
    """Return a connection's tools, or raise `NotSentError` if it does not work."""
    return ToolListing.from_json(_request(turn_folder, Call(connection, "")))


def _request(turn_folder: str, call: Call, purpose: str = "") -> Any:
    try:
        with open(os.path.join(turn_folder, _ADDRESS_FILE), "rb") as file:
            address, token = json.load(file)
        channel = Client(address)
    except OSError as error:
        raise UsageError("this turn has no gateway, so the call was not made") from error
    try:
        with channel:
            channel.send_bytes(json.dumps([token, purpose, *call]).encode())
            reply = json.loads(channel.recv_bytes())
    except (OSError, EOFError) as error:
        raise SomaError(
            "the turn's gateway gave no reply, so the call may or may not have been made",
            "repeat it unchanged to learn its state",
        ) from error
    if "error" in reply:
        kind, problem, remedy = reply["error"]
        raise _ERRORS.get(kind, SomaError)(problem, remedy)
    return reply["value"]
