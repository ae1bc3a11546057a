"""A network whose dashboard has the usual data of a founder's team, times a factor.

The usual data is five agents, three machines, 20 held calls, 10 rules, 100 requests, 200 messages,
100 insights and two goals. Every third text is long. Most other machines never tick again.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from pathlib import Path

import pytest

from peer import CallPendingError, Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.runner import lifecycle
from peer.agents.snapshots import tracking
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.store import TurnResult
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from peer.service.tick.phases import run_tick
from peer.trust.approvals.decisions import decide, list_approvals
from soma_protocol.messages import Insight
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.turns import AcceptingService

_ROLES = ("clerk", "books", "support-and-returns", "scout", "warehouse")
# The first links to agents may lead only to the short pages of other machines' agents.
BUSY_PATHS = ("/agents/clerk",)
_SUBJECTS = ("kettle", "lamp", "invoice", "parcel", "refund", "supplier", "stock", "voucher")
_PARAGRAPH = (
    " The customer wrote twice & says that the <box> was open on arrival, so check the carrier's"
    " record, compare the weights, and answer before Friday."
)
_LINK = " https://shop.test/orders/" + "0123456789" * 12


def _write_text(opening: str, number: int) -> str:
    text = f"{opening} {_SUBJECTS[number % len(_SUBJECTS)]} of order {1000 + number}."
    return text + (_LINK + _PARAGRAPH * 12 if number % 3 == 2 else "")


def _add_agents(machine: Machine, names: Sequence[str]) -> None:
    team = machine.base / "team"
    for name in names:
        (team / name).mkdir(parents=True)
        (team / name / "agent.toml").write_text(
            f'role = "Looks after the {name} of the shop"\nrun = "cat"\n'
            'connections.shop.url = "https://shop.test"\n'
        )
    machine("agent", "add", "--team", str(team), "--yes")


def _answer_request(agent: LocalPeer, number: int) -> None:
    """Take a paid turn without a briefing, which would cost most of the time."""
    turn = lifecycle.begin_turn(agent)
    assert turn is not None
    lifecycle.end_turn(agent, turn.id, TurnResult(text=_write_text("I have checked the", number)))
    homes.change_turn(agent, turn.id, tokens=9_000, micro_usd=4_000 + 700 * number)


def _make_calls(numbers: range, turn: Turn) -> str:
    for number in numbers:
        data = {"order": 1000 + number, "amount": 19.5, "note": _write_text("About the", number)}
        with suppress(CallPendingError):
            turn.call("shop", "POST", f"/orders/{number}/refunds", data=data, reason="It broke.")
    return "The refunds wait for a decision."


def _add_work(kay: LocalPeer, agent: LocalPeer, index: int, factor: int) -> None:
    """Give an agent its fifth of the requests and calls. It finishes every tenth request."""

    def ask(numbers: range) -> None:
        texts = [_write_text("Please check the", 1000 * index + number) for number in numbers]
        goal, project = f"goal-{index % 2}", f"client-{index}"
        Peer.from_local(kay).send(agent.name, texts, kind="question", goal=goal, project=project)
        run_tick(agent)

    finished = 2 * factor
    ask(range(finished + 1))
    for number in range(finished):
        _answer_request(agent, number)
    # An agent may have only 50 held calls, so those of the first turn become rules at once.
    for numbers in (range(2 * factor), range(2 * factor, 6 * factor)):
        make_calls = partial(_make_calls, numbers)
        turn = run_turn_in_process(agent, make_calls, Peer.from_local, _open_service)
        assert turn is not None
        assert not turn.error, turn.error
        if numbers.start == 0:
            for approval in list_approvals(kay):
                if approval.state == "open" and approval.agent == agent.name:
                    decide(kay, approval, approve=True, always=True)
            send_approved_calls(agent, _open_service)
    ask(range(finished + 1, 20 * factor))


def _open_service(connection: object) -> AcceptingService:
    return AcceptingService()


def _add_file_changes(agent: LocalPeer, directory: Path, factor: int) -> None:
    """Let an agent's next turn write files, so that it can be undone."""
    turn = lifecycle.begin_turn(agent)
    assert turn is not None
    tracking.begin_tracking(agent, turn.id, str(directory), [])
    for number in range(10 * factor):
        (directory / f"order-{number}.md").write_text(_write_text("Notes on the", number))
    tracking.finish_tracking(agent)
    lifecycle.end_turn(agent, turn.id, TurnResult(text="I have filed the orders."))


def _add_mail(machine: Machine, name: str, factor: int) -> None:
    with machine.open(name) as peer:
        run_tick(peer)
        notes = [_write_text("There is news of the", number) for number in range(100 * factor)]
        Peer.from_local(peer).send("kay", notes)
        insights = [
            Insight(text=_write_text(f"{name} found a flaw in the", number), topics=(topic,))
            for number in range(50 * factor)
            for topic in [f"{_SUBJECTS[number % len(_SUBJECTS)]}-{number % factor}"]
        ]
        send_items(peer, ["all"], insights)


def _add_servers(laptop: Machine, factor: int) -> dict[str, Machine]:
    """Add the other machines, and spread all agents except the laptop's five over them."""
    names = [f"server-{number}" for number in range(1, 3 * factor)]
    servers = {name: Machine(laptop.base.parent / name) for name in names}
    for name, server in servers.items():
        code = laptop("member", "invite", name, "--mine", "--json").json["code"]
        server.base.mkdir()
        server("join", str(laptop.share), "--code", code, "--every", "never")
    laptop("tick")
    agents = [f"{role}-{number}" for number in range(2, factor + 1) for role in _ROLES]
    hosts = list(zip(batched(agents, 3, strict=False), reversed(servers.values()), strict=False))
    for hosted, server in hosts:
        server("tick")
        _add_agents(server, hosted)
    if agents:
        laptop("member", "admit", *agents)
        hosts[0][1]("tick")
    return servers


def create_busy_laptop(base: Path, monkeypatch: pytest.MonkeyPatch, factor: int) -> Machine:
    """Return the machine of the steward kay, with `factor` times the usual data."""
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop = create_laptop(base, monkeypatch)
    for number in range(2 * factor):
        subject = _SUBJECTS[number % len(_SUBJECTS)]
        laptop("charter", "goal", "add", f"goal-{number}", f"Keep every {subject} in order.")
    _add_agents(laptop, _ROLES)
    for index, name in enumerate(_ROLES):
        with laptop.open("kay") as kay, laptop.open(name) as agent:
            _add_work(kay, agent, index, factor)
            _add_file_changes(agent, laptop.base / "team" / name, factor)
    # A turn is slower in a large team, so the other machines come last.
    servers = _add_servers(laptop, factor)
    for number in range(3 * factor):
        laptop("do", f"echo {_write_text('Count the', number)}", "--on", "server-1")
    for name, server in list(servers.items())[:2]:
        _add_mail(server, name, factor)
    laptop("tick")
    return laptop
