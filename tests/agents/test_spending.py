"""The cost of turns and tasks has the same totals and names on all of the owner's machines."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.agents.requests.board import load_board
from peer.agents.spending import collect_usage
from peer.bus.delivery.spending import build_own_report
from peer.home.storage.usage import RunUsage, UsageStore
from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.agents.spending import GROUPINGS, get_costs, shop, work
from tests.support.moves import Shop, take_turns
from tests.support.turns import OWNER

__all__ = ["shop"]


def test_owners_machines_agree_after_a_move_and_a_colleague_sees_no_name(shop: Shop) -> None:
    """SPEND-1, SPEND-2, SPEND-3, FORMAT-330."""
    colleague = shop.laptop.invite("ben")
    take_turns(shop.server, lambda turn: "NO_REPLY")
    shop.laptop("send", "books", "Count.", "--project", "Müller & Co")
    take_turns(shop.server, work)
    shop.ask("Sell.", "--goal", "grow", "--project", "acme")
    take_turns(shop.server, work)
    shop.sync()
    expected = {by: get_costs(shop.server, by) for by in GROUPINGS}
    assert expected == {
        "project": {"acme": (0.21, 0), "Müller & Co": (0.21, 0)},
        "goal": {"grow": (0.21, 0), "(none)": (0.21, 0)},
        "peer": {"books": (0.42, 0)},
        "model": {"api small": (0.42, 0)},
    }
    assert {by: get_costs(shop.laptop, by) for by in GROUPINGS} == expected
    for by in ("project", "goal"):
        assert get_costs(colleague, by) == {"(private)": expected["peer"]["books"]}
    shop.move(living=shop.server)
    shop.laptop("tick")
    shop.sync()
    for machine in (shop.laptop, shop.server):
        assert {by: get_costs(machine, by) for by in GROUPINGS} == expected


def test_project_is_refused_for_another_user_or_with_an_invalid_name(shop: Shop) -> None:
    """SPEND-4."""
    colleague = shop.laptop.invite("ben")
    for to, name in (("ben", "acme"), ("all", "acme"), ("books,ben", "acme"), ("books", "a\nb")):
        shop.laptop("send", to, "Count.", "--project", name, code=2)
    shop.laptop(
        "send", "books", "Count.", "--project", "x" * (limits.project_chars_max + 1), code=2
    )
    assert colleague("inbox", "--json").json == []


@pytest.mark.parametrize("options", [(), ("--open",)])
def test_waiting_question_with_a_project_passes_over_a_new_colleague(shop: Shop, options) -> None:
    """SPEND-4."""
    colleague = shop.laptop.invite("ben")
    shop.laptop("squad", "add", "crew", "kay", "books")
    shop.server("agent", "pause", "books")
    shop.sync()
    shop.laptop("send", "crew", "Sell.", "--kind", "question", "--project", "acme", *options)
    shop.laptop("squad", "add", "crew", "ben")
    shop.laptop("squad", "remove", "crew", "books")
    for _ in range(2):
        colleague("tick")
        shop.sync()
    [row] = (
        row for row in shop.laptop("request", "list", "--json").json if row["title"] == "Sell."
    )
    assert (row["state"], "because it has a project" in row["reason"]) == ("queued", True), row
    colleague("tick")
    assert colleague("request", "list", "--json").json == []


@pytest.mark.parametrize(("named", "booked"), [("acme", "acme"), ("", "birch")])
def test_children_inherit_the_project_of_the_request_or_of_its_agent(
    make_team, named: str, booked: str
) -> None:
    """SPEND-4."""

    def plan(turn: Turn) -> str:
        if turn.messages[0].text == "Plan.":
            turn.ask("ann", "Write.")
        return work(turn)

    def write(turn: Turn) -> str:
        homes.change_turn(turn.peer.local, 1, tokens=5, charge=1)
        return "Written."

    team = make_team(lead=plan, ann=write)
    team.configure("lead", project="birch")
    team.configure("ann", project="other")
    team.api().send("lead", "Plan.", kind="question", project=named)
    team.run(4)
    [group] = team.api().spending(by="project")["groups"]
    assert (group["project"], group["runs"], group["unpriced_runs"]) == (booked, 3, 1)
    [root] = [
        row
        for row in load_board(team[OWNER], include_finished=True).requests
        if row.agent == "lead"
    ]
    assert (root.cost, root.has_unknown_cost) == (0.42, True)
    assert [row["project"] for row in team.api("ann").spending(by="project")["groups"]] == [
        "(private)"
    ]
    with pytest.raises(UsageError, match="only a note or a question"):
        team.api().send("lead", "Fire!", kind="alert", project="acme")


def test_report_and_totals_read_no_run_until_one_changes(make_team) -> None:
    team = make_team(ann=work)
    agent, now_ms = team["ann"], team.clock.wall_ms()

    def add_runs(count: int) -> None:
        for number in range(count):
            homes.add_run(agent, now_ms - number % 3 * HOUR_MS, RunUsage(1, 1))

    def sum_cost() -> int:
        members = collect_usage(team[OWNER], now_ms - DAY_MS)
        return sum(usage.micro_usd for member in members for usage in member.entries)

    add_runs(30)
    report = build_own_report(agent, 20_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(UsageStore, "_read_totals", lambda store, *_: [])
        assert (build_own_report(agent, 20_000), sum_cost()) == (report, 30)
    add_runs(1)
    assert sum_cost() == 31
