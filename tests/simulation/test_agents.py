"""`peer.simulate`: real peers run Python agents on a simulated clock."""

from __future__ import annotations

import os
import random
import sys
from collections import Counter
from pathlib import Path

import pytest

from peer import AgentGroup, Cluster, Fault, OwnerMessage, Scenario, Turn, simulate
from peer.simulation import network

pytestmark = pytest.mark.integration

HOUR_S = 3_600


def answer(turn: Turn) -> str:
    return f"Number {random.random()}"


def test_idle_agent_takes_few_turns_in_a_week_unless_it_has_a_checklist() -> None:
    scenario = Scenario(
        duration="169h",
        heartbeat="1d",
        clusters=[Cluster("main"), Cluster("shop", goals={"uptime": "Keep the shop running"})],
        agents=[
            AgentGroup("goal", answer, cluster="shop"),
            AgentGroup("nothing", answer),
            AgentGroup("checklist", answer, checklist="Check the build disk."),
        ],
    )
    counts = Counter(turn.agent for turn in simulate(scenario).turns)
    assert 0 < counts["goal@shop"] <= 10
    assert (counts["nothing@main"], counts["checklist@main"]) == (0, 7 * 4)


@pytest.mark.parametrize("error", [KeyError("price"), SystemExit(0)])
def test_exception_fails_the_turn_and_the_run_goes_on(error: BaseException) -> None:
    def fail(turn: Turn) -> str:
        raise error

    agents = [AgentGroup("broken", fail), AgentGroup("sound", answer)]
    messages = [OwnerMessage("broken", "Ready?"), OwnerMessage("sound", "Ready?", at="1h")]
    result = simulate(Scenario(duration="2h", agents=agents, messages=messages))
    assert [turn.outcome for turn in result.turns] == ["failed", "failed", "failed", "done"]
    assert result.turns[0].error == repr(error)
    assert "raise error" in result.turns[0].traceback
    assert [question.to for question in result.unanswered_questions] == ["broken@main"]


@pytest.mark.parametrize(
    "fault", [Fault("1h", "3h", agent="scout"), Fault("1h", "3h", folder="main")]
)
def test_question_during_a_fault_is_answered_when_it_ends(fault: Fault) -> None:
    scenario = Scenario(
        duration="4h",
        heartbeat="1d",
        agents=[AgentGroup("scout", answer)],
        messages=[OwnerMessage("scout", "Ready?", at="2h")],
        faults=[fault],
    )
    [reply] = [message for message in simulate(scenario).messages if message.kind == "answer"]
    assert 3 * HOUR_S <= reply.time_s < 3 * HOUR_S + 60


def test_asker_still_waits_after_a_day_for_a_silent_agent() -> None:
    """Its answer may only be waiting for an approval. The owner is told instead."""

    def ask(turn: Turn) -> None:
        if turn.messages:
            turn.ask("scout", "Ready?")

    scenario = Scenario(
        duration="28h",
        heartbeat="1h",
        agents=[AgentGroup("lead", ask), AgentGroup("scout", answer)],
        messages=[OwnerMessage("lead", "Ask scout.", kind="note", at="1h")],
        faults=[Fault("30m", agent="scout")],
    )
    assert [turn.causes for turn in simulate(scenario).turns] == [["message"]]


def test_question_to_all_and_critical_alert_wake_teammates_at_once() -> None:
    def lead(turn: Turn) -> None:
        if turn.messages[0].authority == "owner":
            turn.ask("all", "Which disk is full?")
        else:
            turn.alert("The build disk is full.", "critical")

    scenario = Scenario(
        duration="2h",
        heartbeat="1d",
        agents=[AgentGroup("lead", lead), AgentGroup("scout", answer, count=2)],
        messages=[OwnerMessage("lead", "Start.", kind="note", at="1h")],
    )
    result = simulate(scenario)
    assert not result.unanswered_questions
    alerted = {turn.agent for turn in result.turns if "alert" in turn.causes}
    assert alerted == {"scout-1@main", "scout-2@main"}
    assert result.turns[-1].time_s < HOUR_S + 60


