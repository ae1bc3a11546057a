"""Statistics agree with the mailbox, and never scan all stored items."""

from __future__ import annotations

from collections import Counter

import pytest

from peer.bus.mail.pending import list_pending_messages
from peer.home.storage import statistics
from tests.support.faulty_share import Fault
from tests.support.network import FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds()
    return network


def count_and_compare(network: Network) -> dict[str, int]:
    core = network.peers["core"]
    counts = statistics.count_unacknowledged_messages(core.home.db)
    listed = Counter(row.state for row in list_pending_messages(core))
    assert counts == {state: listed[state] for state in ("queued", "delivered", "expired")}
    return counts


@pytest.mark.integration
def test_message_counts_match_the_outbox_listing(network: Network) -> None:
    unavailable = Fault(name="unavailable", times=-1)
    assert set(count_and_compare(network).values()) == {0}
    for number in range(20):
        network.send("core", "librarian", f"message {number}")
    network.send("core", "scout", "queued", unavailable)
    network.send("core", "all", "published messages are not counted")
    assert count_and_compare(network)["queued"] >= 1
    network.run_rounds(1)
    assert count_and_compare(network)["delivered"] > 0
    network.send("core", "librarian", "for nobody")
    others = [name for name in FIVE_PEERS if name != "librarian"]
    network.run_rounds(34, hours=24, only=others)
    assert count_and_compare(network)["expired"] >= 1


PARTIAL_INDEX_SCANS = [
    f"SCAN item USING {kind} item_{part}"
    for part in ("waiting", "new", "expired")
    for kind in ("INDEX", "COVERING INDEX")  # The wording depends on the version of SQLite.
]


def test_count_queries_do_not_scan_the_whole_item_table(network: Network) -> None:
    """A home keeps items for a year, and every tick runs these queries."""
    plans: list[str] = []
    read = network.peers["core"].home.db.read

    class PlanRecorder:
        def read(self, sql: str, *values: object) -> list[tuple[object, ...]]:
            plans.extend(str(row[3]) for row in read(f"EXPLAIN QUERY PLAN {sql}", *values))
            return read(sql, *values)

        def read_int(self, sql: str, *values: object) -> object:
            return self.read(sql, *values)[0][0]

    statistics.count_unacknowledged_messages(PlanRecorder())  # type: ignore[arg-type]
    assert plans
    assert not [
        plan for plan in plans if plan.startswith("SCAN item") and plan not in PARTIAL_INDEX_SCANS
    ], plans
