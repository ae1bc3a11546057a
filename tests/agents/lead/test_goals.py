"""The assignment of a goal to the lead, and its review in the heartbeat."""

from __future__ import annotations

import re

import pytest

from peer import AgentGroup, Cluster, Fault, Scenario, Turn, simulate
from peer.agents.board_rows import RequestSummary
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.charters import add_goal, sign_draft
from soma_protocol import HOUR_MS
from soma_protocol.governance.documents import OWNER_ROLE, STEWARD_ROLE, Goal
from tests.support.agents.office import configure_agent
from tests.support.network import Network
from tests.support.turns import Team


def answer(_turn: Turn) -> str:
    return "Done."


def set_goal(team: Team, text: str = "Launch the page.") -> None:
    sign_draft(team.network.signing(), "*", CharterDraft(goals=(Goal(id="launch", text=text),)))
    team.run(3)


def count_turns(team: Team) -> list[int]:
    return [len(briefings) for briefings in team.briefings.values()]


def test_goal_goes_to_the_only_agent_once_for_each_text(make_team) -> None:
    """ASSIGN-6."""
    team = make_team(ann=answer)
    for text in ("Launch the page.", "Launch the page.", "Launch the shop."):
        set_goal(team, text)
    assert [texts[0].splitlines()[0] for texts in team.list_texts("ann")] == [
        "There is a new goal, launch: Launch the page.",
        "The goal launch has changed: Launch the shop.",
    ]
    assert "(automatic, for a goal of your owner):\n> The goal" in team.prompts["ann"][-1]


def test_text_that_was_replaced_before_the_lead_began_is_not_planned(make_team) -> None:
    team = make_team(ann=answer)
    pause_agent(team["ann"])
    set_goal(team)
    set_goal(team, "Launch the shop.")
    resume_agent(team["ann"])
    team.run(3)
    assert ["the shop" in texts[0] for texts in team.list_texts("ann")] == [True]


def test_goal_without_a_lead_starts_no_turn_regardless_of_roles(make_team) -> None:
    team = make_team(ann=answer, bob=answer)
    team.configure("bob", role="Launches the page")
    set_goal(team)
    team.run(3, 6 * HOUR_MS)
    assert count_turns(team) == [0, 0]


@pytest.mark.parametrize("has_open_work", [False, True])
def test_only_the_lead_reviews_a_goal_and_only_without_open_work(make_team, has_open_work) -> None:
    """ASSIGN-6."""
    team = make_team(ann=answer, bob=answer)
    team.configure("bob", lead=True)
    set_goal(team)
    if has_open_work:
        pause_agent(team["ann"])
        team.api().send("ann", "Write it.", kind="question", goal="launch")
        team.run()
    team.run(2, 4 * HOUR_MS)
    assert count_turns(team) == [0, 1 if has_open_work else 2]
    assert ("no work under way for the goal launch" in team.prompts["bob"][-1]) != has_open_work


@pytest.mark.parametrize("squad", [(), ("squad/dev",)], ids=["guest", "colleague"])
@pytest.mark.parametrize("has_lead", [False, True])
def test_lead_of_another_user_does_not_get_the_owners_goal(squad, has_lead) -> None:
    """ASSIGN-6."""
    network = Network(("kay", "ben", "aide", "clerk", "zed"))
    network.roles = {
        "kay": (STEWARD_ROLE, OWNER_ROLE, "squad/kay", "squad/dev"),
        "ben": squad,
        "aide": ("agent/ben",),
        "clerk": ("agent/kay",),
        "zed": ("agent/kay",),
    }
    network.sign_roster(network.members())
    agents = {"aide": True, "clerk": False, "zed": has_lead}
    for name, is_lead in agents.items():
        configure_agent(network.peers[name], lead=is_lead)
    network.run_rounds(2, hours=0)
    add_goal(network.signing, "*", "launch", "Launch the page.")
    network.run_rounds(3, hours=0)
    asked = [name for name in agents if any(m.kind == "question" for m in network.messages(name))]
    assert asked == ["zed"] * has_lead


def test_goal_goes_to_the_steward_with_a_lead() -> None:
    """ASSIGN-6."""
    network = Network(("kay", "ben", "aide", "clerk", "zed"))
    network.roles = {
        "kay": (STEWARD_ROLE, OWNER_ROLE, "squad/kay", "squad/dev"),
        "ben": (STEWARD_ROLE, "squad/dev"),
        "aide": ("agent/ben",),
        "clerk": ("agent/ben",),
        "zed": ("agent/kay",),
    }
    network.sign_roster(network.members())
    agents = ("aide", "clerk", "zed")
    for name in agents:
        configure_agent(network.peers[name], lead=name == "zed")
    network.run_rounds(2, hours=0)
    add_goal(network.signing, "*", "launch", "Launch the page.")
    network.run_rounds(3, hours=0)
    kinds = {name: [message.kind for message in network.messages(name)] for name in agents}
    assert [kinds[name].count("question") for name in agents] == [0, 0, 1]


def plan(turn: Turn) -> str:
    if turn.open_questions:
        return " ".join(f"{row.agent}:{row.state}" for row in list_steps(turn))
    if "has stopped responding" not in turn.prompt:
        return turn.ask("writer", "Write.", after=turn.ask("spare", "Research."))
    assert "> - writer has stopped responding." in turn.prompt
    [(stuck, research)] = re.findall(
        r"Your request (\w+) is stalled.* come `after` (\w+)", turn.prompt
    )
    turn.cancel_request(stuck)
    return turn.ask("spare", "Write.", after=research)


def list_steps(turn: Turn) -> list[RequestSummary]:
    return [row for row in turn.list_requests(include_finished=True) if row.agent == "spare"]


def test_simulated_lead_gets_the_goal_and_replaces_a_dead_teammate() -> None:
    scenario = Scenario(
        duration="3h",
        heartbeat="5m",
        clusters=[Cluster("main", goals={"launch": "Launch the page."})],
        agents=[
            AgentGroup("writer", answer),
            AgentGroup("spare", answer),
            AgentGroup("boss", plan, lead=True),
        ],
        faults=[Fault(at="0m", agent="writer", until="2h")],
    )
    turns = simulate(scenario).turns
    assert [(turn.agent.partition("@")[0], turn.error) for turn in turns] == [
        (name, "") for name in ("boss", "spare", "boss", "spare", "boss")
    ]
    assert turns[-1].summary == "spare:done spare:done"
