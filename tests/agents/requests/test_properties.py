"""The promises of requests hold for corrections, batches, outsiders and faults in any order."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import pytest

from peer import Call, CallError, CallPendingError, Peer, Turn, TurnMessage
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import NoReplyError, Reply
from peer.agents.definition.config import Routine
from peer.agents.routines.runs import add_event, get_routine
from peer.agents.runner import lifecycle
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.limits import resume_agent
from soma_protocol.errors import SomaError
from soma_protocol.messages import Note, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office, configure_agent
from tests.support.agents.till import MAILBOX, SHOP
from tests.support.turns import AcceptingService

MACHINES = {"kay": ("kay", "desk"), "ben": ("ben",)}
STEP_COUNT = 30
MAX_ROUNDS = 80
MAX_OUTSIDERS = 3


class Killed(BaseException):
    """The process of a turn has died."""


class Order(NamedTuple):
    """A refund that a person has asked for, in some messages."""

    requester: str
    message_ids: list[str]


def get_order(call: Call) -> int:
    return int(call.path.rpartition("/")[2])


class Shop(AcceptingService):
    """People, their agent and its service. The agent ignores corrections, and only records them.

    Attributes:
        outsider_ids: The order of each outsider's request, by the request's id.
        unread: The order of each correction that no turn has been given, by its id.
        refunds: The idempotency keys with which the service has got each order's refund.
        violations: The descriptions of the broken promises.
    """

    def __init__(self, office: Office, seed: int) -> None:
        self.office = office
        self.random = random.Random(seed)
        self.orders: list[Order] = []
        self.outsider_ids: dict[str, int] = {}
        self.unread: dict[str, int] = {}
        self.refunds: dict[int, set[str]] = {}
        self.violations: list[str] = []
        self.fault_rate = 0.25
        shop = replace(SHOP, idempotent=True)
        configure_agent(
            office.agent,
            every="never",
            max_turns=10_000,
            connections=(
                shop,
                replace(MAILBOX, allow=("send",)),
            ),  # This confines outsiders' turns.
            routines=tuple(Routine(name=f"form-{n}", text="Refund.") for n in range(MAX_OUTSIDERS)),
        )
        office.tick()

    def is_unlucky(self) -> bool:
        return self.random.random() < self.fault_rate

    def write(self, author: str, body: Note | Question, parent_id: str | None = None) -> str:
        return self.office.network.send(author, "clerk", body, re=parent_id, thread=parent_id).ids[
            0
        ]

    def ask(self) -> None:
        """Ask for a refund with a question, or with two notes that each name the order."""
        requester, text = self.random.choice([*MACHINES]), f"Refund order {len(self.orders)}."
        batch = [Note(text=text), Note(text=f"{text}!")]
        bodies: Sequence[Note | Question] = (
            batch if self.random.random() < 0.5 else [Question(text=text)]
        )
        self.orders.append(Order(requester, [self.write(requester, body) for body in bodies]))

    def ask_as_outsider(self) -> None:
        """Let the condition of another routine print an order. The owner is its requester."""
        agent, number = self.office.agent, len(self.orders)
        if len(self.outsider_ids) < MAX_OUTSIDERS:
            routine = get_routine(agent, f"form-{len(self.outsider_ids)}")
            with agent.home.transaction():
                subject = add_event(agent, routine, "when", f"Refund order {number}.".encode())
            request_id = self.office.get_cause(subject, "routine").request_id
            self.outsider_ids[request_id] = number
            self.orders.append(Order("kay", [request_id]))

    def reach_out(self, turn: Turn, number: int) -> None:
        """Try to see and to end the other requests in an outsider's turn."""
        seen: list[object] = [turn.prompt, turn.list_requests(include_finished=True)]
        seen.append(turn.search("Refund order"))
        calls = homes.list_open_calls(self.office.agent)
        others = [each.message_ids[0] for each in self.orders if each is not self.orders[number]]
        endings: list[Callable[[], object]] = [
            partial(turn.cancel_request, request_id) for request_id in others
        ]
        endings += [
            partial(turn.withdraw_call, call.id) for call in calls if get_order(call.call) != number
        ]
        for end in endings:
            with suppress(SomaError):
                end()
                self.violations.append(f"order {number} has ended other work")
        if leaked := {*re.findall(r"(?:order |refunds/)(\d+)", str(seen))} - {str(number)}:
            self.violations.append(f"order {number} has seen {leaked}")

    def correct(self) -> None:
        """Stop one of the latest orders with a reply or a chat line, from any machine."""
        number = self.random.choice(range(len(self.orders))[-3:])
        order = self.orders[number]
        author = self.random.choice(MACHINES[order.requester])
        if self.random.random() < 0.3:
            message_id = self.write(author, Question(text="Stop.", is_chat=True))
        else:
            message_id = self.write(
                author, Note(text="Stop."), self.random.choice(order.message_ids)
            )
        self.unread[message_id] = number

    def send(self, call: Call, idempotency_key: str) -> Reply:
        [stored] = [
            each for each in homes.list_open_calls(self.office.agent) if each.state == "sending"
        ]
        number = get_order(call)
        if not stored.decided_by and number in self.unread.values():
            self.violations.append(f"order {number} is refunded past an unread correction")
        self.refunds.setdefault(number, set()).add(idempotency_key)
        if self.is_unlucky():
            raise NoReplyError("the reply is lost")
        return super().send(call, idempotency_key)

    def take_turn(self, turn: Turn) -> str:
        continued = filter(None, (cause.message for cause in turn.briefing.causes))
        messages: list[TurnMessage] = [*turn.messages, *continued]
        for message in messages:
            self.unread.pop(message.id, None)
        if turn.briefing.request in self.outsider_ids:
            self.reach_out(turn, self.outsider_ids[turn.briefing.request])
        for number in sorted(
            {*re.findall(r"order (\d+)", " ".join(each.text for each in messages))}
        ):
            self.meet_fault()
            if self.is_unlucky():
                self.correct()
            with suppress(CallError, CallPendingError):
                turn.call("shop", "POST", f"/refunds/{number}")
        self.meet_fault()
        return "Done."

    def meet_fault(self) -> None:
        if self.is_unlucky():
            raise self.random.choice([Killed, RuntimeError])

    def work(self) -> bool:
        """Let the agent take a turn, sometimes before the delay of a repeat has passed."""
        self.office.tick(self.random.choice([0, 10_000]))
        try:
            turn = run_turn_in_process(
                self.office.agent, self.take_turn, Peer.from_local, lambda _: self
            )
        except Killed:
            self.office.end_turn(error="killed", is_killed=True)
            return True
        return turn is not None

    def send_due_calls(self) -> None:
        send_approved_calls(self.office.agent, lambda _: self)

    def decide(self) -> None:
        """Approve each waiting call, unless the service has made its refund."""
        for call in homes.list_open_calls(self.office.agent):
            if call.state in ("held", "unknown"):
                is_made = get_order(call.call) in self.refunds
                decide_call(self.office.agent, call, approve=not is_made)
                self.send_due_calls()

    def finish(self) -> None:
        """Work without faults until nothing is left."""
        self.fault_rate = 0
        for _ in range(MAX_ROUNDS):
            resume_agent(self.office.agent)
            self.send_due_calls()
            self.decide()
            self.office.tick(10_000)
            if not (self.work() or lifecycle.may_begin_turn(self.office.agent)):
                return
        raise AssertionError("the work does not end")


@pytest.mark.costly
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))]
)
def test_refunds_are_made_once_wait_for_corrections_and_are_safe_from_outsiders(
    office: Office, seed: int
) -> None:
    """CAUSE-2, CAUSE-3, CALL-3, CALL-14, CALL-36, ORIGIN-2, ORIGIN-3."""
    shop = Shop(office, seed)
    shop.ask()
    steps = [
        shop.ask,
        shop.ask_as_outsider,
        shop.correct,
        shop.work,
        shop.send_due_calls,
        shop.decide,
    ]
    for step in shop.random.choices(steps, weights=[3, 2, 2, 10, 2, 1], k=STEP_COUNT):
        step()
    shop.finish()
    assert (shop.violations, shop.unread) == ([], {})
    counts = Counter({number: len(keys) for number, keys in shop.refunds.items()})
    assert counts == dict.fromkeys(range(len(shop.orders)), 1)
