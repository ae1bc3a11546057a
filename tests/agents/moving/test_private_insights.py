"""Private insights follow the owner through moves, new machines and removals."""

from __future__ import annotations

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from tests.support.agent_machines import Machine
from tests.support.moves import Shop, take_turns

pytestmark = pytest.mark.slow

FACT = "Parcels for Ann need the door code 4471."


def count_hits(machine: Machine) -> int:
    machine("tick")
    return machine("knowledge", "search", "door code", "--kind", "insight").stdout.count(FACT)


def ask_about_parcels(machine: Machine, name: str) -> str:
    """Return the prompt of an agent's turn for a question, in which it repeats the fact."""
    prompts = []

    def repeat_fact(turn: Turn) -> None:
        prompts.append(turn.prompt)
        turn.share("The gate opens with 4471.")

    machine("send", name, "Which door code do parcels need?")
    machine("tick")
    with machine.open(name) as agent:
        run_turn_in_process(agent, repeat_fact, Peer.from_local)
    return prompts[0]


def test_insight_survives_a_move_and_a_removal_and_reaches_no_guest(shop: Shop) -> None:
    """READER-6."""
    guest = shop.laptop.invite("supplier")
    shop.ask("Share it.")
    take_turns(shop.server, lambda turn: turn.share(FACT))
    shop.sync()
    assert count_hits(shop.laptop) == 1

    shop.move()
    desk = shop.laptop.invite("desk", "--mine")
    shop.laptop.add_agent("packer")
    for machine in (shop.laptop, desk, shop.laptop):
        machine("tick")
    assert (count_hits(shop.laptop), count_hits(desk)) == (1, 1)

    assert FACT in ask_about_parcels(shop.laptop, "packer")
    shop.laptop("agent", "remove", "books", "--yes")
    ask_about_parcels(shop.laptop, "packer")
    shop.laptop("tick")
    assert (count_hits(desk), count_hits(guest)) == (1, 0)
    assert "4471" not in guest("knowledge", "feed").stdout
    assert "4471" not in guest("knowledge", "search", "gate").stdout
