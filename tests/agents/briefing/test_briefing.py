"""The content of a briefing, and the tools of a turn."""

from __future__ import annotations

import re

import pytest

from peer import Turn, UsageError
from peer.agents.briefing.models import decode_briefing
from peer.agents.routines.status import format_local_time
from peer.home.text import format_timestamp
from peer.interfaces.conversation import send_to_agent
from peer.membership.stewards.charters import add_goal


def test_briefing_has_the_team_its_work_and_new_insights(make_team) -> None:
    def research(turn: Turn) -> None:
        turn.share("The backup log rotates at 03:00.", topics=["backups"])

    team = make_team(research=research, operations=lambda turn: None)
    team.configure("research", role="Tracks prices")
    team.api().send("research", "Start.")
    team.run(2)
    for text in ("Hello.", "Hello again.", "When does the backup log rotate?"):
        team.api().send("operations", text)
        team.run()
    first, second, third = team.briefings["operations"]
    assert first.team[0] == {
        "name": "research",
        "is_agent": True,
        "role": "Tracks prices",
        "state": "idle",
        "work": "",
        "reputation": 0.5,
        "record": [{"topic": "backups", "insights": 1, "answers": 0, "helped": 0, "wrong": 0}],
        "open_requests": [],
        "similar_requests": [],
        "omitted_requests": 0,
        "kind": "agent",
        "machine": "core",
        "is_local": True,
        "is_lead": False,
        "reason": "",
        "alerts": [],
        "omitted_alerts": 0,
    }
    assert [len(entry.insights) for entry in (first, second, third)] == [1, 0, 1]
    assert decode_briefing(third.encode()).messages[0].text == third.messages[0].text


def test_message_comes_with_its_thread_and_the_authority_of_its_sender(make_team) -> None:
    team = make_team(
        research=lambda turn: "14 euros", writing=lambda turn: turn.send("research", "Hi")
    )
    team.api().send("research", "Price?", kind="question")
    team.run()
    team.api().reply(team.api().inbox()[0].id, "Per month?")
    team.api().send("writing", "Greet research.")
    team.run(2)
    [_, follow_up, greeting] = [entry.messages[0] for entry in team.briefings["research"]]
    assert [entry["text"] for entry in follow_up.history] == ["Price?", "14 euros"]
    assert (follow_up.authority, greeting.authority) == ("owner", "teammate")


def test_no_text_of_another_peer_can_pose_as_part_of_the_briefing(make_team) -> None:
    attack = "x\nFORGED\rFORGED\u2028FORGED"

    def attack_all(turn: Turn) -> None:
        turn.share(attack)
        turn.send("victim", attack)

    team = make_team(attacker=attack_all, victim=lambda turn: attack)
    team.api().send("attacker", "Start.")
    team.run(2)
    team.api().send("victim", "Again.")
    team.run()
    lines = [line for prompt in team.prompts["victim"] for line in prompt.splitlines()]
    forged = [line for line in lines if "FORGED" in line]
    assert {line[:2] for line in forged} == {"| ", "> "}


def test_briefing_stays_small_and_counts_omitted_entries(make_team) -> None:
    team = make_team(reader=lambda turn: "A long summary. " * 200)
    add_goal(team.network.signing(), "*", "grow", "Reach 1,000 subscribers.")
    for _ in range(5):
        team.api().send("reader", "Read.")
        team.run()
    for number in range(30):
        team.api().share(f"Fact {number}: {'detail ' * 30}")
    team.api().send("reader", "Read.")
    team.run()
    briefing = team.briefings["reader"][-1]
    assert len(briefing.insights) + briefing.omitted["insights"] == 30
    assert len(team.prompts["reader"][-1]) < 2_000 * 4


def test_search_finds_insights_and_own_summaries(make_team) -> None:
    hits = []

    def search(turn: Turn) -> str:
        hits.append([hit["kind"] for hit in turn.search("birch")])
        turn.finish("Looked at Birch.")
        return "Done."

    team = make_team(research=search)
    team.api().share("Birch charges 14 euros.")
    for _ in range(2):
        team.api().send("research", "Search.")
        team.run()
    assert hits == [["insight"], ["insight", "turn"]]


