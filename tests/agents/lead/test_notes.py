"""The host's notes to a lead, and the warning of a degraded agent."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.agents.oversight import notes
from peer.agents.requests.orders import give_order
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.interfaces.views.action_items import list_action_items
from soma_protocol import DAY_MS, HOUR_MS
from tests.support.turns import Team


def fail(_turn: Turn) -> str:
    raise RuntimeError("broken")


def answer(_turn: Turn) -> str:
    return "Done."


@pytest.fixture
def team(make_team) -> Team:
    team: Team = make_team(boss=answer, ann=fail)
    team.configure("boss", lead=True)
    team.run()
    return team


def cause_failure(team: Team) -> str:
    """Let a request of the owner fail, and return its short id."""
    [request_id] = team.api().send("ann", "Work.", kind="question").ids
    team.run(5)
    return request_id[:8]


def list_notes(team: Team) -> list[str]:
    return [text for texts in team.list_texts("boss") for text in texts if "new trouble" in text]


def test_trouble_within_the_hour_is_told_later_unless_it_has_ended(team: Team) -> None:
    """ASSIGN-7."""
    ids = [cause_failure(team) for _ in range(3)]
    give_order(team["core"], ids[2], "cancel")
    assert len(list_notes(team)) == 1
    team.run(26, HOUR_MS // 12)
    named_ids = [[each for each in ids if each in note] for note in list_notes(team)]
    assert named_ids == [ids[:1], ids[1:2]]


def test_trouble_that_ends_while_the_lead_is_paused_starts_no_turn(team: Team) -> None:
    pause_agent(team["boss"])
    give_order(team["core"], cause_failure(team), "cancel")
    lasting = cause_failure(team)
    resume_agent(team["boss"])
    team.run(3)
    [note] = list_notes(team)
    assert (lasting in note, note.count("has failed")) == (True, 1)
    assert "(automatic, from your machine):\n> You are the lead" in team.prompts["boss"][0]


def test_note_of_a_killed_tick_is_sent_by_the_next(team: Team, monkeypatch) -> None:
    queue_note = notes._queue_note

    def die(*arguments) -> None:
        queue_note(*arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(notes, "_queue_note", die)
        with pytest.raises(KeyboardInterrupt):
            cause_failure(team)
    team.run(3)
    assert len(list_notes(team)) == 1


def test_failure_of_the_lead_on_a_note_causes_no_further_note(team: Team) -> None:
    team.functions["boss"] = fail
    cause_failure(team)
    team.run(30, HOUR_MS // 12)
    assert len({briefing.request for briefing in team.briefings["boss"]}) == 1


@pytest.mark.parametrize("is_by_owner", [False, True])
def test_used_up_limit_is_trouble_but_the_owners_pause_is_not(team: Team, is_by_owner) -> None:
    team.functions["ann"] = answer
    team.configure("ann", max_turns=100 if is_by_owner else 1)
    team.api().send("ann", "Work.", kind="question")
    team.run()
    if is_by_owner:
        pause_agent(team["ann"])
    team.run(3)
    assert ["ann takes no turns" in note for note in list_notes(team)] == [True] * (not is_by_owner)


def test_lead_that_is_woken_as_the_requester_gets_no_note_too(team: Team) -> None:
    team.functions["boss"] = lambda turn: "No." if turn.open_questions else turn.ask("ann", "Work.")
    team.api().send("boss", "Plan.", kind="question")
    team.run(10)
    assert (len(team.briefings["boss"]), list_notes(team)) == (2, [])


def test_step_that_a_live_agent_has_kept_for_a_day_is_told_once(team: Team) -> None:
    """ASSIGN-7."""
    ids: list[str] = []

    def plan(turn: Turn) -> None:
        if not ids:
            ids.append(turn.ask("ann", "Work."))

    team.functions["boss"] = plan
    pause_agent(team["ann"])
    team.api().send("boss", "Plan.", kind="question")
    team.run(23, HOUR_MS)
    assert list_notes(team) == []
    team.run(6, HOUR_MS)
    [note] = list_notes(team)
    assert f"Your request {ids[0][:8]} is stalled at ann, for a day now." in note


@pytest.mark.parametrize("ending", ["good turn", "day"])
def test_three_failed_turns_raise_a_warning_that_starts_no_turn_and_ends(make_team, ending) -> None:
    """ASSIGN-9."""
    team = make_team(ann=fail, bob=answer)

    def list_warnings() -> list[str]:
        items = list_action_items(team["core"], offline=True)
        return [item.severity for item in items if "ann is degraded" in item.text]

    team.api().send("ann", "Work.", kind="question")
    team.run(2)
    assert list_warnings() == []
    team.run(2)
    assert list_warnings() == ["warn"]
    if ending == "good turn":
        team.functions["ann"] = answer
        team.api().send("ann", "Work again.", kind="question")
    team.run(2, DAY_MS if ending == "day" else 10_000)
    assert (list_warnings(), team.briefings["bob"]) == ([], [])


@pytest.mark.parametrize("to", ["all", "bob"])
@pytest.mark.parametrize("is_resolved", [False, True])
def test_alert_that_was_resolved_in_time_starts_no_turn(make_team, to, is_resolved) -> None:
    """ASSIGN-7."""
    team = make_team(bob=answer)
    [alert_id] = team.api().alert("The site is down.", severity="critical", to=to).ids
    if is_resolved:
        team.api().alert(resolve=alert_id)
    team.run(3)
    assert len(team.briefings["bob"]) == (0 if is_resolved else 1)
