"""Reports of spending and the cluster's budget, among core, librarian, scout and kay's mailbox."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from peer.agents.spending import collect_usage
from peer.bus.delivery import spending
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.worker.agent_run import check_budget
from peer.coding.tasks.worker.loop import run_slot
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from peer.home.text import format_cost
from peer.interfaces.formatting.spending import format_spending
from peer.interfaces.views.spending import summarize_spending
from soma_protocol import DAY_MS, HOUR_MS, canonical, limits
from soma_protocol.peer_documents import Spending, SpendingGroup
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    dispatch_task,
    make_squad_network,
    start_task,
)

DOLLAR = 1_000_000


def make_team() -> Network:
    return make_squad_network("core", "librarian", "scout")


def exchange(network: Network, *names: str) -> None:
    network.run_rounds(3, hours=0.01, only=names)


def record_session(peer: LocalPeer, task: Task, micro_usd: int, at_ms: int | None = None) -> int:
    """Record a session of 100 tokens, and return its row id."""
    run_id = homes.start_run(peer, task, "mine", at_ms or peer.clock.wall_ms())
    homes.set_run_usage(peer, run_id, 100, micro_usd)
    return run_id


def run_agents(peer: LocalPeer, micro_usd: int = DOLLAR) -> int:
    """Run the ready tasks as far as the budgets allow, and return how many agents started."""
    started = []

    def run_agent(peer: LocalPeer, task: Task) -> AttemptOutcome:
        if outcome := check_budget(peer, task):
            return outcome
        started.append(record_session(peer, task, micro_usd))
        return AttemptOutcome(result="done")

    run_slot(peer, 0, run_agent)
    return len(started)


def spend(peer: LocalPeer, micro_usd: int, **options: Any) -> None:
    submit.add_task(peer, "fix it", options=TaskOptions(**options))
    assert run_agents(peer, micro_usd) == 1


def summarize(peer: LocalPeer, by: str = "peer", days: int = 7) -> dict[str, Any]:
    return summarize_spending(peer, collect_usage(peer, peer.clock.wall_ms() - days * DAY_MS), by)


def get_costs(peer: LocalPeer, by: str = "peer", days: int = 7) -> dict[str, float]:
    return {row[by]: row["cost"] for row in summarize(peer, by, days)["groups"]}


def get_member_states(peer: LocalPeer) -> dict[str, str]:
    return {peer.short_name(row["peer"]): row["state"] for row in summarize(peer)["members"]}


@contextmanager
def forge_reports(report: Spending) -> Iterator[None]:
    """Make the peers that tick inside the block sign a report."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(spending, "build_own_report", lambda *_: report)
        yield


@pytest.mark.costly
def test_every_member_sees_local_and_remote_tasks_counted_once() -> None:
    """SPEND-1."""
    network = make_team()
    spend(network.peers["librarian"], DOLLAR, labels=("docs", "urgent"))
    dispatch_task(network, "port it", on="scout", labels=("code",))
    exchange(network)
    assert run_agents(network.peers["scout"], 2 * DOLLAR) == 1
    exchange(network)
    for peer in network.peers.values():
        assert get_costs(peer) == {"scout@lab.eu": 2, "librarian@lab.eu": 1}
        assert get_costs(peer, "label") == {"code": 2, "docs": 1, "urgent": 1}
        assert (summarize(peer, "label")["cost"], get_costs(peer, "model")) == (3, {"mine": 3})
    assert "spending" not in network.read_heartbeat("core")