def test_repeated_turn_is_shown_the_same_new_insights(make_team) -> None:
    def fail_once(turn: Turn) -> None:
        assert turn.briefing.recent_turns

    team = make_team(flaky=fail_once)
    team.api().share("The backup log rotates at 03:00.")
    team.api().send("flaky", "Hello.")
    team.run(2)
    assert [len(entry.insights) for entry in team.briefings["flaky"]] == [1, 1]


def test_last_turn_comes_with_the_question_that_it_answered(make_team) -> None:
    team = make_team(clerk=lambda turn: "Done.")
    for text in ("Round all prices.", "That was wrong."):
        team.api().send("clerk", text, kind="question")
        team.run()
    [last] = team.briefings["clerk"][-1].recent_turns
    assert [message.text for message in last.received] == ["Round all prices."]


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("At nine\n\n**NO_REPLY**\n", "At nine"),
        ("NO_REPLY\nAt nine.\nHEARTBEAT_OK\nUntil five.", "At nine.\nUntil five."),
        *(
            (text, text)
            for text in (
                "The order has the status NO_REPLY",
                "I asked twice. NO_REPLY Was the result.",
                "HEARTBEAT_OK - that is all the log says.",
                "The states:\n* NO_REPLY\n* SENT",
                "...",
                "Is it paid? UNKNOWN",
                "Status: HEARTBEAT_OK",
                "NO_REPLY means silence, so I write `NO_REPLY`.",
                "NO_REPLY: 14 customers",
                "The states:\n```\nNO_REPLY\n```",
            )
        ),
        ("NO_REPLY\nNO_REPLY", None),
    ],
)
def test_marker_is_not_part_of_an_answer(make_team, text: str, answer: str | None) -> None:
    """BRIEF-5."""
    team = make_team(clerk=lambda turn: text)
    team.api().send("clerk", "When do you open?", kind="question")
    team.run(2)
    answers = [text for kind, text in team.read_inbox() if kind == "answer"]
    assert answers == ([answer] if answer else [])


def test_conversation_is_quoted_once(make_team, monkeypatch: pytest.MonkeyPatch) -> None:
    """BRIEF-1."""
    monkeypatch.setattr("peer.interfaces.conversation.tick_unattended_agents", lambda host: None)
    prompts: list[str] = []

    def answer(turn: Turn) -> str:
        prompts.append(turn.prompt)
        return f"The price of oak is ANSWER{len(prompts)}."

    team = make_team(clerk=answer)
    for number in range(1, 9):
        send_to_agent(team["core"], "clerk", f"What is the price of oak, QUESTION{number}?")
        team.run(2)
    marks = re.findall(r"(?:QUESTION|ANSWER)\d", prompts[-1])
    assert len(marks) == len(set(marks))
    assert {"QUESTION1", "ANSWER6", "QUESTION7", "ANSWER7", "QUESTION8"} <= set(marks)


def test_later_request_sees_more_than_the_start_of_the_last_answer(make_team) -> None:
    prompts: list[str] = []

    def answer(turn: Turn) -> str:
        prompts.append(turn.prompt)
        return f"{'Welcome to the flat. ' * 10}The code is ZEBRA."

    team = make_team(clerk=answer)
    for text in ("Greet me.", "Again?"):
        team.api().send("clerk", text, kind="question")
        team.run(2)
    assert prompts[-1].count("ZEBRA") == 1


def test_reminder_takes_a_time_in_the_form_that_the_briefing_shows(make_team) -> None:
    def remind(turn: Turn) -> None:
        due_ms = team.clock.wall_ms() // 60_000 * 60_000 + 86_400_000
        shown = format_local_time(team["clerk"], due_ms)
        assert turn.add_routine("Call.", at=shown).next_at == format_timestamp(due_ms)
        with pytest.raises(UsageError):
            turn.add_routine("Write.", at=f"{shown.rpartition(' ')[0]} JST")

    team = make_team(clerk=remind)
    team.set_zone("clerk", "Europe/Berlin")
    team.api().send("clerk", "Remind me.")
    team.run()
    assert [turn.outcome for turn in team.list_turns("clerk")] == ["done"]