def test_insight_crosses_links_after_an_outage_and_earns_its_author_a_reputation() -> None:
    def share(turn: Turn) -> None:
        turn.share(f"The cache of {turn.agent} needs a limit.")

    def rate(turn: Turn) -> str:
        for insight in turn.briefing.insights:
            turn.rate(insight["id"], "helped")
        return " ".join(insight["from"] for insight in turn.briefing.insights)

    scenario = Scenario(
        duration="6h",
        heartbeat="1d",
        clusters=[Cluster("north"), Cluster("middle"), Cluster("south")],
        links=[("north", "middle"), ("middle", "south")],
        agents=[
            AgentGroup("author", share, cluster="north", export=True),
            AgentGroup("private", share, cluster="north"),
            AgentGroup("reader", rate, cluster="south", read_linked=True, joins="4h"),
            AgentGroup("closed", rate, cluster="south"),
        ],
        messages=[
            *(OwnerMessage(name, "Share.", kind="note", at="1h") for name in ("author", "private")),
            *(OwnerMessage(name, "Which cache limit?", at="5h") for name in ("reader", "closed")),
        ],
        faults=[Fault("30m", "3h", link=("south", "middle"))],
    )
    result = simulate(scenario)
    hours = {
        insight.author: {name: time_s // HOUR_S for name, time_s in insight.reached_s.items()}
        for insight in result.insights
    }
    assert hours == {
        "author@north": {"north": 1, "middle": 1, "south": 3},
        "private@north": {"north": 1},
    }
    summaries = {turn.agent: turn.summary for turn in result.turns}
    assert (summaries["reader@south"], summaries["closed@south"]) == ("author@north", "")
    scores = {(entry.cluster, entry.author): entry.score for entry in result.reputations}
    assert scores["south", "author@north"] > 0.5


def test_dotted_and_long_cluster_names_work_in_links_faults_and_patterns() -> None:
    sites = ["dock.eu", "dock.us", f"{'x' * 32}.eu"]
    scenario = Scenario(
        duration="2h",
        clusters=[Cluster(name) for name in ("eu", *sites)],
        links=[("eu", site) for site in sites],
        agents=[
            AgentGroup("scout", lambda turn: turn.share(answer(turn)), cluster=site, export=True)
            for site in sites
        ],
        messages=[OwnerMessage("scout@*.eu", "Share.", kind="note", at="30m")],
        faults=[Fault("10m", "1h", link=("dock.eu", "eu"))],
    )
    hours = {entry.author: entry.reached_s["eu"] // HOUR_S for entry in simulate(scenario).insights}
    assert hours == {"scout@dock.eu": 1, f"scout@{sites[2]}": 0}


def test_result_depends_on_the_seed_but_not_on_which_homes_stay_in_memory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    scenario = Scenario(
        duration="3h",
        clusters=[Cluster("main"), Cluster("far")],
        links=[("main", "far")],
        agents=[AgentGroup("scout", lambda turn: turn.share(answer(turn)), count=3, export=True)],
        messages=[OwnerMessage("scout", "Ready?", every="1h")],
    )
    result = simulate(scenario, seed=1)
    assert len({insight.text for insight in result.insights if "far" in insight.reached_s}) == 9
    assert simulate(scenario, seed=2).insights[0].text != result.insights[0].text
    monkeypatch.setattr(network, "MAX_OPEN_HOMES", 2)
    assert simulate(scenario, seed=1) == result


def test_run_hides_the_callers_home_and_session_and_restores_the_process(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PEER_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PEER_AGENT", "caller")

    def inspect(turn: Turn) -> str:
        turn.search("anything")
        return f"{turn.messages[0].authority} {os.environ['PEER_HOME']}"

    scenario = Scenario(agents=[AgentGroup("a", inspect)], messages=[OwnerMessage("a", "Where?")])
    before = (dict(os.environ), os.getcwd(), random.getstate(), [*sys.path])
    assert [turn.summary for turn in simulate(scenario).turns] == ["owner home"]
    assert (dict(os.environ), os.getcwd(), random.getstate(), sys.path) == before
    assert not (tmp_path / "home").exists()


def test_timed_routines_and_reminders_run_and_the_others_are_named(tmp_path: Path) -> None:
    (tmp_path / "agent.py").write_text(
        "def turn(turn):\n"
        "    if turn.messages:\n"
        "        turn.add_routine('Pay the rent.', at='tuesday 12:00')\n"
    )
    (tmp_path / "shop.toml").write_text(
        'duration = "2d"\nmessages = [{to = "books", text = "Remind me.", kind = "note"}]\n'
        '[[agents]]\nname = "books"\nfunction = "agent.py:turn"\n'
        '[agents.routines.report]\nevery = "0 9 * * *"\ntext = "Report."\n'
        '[agents.routines.orders]\nevery = "5m"\nwhen = "echo 1"\ntext = "Check."\n'
        '[agents.routines.scans]\nwatch = "~/Scans"\ntext = "Book."\n'
    )
    result = simulate(tmp_path / "shop.toml")
    assert [turn.time_s // HOUR_S for turn in result.turns] == [0, 9, 33, 36]
    assert len(result.omissions) == 2