@pytest.mark.integration
def test_newcomer_gets_the_report_of_an_offline_member_with_its_true_age() -> None:
    network = make_team()
    spend(network.peers["scout"], DOLLAR)
    network.tick("scout")
    network.run_rounds(3, hours=24, only=("core",))
    newcomer = network.add_peer("clerk")
    network.sign_roster(network.members() | {"clerk": {newcomer.signer.key: "active"}})
    network.tick("core")
    assert get_member_states(network.peers["core"])["clerk"] == "silent"
    network.tick("clerk")
    [scout] = [row for row in summarize(newcomer)["members"] if row["peer"] == "scout@lab.eu"]
    assert (scout["state"], scout["cost"], scout["age_s"] // 86_400) == ("stale", 1, 3)


@pytest.mark.integration
def test_private_and_unannounced_tasks_disclose_their_cost_but_no_names() -> None:
    """SPEND-2."""
    network = make_team()
    core, librarian, scout = (network.peers[name] for name in ("core", "librarian", "scout"))
    spend(scout, DOLLAR, labels=("merger",), private=True)
    spend(librarian, DOLLAR, labels=("layoffs",))
    librarian.settings = settings.build_settings(STUB_ENGINE_SETTINGS | {"work.announce": "no"})
    dispatch_task(network, "port it", on="scout", labels=("lawsuit",), private=True)
    exchange(network)
    assert run_agents(scout) == 1
    exchange(network)
    assert get_costs(core, "label") == get_costs(core, "project") == {"(private)": 3}
    assert get_costs(scout, "label") == {"merger": 1, "lawsuit": 1, "(private)": 1}
    heartbeats = str([network.read_heartbeat(name) for name in network.peers])
    assert not any(label in heartbeats for label in ("merger", "layoffs", "lawsuit"))


@pytest.mark.costly
def test_subtask_is_reported_under_the_labels_of_its_parent() -> None:
    """SPEND-2."""
    network = make_team()
    scout = network.peers["scout"]
    subtask = submit.add_task(
        scout, "help", options=TaskOptions(labels=("leaked",)), parent=start_task(scout)
    )
    record_session(scout, subtask, DOLLAR)
    exchange(network)
    assert get_costs(network.peers["core"], "label") == {"(none)": 1}


def test_missing_cost_is_distinguished_from_a_cost_of_zero() -> None:
    network = make_team()
    spend(network.peers["scout"], 0)
    librarian = network.peers["librarian"]
    run_id = record_session(librarian, start_task(librarian), 0)
    homes.mark_run_free(librarian, run_id)
    exchange(network)
    rows = {row["peer"]: row for row in summarize(network.peers["core"])["groups"]}
    assert [rows[name]["unpriced_runs"] for name in ("scout@lab.eu", "librarian@lab.eu")] == [1, 0]
    assert format_cost(rows["scout@lab.eu"]) != format_cost(rows["librarian@lab.eu"]) == "$0.00"


@pytest.mark.integration
def test_busy_member_has_a_bounded_report_with_complete_totals() -> None:
    """SPEND-1."""
    network = make_team()
    scout = network.peers["scout"]
    now_ms = scout.clock.wall_ms()
    for number in range(70):
        labels = tuple(f"{number}-{index}-{'x' * 50}" for index in range(8))
        task = submit.add_task(scout, "fix it", options=TaskOptions(labels=labels))
        for step in range(10):
            record_session(scout, task, DOLLAR, now_ms - (10 * number + step) * HOUR_MS)
    exchange(network)
    report = network.read_heartbeat("scout")["spending"]
    assert len(canonical.encode(report)) <= spending.MAX_SPENDING_BYTES
    assert report["groups"]
    assert get_costs(network.peers["core"], days=35) == {"scout@lab.eu": 700}


@pytest.mark.costly
def test_idle_ticks_leave_the_report_unchanged_until_it_expires() -> None:
    network = make_team()
    spend(network.peers["scout"], DOLLAR)
    exchange(network)
    report = network.read_heartbeat("scout")["spending"]
    network.run_rounds(3, hours=48)
    assert network.read_heartbeat("scout")["spending"] == report
    network.run_rounds(2, hours=30 * 24)
    assert "spending" not in network.read_heartbeat("scout")
    assert get_costs(network.peers["core"], days=90) == {}


def test_overstated_report_is_removed_by_revocation() -> None:
    """SPEND-1."""
    network = make_team()
    core = network.peers["core"]
    now_ms = network.clock.wall_ms()
    report = Spending(
        groups=(SpendingGroup(model="a\u202eb", project="\u2066c"),),
        entries=((now_ms, 1, 0, limits.usage_max, 1, 9), (now_ms, 77, 0, DOLLAR, 1, 0)),
    )
    with forge_reports(report):
        network.tick("scout")
    network.tick("core")
    for by in ("model", "project"):
        text = "".join(format_spending(summarize(core, by), by, "7d"))
        assert not {"\u202e", "\u2066"} & set(text)
        assert "EST. COST" in text
    members = network.members()
    members["scout"] = dict.fromkeys(members["scout"], "compromised")
    network.sign_roster(members)
    network.tick("core")
    assert (get_member_states(core)["scout"], summarize(core)["cost"]) == ("removed", 0)


@pytest.mark.parametrize(
    "report",
    [
        Spending(entries=((0, 0, 0, -DOLLAR, 1, 0),)),
        Spending(entries=((0, 0, 0, limits.usage_max + 1, 1, 0),)),
        Spending(entries=((0, 0, 0, 1, 1, 0),) * (limits.spending_entries_max + 1)),
        Spending(groups=(SpendingGroup(model="\x1b[2J"),)),
    ],
)
def test_invalid_report_is_quarantined(report: Spending) -> None:
    network = make_team()
    with forge_reports(report):
        network.tick("scout")
    network.run_rounds(2, only=("core",))
    assert network.quarantine_rules("core") == {"HB-1"}
