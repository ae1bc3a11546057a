"""An agent's tasks are booked to that agent, and to the names of its request."""

from __future__ import annotations

from peer.coding.tasks.turns.tasks import add_task
from tests.support.agents.spending import GROUPINGS, get_costs, shop, work
from tests.support.homes import tasks
from tests.support.moves import Shop, take_turns

__all__ = ["shop"]


def test_task_is_booked_to_its_agent_request_goal_and_project_on_both_machines(
    shop: Shop, monkeypatch
) -> None:
    """SPEND-3."""
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher._is_worker_needed", lambda _: False)
    added = []
    take_turns(shop.server, lambda turn: "NO_REPLY")
    request_id = shop.ask("Fix it.", "--goal", "grow", "--project", "acme")

    def delegate(turn):
        added.append(add_task(turn.peer.local, "Fix"))
        return work(turn)

    take_turns(shop.server, delegate)
    with shop.server.open("server") as host:
        for tokens, micro_usd, charge in ((50, 500_000, 0), (7, 0, 100_000)):
            run_id = tasks.start_run(host, added[0], "api", host.clock.wall_ms(), "large")
            tasks.set_run_usage(host, run_id, tokens, micro_usd, charge)
    shop.sync()
    for machine in (shop.laptop, shop.server):
        assert [get_costs(machine, by) for by in GROUPINGS] == [
            {"acme": (0.71, 1)},
            {"grow": (0.71, 1)},
            {"books": (0.71, 1)},
            {"api large": (0.5, 1), "api small": (0.21, 0)},
        ]
        report = machine("status", "report", "--json").json
        assert (report["cost"], report["unpriced_runs"], report["agents"][0]["cost"]) == (
            0.71,
            1,
            0.71,
        )
        request = machine("request", "show", request_id, "--json").json
        assert (request["cost"], request["has_unknown_cost"]) == (0.71, True)
        assert "$0.71+" in machine("request", "list").stdout.splitlines()[0]
