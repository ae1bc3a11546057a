"""Agents see each other's work and records."""

from __future__ import annotations

import pytest

from peer import Peer, Teammate, Turn
from peer.agents.runner.control import cancel_turn
from peer.agents.turn import run_turn_in_process
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.agents.turn_helpers import rest
from tests.support.turns import OWNER, Team


def wake(team: Team, name: str) -> None:
    team.api().send(name, "Hello.")
    team.run()


@pytest.mark.costly
def test_heartbeat_names_an_agents_requester_but_quotes_no_message(make_team) -> None:
    """TEAM-1."""
    team = make_team(
        busy=lambda turn: turn.ask("slow", "The secret plan?"),
        slow=lambda turn: turn.ask(OWNER, "The secret date?"),
        reader=rest,
    )
    team.api().send("busy", "The secret price?", kind="question")
    team.run(2)
    wake(team, "reader")
    work = {row["name"]: row["work"] for row in team.briefings["reader"][-1].team}
    assert OWNER in work["busy"]
    assert "slow" in work["busy"]
    assert "busy" in work["slow"]
    assert "secret" not in str(work)
    assert "secret" not in str(homes.get_neighbours(team["reader"]))
    assert "secret date" not in team.prompts["reader"][-1], "it was put to a person"


def wait_for_owner(turn: Turn) -> None:
    turn.ask(
        next(row.name for row in turn.briefing.team if row.role == "your owner"), "Which dates?"
    )


def see_teammate(team: Team, text: str = "Hello.") -> Teammate:
    team.api().send("reader", text)
    team.run()
    return next(row for row in team.briefings["reader"][-1].team if row.name == "busy")


def test_briefing_has_a_teammates_open_requests_and_warns_of_a_similar_one(make_team) -> None:
    team = make_team(busy=wait_for_owner, reader=rest)
    title = "Translate the pricing page into French"
    team.api().send("busy", f"{title}\nThe door code is CANARY.", kind="question")
    team.run(2)
    row = see_teammate(team)
    assert (row.open_requests, row.similar_requests) == ([title], [])
    assert title in team.prompts["reader"][-1]
    assert "CANARY" not in team.prompts["reader"][-1]
    assert see_teammate(team, "Translate the pricing page to French").similar_requests == [title]
    cancel_turn(team["busy"])
    assert see_teammate(team).open_requests == []


@pytest.mark.parametrize("sandboxed", ["busy", "reader"])
def test_titles_need_each_agent_to_accept_the_other(make_team, sandboxed: str) -> None:
    """TEAM-2."""
    team = make_team(busy=wait_for_owner, reader=rest)
    team.configure(sandboxed, function="", engines=("ollama:m",))
    team.api().send("busy", "Pay the plumber", kind="question")
    team.run(3)
    assert see_teammate(team).open_requests == []
    team.configure("reader" if sandboxed == "busy" else "busy", accept_from=(sandboxed,))
    assert see_teammate(team).open_requests == ["Pay the plumber"]


def test_request_of_a_third_agent_is_hidden_unless_it_shares_its_own(make_team) -> None:
    """TEAM-2."""
    team = make_team(
        busy=wait_for_owner, reader=rest, third=lambda turn: turn.ask("busy", "Pay the plumber")
    )
    team.configure("third", function="", engines=("ollama:m",))
    team.configure("busy", accept_from=("third",))
    team.api().send("third", "Go.")
    team.run(3)
    assert see_teammate(team).open_requests == []
    team.configure("reader", accept_from=("third",))
    assert see_teammate(team).open_requests == ["Pay the plumber"]


@pytest.mark.costly
def test_record_counts_ratings_by_topic_and_raises_the_reputation(make_team) -> None:
    def rate_all(turn: Turn) -> None:
        for insight in turn.briefing.insights:
            turn.rate(insight["id"], "helped")

    team = make_team(
        expert=lambda turn: turn.share("Birch charges 14 euros.", topics=["prices"]), user=rate_all
    )
    for name in ("expert", "user", "user"):
        wake(team, name)
    before, after = (briefing.team[0] for briefing in team.briefings["user"])
    assert [(row["topic"], row["helped"]) for row in after["record"]] == [("prices", 1)]
    assert after["reputation"] > before["reputation"]


def test_agent_sees_and_resolves_only_its_own_alerts(make_team) -> None:
    raised: list[str] = []

    def watch(turn: Turn) -> None:
        for alert in turn.briefing.open_alerts:
            turn.resolve_alert(alert.id)
        if not raised:
            raised.append(turn.alert("The boiler is off.", "warn"))

    team = make_team(watcher=watch, other=rest)
    for name in ("watcher", "other"):
        wake(team, name)
    assert list(team.briefings["other"][-1].open_alerts) == []
    with pytest.raises(UsageError):
        team.api("other").alert(resolve=raised[0])
    for _ in range(2):
        wake(team, "watcher")
    listed = [[alert.id for alert in each.open_alerts] for each in team.briefings["watcher"]]
    assert listed == [[], raised, []]


@pytest.mark.costly
def test_titles_reach_the_users_other_machine_but_no_colleague(tmp_path, monkeypatch) -> None:
    """TEAM-2."""
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    colleague = laptop.invite("colleague")
    laptop("squad", "add", "office", "kay", "server", "colleague")
    laptop.add_agent("reader")
    for machine, name in ((server, "busy"), (colleague, "helper")):
        machine.add_agent(name)
        with machine.open(name) as agent:
            fingerprint = agent.fingerprint
        laptop("member", "admit", name, "--fingerprint", fingerprint)

    def tick_all() -> None:
        for machine in (laptop, colleague, server) * 2:
            machine("tick", "--all")

    def list_titles(sender: Machine, machine: Machine, name: str) -> list[str]:
        briefings = []
        sender("send", name, "Hello.")
        machine("tick", "--all")
        with machine.open(name) as agent:
            run_turn_in_process(
                agent, lambda turn: briefings.append(turn.briefing), Peer.from_local
            )
        return list(next(row for row in briefings[0].team if row.name == "busy").open_requests)

    tick_all()
    laptop("send", "busy", "Pay the plumber", "--kind", "question")
    colleague("send", "busy", "Book my holiday", "--kind", "question")
    tick_all()
    for _ in range(2):
        with server.open("busy") as agent:
            run_turn_in_process(agent, wait_for_owner, Peer.from_local)
        tick_all()
    assert list_titles(laptop, laptop, "reader") == ["Pay the plumber"]
    assert list_titles(colleague, laptop, "reader") == []
    assert list_titles(colleague, colleague, "helper") == []


@pytest.mark.costly
@pytest.mark.parametrize("names", [["reader"], ["reader", "busy"]])
def test_briefing_names_the_tool_to_share_for_a_teammate_and_to_rate_for_an_insight(
    make_team, names: list[str]
) -> None:
    team = make_team(**dict.fromkeys(names, rest))
    team.configure("reader", engines=("claude",))
    team.run()
    wake(team, "reader")
    prompt = team.prompts["reader"][-1]
    assert ["share_insight" in prompt, "rate_insight" in prompt] == [len(names) > 1, False]
    team.api().share("Birch charges 14 euros.")
    team.api().send("reader", "What does Birch charge?")
    team.run()
    assert "`rate_insight`" in team.prompts["reader"][-1]
    team.api().share("The van comes on Friday.")
    team.api().send("reader", "Hello.")
    team.run()
    assert [text in team.prompts["reader"][-1] for text in ("van", "rate_insight")] == [True, False]
