"""The agent's work: orders from all sides, its function, and the services that it uses.

Each order has a number, and must be refunded once. Every machine reaches the shop and the mailbox
at all times, even while it is cut off from the others.
"""

from __future__ import annotations

import re
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial

from peer import Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.mailbox.composing import compose_mail
from peer.agents.connections.mailbox.polling import poll_mailbox
from peer.agents.connections.permissions import find_connection
from peer.agents.connections.results import CallError, CallPendingError
from peer.agents.connections.states import SENDER_LOCK, list_due_calls
from peer.agents.connections.transport import Call, Reply, ToolListing, Transport
from peer.agents.definition.config import INBOX, Connection
from peer.agents.peers import is_active_agent
from peer.agents.routines.checks import may_check
from peer.agents.turn import run_turn_in_process
from peer.home import lock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import read_identity
from peer.service.tick.agents import tick_agent
from peer.simulation.mailboxes import MemoryMailbox, MemoryMailTransport
from soma_protocol.errors import HumanNeededError
from tests.simulation.simulator.machine import VirtualClock
from tests.simulation.standbys.world import AGENT, Machine, World

ORDER_KINDS = ("question", "note", "reminder", "mail")
_REQUEST = re.compile(r"(Refund|Postpone) order (\d+)")
_REMINDER_DELAY = "20m"
_MAX_TURNS = 10  # In one job.


@dataclass(frozen=True)
class Order:
    """A wanted refund. A reminder is asked for by a question. A mail has no sender and no id."""

    number: int
    kind: str
    sender: Machine | None
    message_id: str


class Shop:
    """The orders, and the independent record of their fate. It is also the shop's `Transport`.

    Attributes:
        served: The orders that a turn has seen.
        refunds: The number of calls for each order that have reached the shop.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._clock = VirtualClock(lambda: world.now_ms)
        self._mailbox = MemoryMailbox(self._clock)
        self.orders: list[Order] = []
        self.served: set[int] = set()
        self.refunds: Counter[int] = Counter()

    def place_order(self, kind: str, sender: Machine) -> None:
        """Ask the agent for a new refund, from a running machine or by mail."""
        world, number = self._world, len(self.orders) + 1
        text = f"{'Postpone' if kind == 'reminder' else 'Refund'} order {number}."
        if kind == "mail":
            mail = compose_mail(
                sender=f"customer-{number}@example.com",
                to=["books@example.org"],
                subject=text,
                text=text,
                message_id=f"<{number}@example.com>",
                now_ms=self._clock.wall_ms(),
            )
            self._mailbox.append(INBOX, mail)
            self.orders.append(Order(number, kind, None, ""))
            world.log(kind, text)
            return
        with world.inspect(sender) as local, suppress(HumanNeededError):  # It may be halted.
            peer = Peer.from_local(local)
            sent = peer.send(AGENT, text, kind="note" if kind == "note" else "question")
            self.orders.append(Order(number, kind, sender, sent.ids[0]))
            world.log(kind, f"{text} (from {sender.name})")

    def run_job(self, machine: Machine) -> None:
        """Tick a machine, and then do the work of the processes that the tick would start."""
        world = self._world
        with world.start_process(machine):
            with Peer(machine.folder, read_identity(machine.folder)) as peer:
                peer.tick()
            if machine.cut_off_at is None:
                machine.seen_at = world.now_ms
        if folder := machine.agent_folder:
            with world.start_process(machine):
                agent = open_peer(folder, read_identity(folder))
                with closing(agent.home):
                    if is_active_agent(agent):
                        self._run_agent(agent)
        machine.writes_left = None

    def _run_agent(self, agent: LocalPeer) -> None:
        opener = partial(self._open_transport, agent)
        if may_check(agent) and (connection := find_connection(agent, "mail")):
            poll_mailbox(agent, connection, self._mailbox, "orders")
        if list_due_calls(agent):
            with lock.hold_lock(agent.folder or "", SENDER_LOCK):
                send_approved_calls(agent, opener)
            tick_agent(agent)
        take_turn = partial(run_turn_in_process, agent, self._take_turn, Peer.from_local, opener)
        count = 0
        while count < _MAX_TURNS and (turn := take_turn()):
            count += 1
            if turn.error and not turn.error.startswith("HumanNeededError"):  # It was stopped.
                self._world.report("failed turn", turn.error)
        if count:
            tick_agent(agent)

    def _take_turn(self, turn: Turn) -> str:
        texts = [message.text for message in (*turn.messages, *turn.open_questions)]
        texts += (cause.text for cause in turn.briefing.causes)
        requests = sorted({*_REQUEST.findall("\n".join(texts))})
        self._world.log("turn", f"{self._world.current.name} for {requests}")
        pending = None
        for verb, number in requests:
            self.served.add(int(number))
            if verb == "Postpone":
                turn.add_routine(f"Refund order {number}.", at=_REMINDER_DELAY)
                continue
            with suppress(CallError):  # The owner denies a call that has been made.
                try:
                    turn.call("shop", "POST", "/refunds", data=number)
                except CallPendingError as error:
                    pending = error
        if pending:
            raise pending
        return "Done."

    def _open_transport(self, agent: LocalPeer, connection: Connection) -> Transport:
        return MemoryMailTransport(agent, connection, self._mailbox) if connection.imap else self

    def connect(self) -> ToolListing:
        """Return no tools, as for HTTP."""
        return ToolListing()

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Count a refund. The shop ignores the key, so it would make any call twice."""
        world, number = self._world, int(call.data)
        world.pass_write("a call")
        self.refunds[number] += 1
        world.log("refund", f"order {number} by {world.current.name}")
        if self.refunds[number] > 1:
            world.report("doubled call", f"{world.current.name} has refunded order {number} again")
        return Reply("refunded", status=200)

    def close(self) -> None:
        """Do nothing."""
