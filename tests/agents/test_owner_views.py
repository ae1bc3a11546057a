"""The owner's view of a team: status, report, sessions, spending, search and the lack of noise."""

from __future__ import annotations

from typing import Any

import pytest

from peer.agents.turns import limits
from peer.bus.delivery.spending import list_remote_usage
from peer.home.caller import TURN_PROGRAM, UNREGISTERED, Caller
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_status
from peer.membership.stewards.charters import build_next_charter, get_base_charter
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.governance.documents import Budget
from soma_protocol.health_issues import HealthIssue
from soma_protocol.records import replace
from tests.support.agents.turn_helpers import answer, ask, make_paid_team
from tests.support.turns import OWNER, Team

NAMES = ("design", "ops", "research", "sales", "writing")


def sign_budget(team: Team, resource: str, amount: int) -> None:
    signing = team.network.signing()
    budgets = (Budget(resource=resource, amount=amount, window_ms=DAY_MS),)
    base = get_base_charter(signing, "*")
    signing.sign(build_next_charter(signing, "*", {"budgets": budgets}, base))
    team.run()


def list_items(team: Team, name: str = OWNER) -> list[tuple[str, str]]:
    return [(item.kind, item.sender) for item in team.api(name).action_items()]


@pytest.mark.costly
def test_status_shows_the_cost_of_24_hours(make_team) -> None:
    team = make_paid_team(make_team, "research")
    for _ in range(2):
        ask(team)
    [row] = [line for line in format_status(team.api().status()) if line.startswith("  research")]
    assert "$2.00" in row


def test_status_shows_each_agent_once_with_its_turn_cost_and_obstacle(
    make_team, monkeypatch
) -> None:
    team = make_paid_team(make_team, "research", "writing")
    team.configure("research", budget_micro_usd=1_000_000)
    ask(team)
    status = team.api().status()
    research, writing = status.to_json()["agents"]
    assert (research["state"], research["last_turn_cost"]) == ("paused", 1.0)
    assert research["last_turn_at"]
    assert research["reason"]
    assert (writing["state"], writing["last_turn_at"]) == ("idle", None)
    monkeypatch.setattr(output, "get_terminal_width", lambda: 80)
    rows = [line for line in format_status(status) if line.startswith(("  research", "  writing"))]
    assert [row.split()[:2] for row in rows] == [["research", "paused"], ["writing", "idle"]]
    assert "$1.00" in rows[0]
    assert len(rows[0]) <= 80


@pytest.mark.costly
def test_cost_of_turns_is_reported_in_the_heartbeat_and_by_peer(make_team) -> None:
    """SPEND-1."""
    team = make_paid_team(make_team, "research", "writing")
    ask(team)
    [reported] = list_remote_usage(team["writing"], "research", 0)
    assert (reported.model, reported.tokens, reported.micro_usd) == ("api small", 100, 1_000_000)
    [group] = team.api().spending(by="peer")["groups"]
    assert (group["peer"], group["cost"]) == (team["research"].address, 1.0)


@pytest.mark.costly
@pytest.mark.parametrize(
    ("resource", "amount", "writing_turns"),
    [("money", 1_000_000, 1), ("tokens", 100, 1)],
)
def test_exhausted_charter_budget_stops_turns_until_it_refills(
    make_team, resource: str, amount: int, writing_turns: int
) -> None:
    team = make_paid_team(make_team, "research", "writing")
    sign_budget(team, resource, amount)
    for name in ("research", "research", "writing"):
        ask(team, name)
    assert [len(team.list_turns(name)) for name in ("research", "writing")] == [1, writing_turns]
    assert len(list_items(team)) == 1
    team.run(step_ms=DAY_MS)
    assert len(team.list_turns("research")) == 2


@pytest.mark.costly
def test_turn_may_spend_only_the_rest_of_the_charters_budget(make_team) -> None:
    team = make_paid_team(make_team, "research")
    sign_budget(team, "money", 1_500_000)
    ask(team)
    assert limits.compute_remaining_budget(team["research"]) == 500_000


@pytest.mark.costly
def test_user_finds_all_summaries_and_an_agent_only_its_own(make_team) -> None:
    team = make_team(research=answer, writing=answer)
    ask(team, "research")
    ask(team, "writing")

    def search(name: str, caller: Caller, **filters: Any) -> list[str]:
        peer = team.api(name)
        peer.caller = caller
        hits = peer.recall("birch euros", **filters).hits
        return [hit.sender for hit in hits if hit.kind == "turn"]

    assert search(OWNER, Caller()) == ["writing", "research"]
    assert search(OWNER, Caller(), author="research") == ["research"]
    assert search(OWNER, Caller(UNREGISTERED)) == []
    assert search("writing", Caller(UNREGISTERED, program=TURN_PROGRAM), kinds=["turn"]) == [
        "writing"
    ]


@pytest.mark.integration
def test_five_idle_agents_leave_their_owner_alone_for_days(make_team) -> None:
    team = make_team(**dict.fromkeys(NAMES, answer))
    for name in NAMES:
        team[name].checks = {"disk": lambda: [HealthIssue("", "critical", "the disk is full")]}
    team.run(12, 6 * HOUR_MS)
    assert (list_items(team), team.read_inbox()) == ([], [])
    assert not any(team.list_turns(name) for name in NAMES)


@pytest.mark.costly
def test_critical_alert_of_an_agent_opens_one_problem_in_the_team(make_team) -> None:
    team = make_team(
        ops=lambda turn: turn.alert("The shop is down.", "critical"), sales=lambda turn: None
    )
    team.api().send("ops", "Check the shop.")
    team.run(3)
    assert (list_items(team), list_items(team, "sales")) == ([("message", "ops")], [])
    assert [len(team.list_turns(name)) for name in ("ops", "sales")] == [1, 1]


def test_table_of_agents_makes_room_for_items_that_need_the_owner(make_team) -> None:
    team = make_team(books=answer)
    for number in range(4):
        team.api("books").send(OWNER, f"Refund order {number}?", kind="question")
    team.run()
    status = team.api().status()
    lines = list(format_status(replace(status, agents=[*status.agents] * 8)))
    assert sum("Refund order" in line for line in lines) == 4, "\n".join(lines)
    assert len(lines) < 24
