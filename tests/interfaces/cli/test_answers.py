"""The warnings of `peer send --wait answer` about an agent that has reached its daily limit."""

from __future__ import annotations

from peer.interfaces.cli.answers import Obstacles
from tests.agents.conftest import make_team
from tests.support.turns import OWNER

__all__ = ["make_team"]


def test_only_the_question_that_missed_the_last_turn_gets_a_warning(make_team) -> None:
    team = make_team(clerk=lambda turn: "At nine.")
    team.configure("clerk", max_turns=1)
    first, second = (
        Obstacles(team[OWNER], team.api().send("clerk", text, kind="question"))
        for text in ("When do you open?", "When do you close?")
    )
    team.run()
    assert [*first.take_warnings()] == []
    team.clock.advance(11_000)
    assert [*second.take_warnings()] == []
    team.clock.advance(11_000)
    [warning] = second.take_warnings()
    assert "--max-turns" in warning


def test_slow_answer_of_the_last_turn_gets_no_warning(make_team) -> None:
    team = make_team(clerk=lambda turn: "At nine.")
    team.configure("clerk", max_turns=1)
    obstacles = Obstacles(team[OWNER], team.api().send("clerk", "When?", kind="question"))
    for _ in range(3):
        team.run(step_ms=60_000)
        assert [*obstacles.take_warnings()] == []
