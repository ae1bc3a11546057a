"""Failed turns lose no message, and no loop or bill runs away."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Turn
from peer.agents.runner import lifecycle
from peer.agents.status import list_agents
from peer.agents.turns.limits import build_agent_status, pause_agent, resume_agent
from peer.agents.turns.store import TurnResult
from peer.interfaces.views.action_items import list_action_items
from peer.membership.stewards.halts import sign_halt, sign_resume
from soma_protocol import DAY_MS, HOUR_MS
from tests.support import homes
from tests.support.turns import Team


def list_needs(team: Team) -> list[tuple[str, str]]:
    return [
        (item.kind, item.subject) for item in list_action_items(team["core"]) if item.needs_user
    ]


def end_next_turn(team: Team, name: str, result: TurnResult) -> None:
    team.network.tick(name)
    turn = lifecycle.begin_turn(team[name])
    assert turn is not None
    lifecycle.end_turn(team[name], turn.id, result)


def test_bad_message_is_set_aside_and_blocks_no_other(make_team) -> None:
    """CAUSE-3."""

    def handle(turn: Turn) -> None:
        assert is_repaired or all(message.text != "POISON" for message in turn.messages)

    is_repaired = False
    team = make_team(picky=handle)
    [poison_id, _] = team.api().send("picky", ["POISON", "PLAIN"]).ids
    team.run(6)
    assert sorted(team.list_texts("picky")) == [
        ["PLAIN"],
        ["POISON"],
        ["POISON", "PLAIN"],
        ["POISON", "PLAIN"],
    ]
    assert [(notice.re, notice.auto) for notice in team.api().inbox()] == [(poison_id, True)]
    assert list_needs(team) == [("failed_request", "picky")]
    is_repaired = True
    assert resume_agent(team["picky"]) == 1
    team.run(2)
    assert team.list_texts("picky")[4:] == [["POISON"]]
    assert list_needs(team) == []


def test_unavailable_runner_uses_up_no_retry_and_pauses_the_agent(make_team) -> None:
    """CAUSE-3."""
    team = make_team(research=lambda turn: "14 euros")
    team.configure("research", max_turns=1)
    team.api().send("research", "Price?", kind="question")
    for _ in range(5):
        team.clock.advance(HOUR_MS)
        end_next_turn(team, "research", TurnResult(error="logged out", is_unavailable=True))
    assert lifecycle.begin_turn(team["research"]) is None
    team.network.tick("research")
    team.network.tick("core")
    assert [neighbour.lifecycle for neighbour in team.api().peers()] == ["paused"]
    assert list_needs(team) == [("paused_agent", "research")]
    team.run(1, step_ms=HOUR_MS)
    assert team.read_inbox() == [("answer", "14 euros")]


def test_missing_directory_pauses_the_agent_until_it_is_back(make_team, tmp_path: Path) -> None:
    team = make_team(research=lambda turn: "14 euros")
    (tmp_path / "research").rmdir()
    team.api().send("research", "Price?", kind="question")
    team.run(5)
    assert list_needs(team) == [("paused_agent", "research")]
    (tmp_path / "research").mkdir()
    team.run()
    assert team.read_inbox() == [("answer", "14 euros")]


@pytest.mark.parametrize("tool", ["reply", "send", "ask", "alert"])
def test_chain_ends_after_ten_turns_and_the_owner_can_continue_it(make_team, tool: str) -> None:
    """CAUSE-4."""

    def thank(turn: Turn) -> None:
        other = "left" if turn.agent == "right" else "right"
        if tool == "alert":
            turn.alert(f"Thanks at {turn.now}!", "critical")
        elif tool == "reply" and turn.messages[-1].sender == other:
            turn.reply(turn.messages[-1], "Thanks!")
        else:
            (turn.ask if tool == "ask" else turn.send)(other, "Thanks!")

    team = make_team(left=thank, right=thank)
    team.api().send("left", "Say hello.")
    team.run(8)
    assert len(team.list_turns("left") + team.list_turns("right")) == 10
    assert ("failed_request", "left") in list_needs(team)
    resume_agent(team["left"])
    team.run()
    assert len(team.list_turns("left")) == 6


def test_person_is_told_once_if_a_loop_holds_their_question(make_team) -> None:
    team = make_team(lead=lambda turn: turn.ask("clerk", "Ready?"), clerk=lambda turn: "No.")
    [question_id] = team.api().send("lead", "Ready?", kind="question").ids
    team.run(9)
    assert [(notice.re, notice.auto) for notice in team.api().inbox()] == [(question_id, True)]


def test_daily_limit_on_turns_delays_mail_without_losing_it(make_team) -> None:
    """CAUSE-5."""
    team = make_team(reader=lambda turn: None)
    team.configure("reader", max_turns=2)
    for text in "abc":
        team.api().send("reader", text)
        team.run()
    assert team.list_texts("reader") == [["a"], ["b"]]
    assert list_needs(team) == [("paused_agent", "reader")]
    team.run(1, step_ms=DAY_MS)
    assert team.list_texts("reader")[2:] == [["c"]]


def test_daily_budget_stops_turns(make_team) -> None:
    """CAUSE-5."""

    def spend(turn: Turn) -> None:
        homes.charge_last_turn(team["spender"], "claude", 0, 3_000_000)

    team = make_team(spender=spend)
    for text in "abc":
        team.api().send("spender", text)
        team.run()
    assert [entry.budget["dollars"] for entry in team.briefings["spender"]] == [5, 2]
    [agent] = list_agents(team["core"])
    assert (agent.state, agent.last_turn_cost, agent.daily_cost) == ("paused", 3, 6)


@pytest.mark.parametrize("state", ["halted", "paused"])
def test_stopped_agent_takes_no_turn_until_it_is_resumed(make_team, state: str) -> None:
    """CAUSE-6."""
    team = make_team(reader=lambda turn: None)
    team.api().send("reader", "Wait.")
    team.network.tick("reader")
    if state == "halted":
        sign_halt(team.network.signing(), "*", "", None)
    else:
        pause_agent(team["reader"])
    team.run(3)
    assert team.list_texts("reader") == []
    assert [agent.state for agent in list_agents(team["core"])] == [state]
    if state == "halted":
        sign_resume(team.network.signing(), "*")
    else:
        resume_agent(team["reader"])
    team.run(2)
    assert team.list_texts("reader") == [["Wait."]]


def test_message_that_imitates_an_outage_delays_mail_until_its_sender_is_muted(make_team) -> None:
    """This limit is stated in docs/security.md."""
    team = make_team(picky=lambda turn: None, hostile=lambda turn: None)
    [poison_id] = team.api("hostile").send("picky", "POISON", priority=1).ids
    team.api().send("picky", "PLAIN")
    for _ in range(lifecycle.MAX_FAILURES + 1):
        team.clock.advance(HOUR_MS)
        end_next_turn(team, "picky", TurnResult(error="429", is_unavailable=True))
    assert all(poison_id in turn.causes for turn in team.list_turns("picky"))
    team.run()
    assert ("paused_agent", "picky") in list_needs(team)
    team.api("picky").mute("hostile")
    team.run(1, step_ms=HOUR_MS)
    assert team.list_texts("picky") == [["PLAIN"]]


def test_resumed_agent_no_longer_reports_its_last_outage(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    team.api().send("research", "Price?", kind="question")
    end_next_turn(team, "research", TurnResult(error="logged out", is_unavailable=True))
    assert build_agent_status(team["research"]).state == "paused"
    resume_agent(team["research"])
    assert build_agent_status(team["research"]).state == "idle"


def test_resumed_request_gets_all_its_attempts_again(make_team) -> None:
    """CAUSE-3."""
    team = make_team(picky=lambda turn: 1 / 0)
    team.api().send("picky", "POISON")
    team.run(4)
    assert len(team.list_turns("picky")) == 3
    assert resume_agent(team["picky"]) == 1
    team.run(1, step_ms=0)
    assert len(team.list_turns("picky")) == 4, "the first retry has no delay"
    team.run(3)
    assert len(team.list_turns("picky")) == 6
    assert build_agent_status(team["picky"]).failed_requests == 1


def test_success_lets_the_continuation_of_a_request_fail_three_times(make_team) -> None:
    """CAUSE-3."""

    def work(turn: Turn) -> None:
        assert len(team.briefings["lead"]) == 3
        turn.ask("core", "Price?")

    team = make_team(lead=work)
    team.api().send("lead", "Draft.", kind="question")
    team.run(3)
    team.api().reply(team.api().inbox()[0].id, "14")
    team.run(4)
    outcomes = [turn.outcome for turn in team.list_turns("lead")]
    assert outcomes == ["failed", "failed", "done", "failed", "failed", "failed"]


def test_delay_of_an_outage_doubles_up_to_15_minutes_and_a_success_resets_it(make_team) -> None:
    """CAUSE-3."""

    def check_delay(delay_s: int) -> None:
        end_next_turn(team, "research", TurnResult(error="429", is_unavailable=True))
        team.clock.advance(delay_s * 1000 - 1)
        assert not lifecycle.may_begin_turn(team["research"])
        team.clock.advance(1)
        assert lifecycle.may_begin_turn(team["research"])

    team = make_team(research=lambda turn: None)
    team.api().send("research", "Price?")
    for delay_s in (15, 30, 60, 120, 240, 480, 900, 900):
        check_delay(delay_s)
    team.run()
    team.api().send("research", "And now?")
    check_delay(15)


def test_limit_of_one_turn_is_named_in_the_singular(make_team) -> None:
    team = make_team(research=lambda turn: "14 euros")
    team.configure("research", max_turns=1)
    team.api().send("research", "Price?", kind="question")
    team.run(2)
    assert "it has taken 1 turn within" in str(build_agent_status(team["research"]).reason)
