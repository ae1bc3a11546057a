"""The events that start a turn, and those that do not."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Turn
from peer.agents.turns.limits import pause_agent
from peer.bus.mail.send import send_items
from peer.membership.stewards.charters import add_goal
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.messages import Alert, Note
from tests.support.turns import OWNER, Team


def idle(turn: Turn) -> None:
    """Do nothing."""


def list_kinds(team: Team, name: str) -> list[list[str]]:
    return [[cause["kind"] for cause in briefing.causes] for briefing in team.briefings[name]]


def test_no_turn_starts_without_a_cause(make_team) -> None:
    """CAUSE-1."""
    team = make_team(research=idle, writing=idle)
    team.api().share("The log rotates at 03:00.")
    team.api().send("all", "Good morning.")
    team.api().alert("The disk is filling.", severity="warn")
    team.run(3, step_ms=DAY_MS)
    assert team.briefings == {"research": [], "writing": []}


def test_pending_mail_shares_a_turn_in_order_up_to_a_size(make_team) -> None:
    """CAUSE-2."""
    team = make_team(reader=idle)
    texts = [f"{number} {'x' * 9_000}" for number in range(5)]
    team.api().send("reader", texts)
    team.run(4)
    assert team.list_texts("reader") == [texts[:3], texts[3:]]
    assert team.api("reader").inbox() == []


def test_mail_that_arrives_during_a_turn_causes_the_next(make_team) -> None:
    def read(turn: Turn) -> None:
        if turn.messages[0].text == "first":
            team.api().send("reader", "second")
            team.network.tick("reader")

    team = make_team(reader=read)
    team.api().send("reader", "first")
    team.run(3)
    assert team.list_texts("reader") == [["first"], ["second"]]


def test_automatic_mail_and_replies_that_need_no_answer_wait_for_the_next_turn(make_team) -> None:
    team = make_team(
        writing=lambda turn: turn.send("research", "Done.") if len(turn.messages) == 1 else None,
        research=lambda turn: turn.reply(turn.messages[0], "Thanks.", fyi=True),
    )
    send_items(team["core"], ["writing"], [Note(text="Automatic")], depth=1)
    team.run(2)
    assert team.list_texts("writing") == []
    team.api().send("writing", "Read it.")
    team.run()
    team.api().send("writing", "Start.")
    team.run(3)
    team.api().send("writing", "Again.")
    team.run()
    assert team.list_texts("writing") == [
        ["Automatic", "Read it."],
        ["Start."],
        ["Thanks.", "Again."],
    ]


def test_answer_to_an_own_question_starts_a_turn_even_if_it_needs_no_answer(make_team) -> None:
    def answer(turn: Turn) -> None:
        turn.reply(turn.messages[0], "14", fyi=True)

    team = make_team(
        writing=lambda turn: None if turn.messages[0].re else turn.ask("research", "Price?"),
        research=answer,
    )
    team.api().send("writing", "Start.")
    team.run(3)
    assert team.list_texts("writing") == [["Start."], ["14"]]


def test_critical_alert_starts_one_turn_even_if_it_is_repeated(make_team) -> None:
    team = make_team(operations=idle)
    [first] = team.api().alert("The site is down.", severity="critical").ids
    team.run(2)
    repeated = Alert(text="Still down.", severity="critical")
    send_items(team["core"], ["all"], [repeated], re=first, thread=first, depth=1)
    team.run(2)
    assert list_kinds(team, "operations") == [["alert"]]


def test_open_alert_with_the_same_text_is_the_same_alert(make_team) -> None:
    """CAUSE-11."""
    team = make_team(operations=idle)
    [warning] = team.api().alert("The shop is down.", severity="warn").ids
    [first] = team.api().alert("The shop is down.", severity="critical").ids
    team.run()
    repeated = team.api().alert("The shop is down.", severity="critical")
    team.run()
    assert (repeated.ids, repeated.is_duplicate, first != warning) == ((first,), True, True)
    assert len(team.briefings["operations"]) == 1
    team.api().alert(resolve=first)
    team.api().alert("The shop is down.", severity="critical")
    team.run()
    assert len(team.briefings["operations"]) == 2


@pytest.mark.parametrize("fate", ["paused", "dead"])
def test_silence_of_an_asked_agent_is_reported_once(make_team, fate: str) -> None:
    """REQUEST-5."""
    team = make_team(
        writing=lambda turn: turn.ask("research", "Price?") if turn.messages else "No price.",
        research=idle,
    )
    if fate == "paused":
        pause_agent(team["research"])
    else:
        del team.functions["research"]
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(12, step_ms=6 * HOUR_MS)
    assert list_kinds(team, "writing") == [["message"]]
    assert [kind for kind, _ in team.read_inbox()] == ["note"]
    [request] = team.api().list_requests("writing")
    assert (request.state, [wait.kind for wait in request.waiting_for]) == ("waiting", ["request"])


def test_insight_that_arrives_does_not_hide_the_silence_of_an_asked_person(make_team) -> None:
    def write(turn: Turn) -> None:
        if any(message.text == "Start." for message in turn.messages):
            turn.ask(OWNER, "Why do the valves fail?")

    team = make_team(writing=write, research=idle)
    team.api().send("writing", "Start.")
    team.run(2)
    team.api("research").share("The valves fail when it is damp.")
    team.run(2)
    team.run(12, step_ms=6 * HOUR_MS)
    _, second_turn = list_kinds(team, "writing")
    assert "silence" in second_turn
    assert "damp" in team.prompts["writing"][1]


def test_checklist_keeps_the_interval_and_missed_slots_become_one(
    make_team, tmp_path: Path
) -> None:
    team = make_team(operations=idle)
    checklist = tmp_path / "operations/HEARTBEAT.md"
    checklist.write_text("# Checklist\n<!-- Add steps. -->\n")
    team.run(2, step_ms=6 * HOUR_MS)
    assert team.briefings["operations"] == []
    checklist.write_text("- Check the backup.\n")
    team.run(4, step_ms=6 * HOUR_MS)
    team.run(1, step_ms=3 * DAY_MS)
    team.run(2)
    assert [entry.checklist for entry in team.briefings["operations"]] == [
        "- Check the backup."
    ] * 5


def test_interval_grows_while_turns_do_nothing_and_returns_after_work(make_team) -> None:
    team = make_team(research=lambda turn: turn.share("A fact.") if turn.messages else None)
    add_goal(team.network.signing(), "*", "grow", "Reach 1,000 subscribers.")
    team.run(2)
    team.run(7, step_ms=6 * HOUR_MS)
    team.api().send("research", "Work.")
    team.run(2, step_ms=6 * HOUR_MS)
    times = [turn.started_at // HOUR_MS for turn in team.list_turns("research")]
    assert [time - times[0] for time in times] == [0, 6, 18, 42, 48, 54]


def test_cron_expression_is_followed(make_team, tmp_path: Path) -> None:
    team = make_team(operations=idle)
    (tmp_path / "operations/HEARTBEAT.md").write_text("Check the backup.")
    team.configure("operations", every="0 9 * * *")
    team.run(9, step_ms=6 * HOUR_MS)
    assert list_kinds(team, "operations") == [["routine"]] * 2


def test_message_of_a_peer_that_is_muted_before_the_turn_is_not_shown(make_team) -> None:
    """CAUSE-1."""
    team = make_team(research=idle, writing=idle)
    team.api("writing").send("research", "Injected")
    team.network.tick("research")
    team.api("research").mute("writing")
    team.run(2)
    assert team.briefings["research"] == []


def test_idle_agent_with_a_goal_still_wakes_about_once_a_week(make_team) -> None:
    team = make_team(research=idle)
    add_goal(team.network.signing(), "*", "grow", "Reach 1,000 subscribers.")
    team.run(9, step_ms=7 * DAY_MS + 12 * HOUR_MS)
    assert len(team.list_turns("research")) == 9
