"""The size of the first request of a trivial turn in a real team."""

from __future__ import annotations

import json

import pytest

from peer import Turn
from peer.agents.runner import launcher, lifecycle
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.engine.run import run_engines
from peer.home.config.settings import load_settings
from tests.support.agents.five_agents import AGENTS, FiveAgents
from tests.support.agents.five_agents import five as five  # noqa: PLC0414
from tests.support.agents.model_replies import build_reply
from tests.support.servers.json_server import serve_json

pytestmark = pytest.mark.integration
GOAL = "Launch the new website of Miller's bakery by the end of March, and win ten more clients."
FINDINGS = "The checkout lacks the allergens, and the photos are much too large. " * 10
SANDBOX_BYTES = 150  # A sandboxed agent is also told what it can reach.
TOPICS = {
    "boss": ("planning", "clients", "deadlines"),
    "writer": ("copywriting", "newsletter", "style"),
    "coder": ("python", "frontend", "testing"),
    "research": ("prices", "competitors", "keywords"),
    "ops": ("nginx", "backups", "domains"),
}


def delegate_work(five: FiveAgents) -> None:
    """Let the lead hand out four long steps, and report on their long answers."""
    others = [name for name in AGENTS if name != "boss"]

    def plan(turn: Turn) -> None:
        for name in others:
            turn.ask(name, f"Check this, {name}. {FINDINGS}")

    five.ask("boss", f"Have this checked. {FINDINGS}", plan)
    five.sync()
    for name in others:
        five.take_turn(name, lambda _: f"That is right. {FINDINGS}")
    five.sync()
    five.take_turn("boss", lambda _: f"All agree. {FINDINGS}")


@pytest.mark.parametrize(("name", "has_worked"), [("boss", True), ("writer", False)])
def test_first_request_in_a_team_of_five_has_under_7000_bytes(
    five: FiveAgents, name: str, has_worked: bool
) -> None:
    """BRIEF-3."""
    for author, topics in TOPICS.items():
        for topic in topics:
            five.api(author).share(f"The {topic} need a review each month.", topics=[topic])
    five.laptop("charter", "goal", "add", "launch", GOAL)
    five.sync(2)
    for each in AGENTS:  # A first turn also has the digest for newcomers.
        five.take_turn(each)
        five.ask(each, "Are you ready for the bakery's launch?", lambda _: "Yes, I am ready.")
    if has_worked:
        delegate_work(five)
    five.sync()
    agent = five.peers[name]
    with serve_json(lambda _: build_reply("At nine.")) as (url, requests):
        five.laptop("config", "set", "providers.local.url", url)
        five.laptop("agent", "add", name, "--engine", "local:small", "--no-sandbox", "--yes")
        for peer in (agent, five.peers["kay"]):
            peer.settings = load_settings(five.peers["kay"].folder or "", {})
        five.api().send(name, "When do you open?", kind="question")
        five.tick(name)
        turn = lifecycle.begin_turn(agent)
        assert turn is not None
        launcher.write_briefing(agent, turn, launcher.get_turn_folder(agent.folder or "", turn.id))
        result = run_engines(RunningTurn(agent, five.peers["kay"], turn.id))
    assert result.text == "At nine.", result
    text = json.dumps(requests[0])
    assert [part in text for part in (GOAL, "backups", "agent on server", " team")] == [True] * 4
    assert int(requests[0]["headers"]["Content-Length"]) + SANDBOX_BYTES < 7_000
    assert ("All agree." if has_worked else "Yes, I am ready.") in text


def test_turn_whose_question_was_cancelled_makes_room_for_the_team(make_team) -> None:
    asked = []

    def plan(turn: Turn) -> str | None:
        text = turn.messages[0].text if turn.messages else "Given up."
        if text == "Plan.":
            asked.append(turn.ask("ann", "Which dates?"))
            turn.ask("ann", "Which prices?", after=asked)
            return None
        if text == "Stop.":
            turn.cancel_request(asked[0])
        return f"{text} {FINDINGS}"

    def postpone(turn: Turn) -> None:
        turn.ask("core", "Which dates?")

    team = make_team(boss=plan, ann=postpone)
    team.configure("boss", engines=("local:small",))
    for text in ("Plan.", "Stop.", "Third."):
        team.api().send("boss", text, kind="question")
        team.run(3)
    assert "Which dates?" not in team.prompts["boss"][-1].partition("# Your last turns")[2]


def test_only_finished_turns_make_room_for_the_team(make_team) -> None:
    def plan(turn: Turn) -> str | None:
        if turn.messages[0].text == "Plan.":
            turn.ask("core", "Which dates?")
            return None
        return f"{turn.messages[0].text} {FINDINGS}"

    team = make_team(boss=plan, ann=lambda _: None)
    team.configure("boss", engines=("local:small",))
    for text in ("Plan.", "First.", "Second.", "Third."):
        team.api().send("boss", text, kind="question")
        team.run(2)
    assert [row.received[0].text for row in team.briefings["boss"][-1].recent_turns] == [
        "Plan.",
        "Second.",
    ]
