"""Simple agents, and steps that start their turns."""

from __future__ import annotations

from collections.abc import Callable

from peer import Turn
from tests.support import homes
from tests.support.turns import Team


def rest(turn: Turn) -> None:
    """Do nothing."""


def answer(turn: Turn) -> str:
    return "Birch charges 14 euros."


def make_paid_team(make_team: Callable[..., Team], *names: str) -> Team:
    """Return a team in which each turn costs a dollar."""

    def take_turn(turn: Turn) -> str:
        homes.charge_last_turn(team[turn.agent], "api small", 100, 1_000_000)
        return answer(turn)

    team = make_team(**dict.fromkeys(names, take_turn))
    return team


def ask(team: Team, name: str = "research") -> None:
    team.api().send(name, "What does Birch charge?", kind="question")
    team.run(2)
