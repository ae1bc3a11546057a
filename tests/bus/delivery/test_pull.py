"""Pull delivery: if an inbox is unusable, the recipient fetches from the sender's outbox."""

from __future__ import annotations

import pytest

from soma_registry import layout
from soma_registry.memory import Node
from tests.support.faulty_share import Fault
from tests.support.network import SIX_HOURS_MS, Network, deny_access, hide_path, make_network

INBOX = "peers/scout/inbox"
MAIL = "peers/core/outbox/mail/scout"

# The ways in which an inbox can be unusable.
CLOSED = {
    "read-only": [deny_access(f"{INBOX}/*", "place")],
    "no access": [deny_access(f"{INBOX}*")],
    "missing": [Fault(name="missing", path=f"{INBOX}*", times=-1)],
}
with_closed_inbox = pytest.mark.parametrize("faults", CLOSED.values(), ids=CLOSED)


def _run_rounds(network: Network, faults: list[Fault], times: int = 1) -> None:
    for _ in range(times):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
        network.tick("scout")


@with_closed_inbox
def test_message_to_unwritable_inbox_is_delivered_through_senders_outbox(
    faults: list[Fault],
) -> None:
    """SEND-6."""
    network = make_network()
    before = network.read_heartbeat("core")
    sent = network.send("core", "scout", "one", *faults)
    assert sent.state == "delivered"
    assert len(network.list_files(MAIL)) == 1
    after = network.read_heartbeat("core")
    assert after["pending_recipients"] == ["scout"]
    assert after["seq"] == before["seq"] + 1
    assert after["tick"] == before["tick"]
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    _run_rounds(network, faults, 3)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.read_heartbeat("core").get("pending_recipients", []) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@with_closed_inbox
def test_queued_message_to_unwritable_inbox_is_delivered_through_senders_outbox(
    faults: list[Fault],
) -> None:
    """SEND-6."""
    network = make_network()
    network.memory.gone = True
    network.send("core", "scout", "one")
    network.memory.gone = False
    _run_rounds(network, faults, 4)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []


@with_closed_inbox
def test_sender_stops_using_its_outbox_once_recipients_inbox_is_writable_again(
    faults: list[Fault],
) -> None:
    """SEND-6."""
    network = make_network()
    network.send("core", "scout", "one", *faults)
    network.tick("core")
    network.send("core", "scout", "two")
    assert any(path.endswith(".2.page") for path in network.list_files(INBOX))
    network.run_rounds(4)
    assert network.processed("scout") == ["core: one", "core: two"]
    assert network.list_files(MAIL) == []
    assert network.list_files(INBOX) == []
    assert network.record_round_writes() == []


def test_messages_arriving_through_inbox_and_senders_outbox_are_processed_in_order() -> None:
    """SEND-6, STREAM-5."""
    network = make_network()
    for number in range(12):
        faults = list(CLOSED.values())[number % 3] if number % 2 else []
        network.send("core", "scout", f"{number:02}", *faults)
    _run_rounds(network, [], 4)
    assert network.processed("scout") == [f"core: {number:02}" for number in range(12)]
    seqs = [message.seq for message in network.messages("scout")]
    assert seqs == list(range(1, 13))
    assert network.list_files(MAIL) == []


def test_deleted_receipt_for_message_fetched_from_senders_outbox_is_written_again() -> None:
    """SEND-6, STREAM-6."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    for _ in range(3):
        network.tick("scout")
        for path in network.list_files("peers/scout/receipts"):
            network.memory.remove(path)
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
    _run_rounds(network, faults, 4)
    assert network.count_open_pages("core", "scout") == 0
    assert network.list_files(MAIL) == []


@pytest.mark.parametrize(
    "junk",
    [
        "same size",
        "shorter",
        "special",
        "folder",
        "gone",
        "oversized",
    ],
)
def test_damaged_outbox_page_is_rewritten_by_its_author(junk: str) -> None:
    """SEND-6, SEND-3."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    [path] = network.list_files(MAIL)
    nodes = network.memory.get_folder_nodes(MAIL)
    name = path.rpartition("/")[2]
    size = len(network.read_file(path))
    del nodes[name]
    if junk != "gone":
        replacements: dict[str, Node] = {
            "same size": b"x" * size,
            "shorter": b"x",
            "special": None,
            "folder": {"junk": b""},
            "oversized": b"x" * 600_000,
        }
        nodes[name] = replacements[junk]
    _run_rounds(network, faults, 6)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes(["scout"]) == []


def test_page_fetched_from_senders_outbox_is_rejected_if_meant_for_another_peer() -> None:
    """SEND-6."""
    network = make_network("core", "scout", "smith")
    faults = [deny_access("peers/s*/inbox*")]
    network.send("core", "scout", "for scout", *faults)
    network.send("core", "smith", "for smith", *faults)
    [smith_path] = network.list_files("peers/core/outbox/mail/smith")
    data = network.read_file(smith_path)
    [scout_path] = network.list_files(MAIL)
    network.files.write(scout_path, data)
    network.tick("scout")
    assert network.processed("scout") == []
    assert network.quarantined("scout") == [("PAGE-10", scout_path)]
    for _ in range(5):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
        network.tick("scout")
        network.tick("smith")
    assert network.processed("scout") == ["core: for scout"]
    assert network.processed("smith") == ["core: for smith"]


def test_senders_outbox_is_not_listed_unless_its_heartbeat_announces_waiting_mail() -> None:
    """SEND-6."""
    network = make_network("core", "scout", "smith")
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert not [path for _, path in calls if "/outbox/mail" in path]


def test_stale_heartbeat_only_delays_message_waiting_in_senders_outbox() -> None:
    """SEND-6."""
    network = make_network()
    faults = CLOSED["read-only"]
    network.send("core", "scout", "one", *faults)
    network.tick("scout", hide_path(layout.heartbeat_path("core")))
    assert network.processed("scout") == []
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


@pytest.mark.integration
def test_senders_outbox_holds_at_most_100_unacknowledged_pages_for_a_recipient() -> None:
    """SEND-4, SEND-6."""
    network = make_network()
    faults = CLOSED["no access"]
    for number in range(120):
        network.send("core", "scout", f"{number:03}", *faults)
    assert len(network.list_files(MAIL)) == 100
    _run_rounds(network, faults, 5)
    assert network.processed("scout") == [f"core: {number:03}" for number in range(120)]
    assert network.list_files(MAIL) == []


def test_message_in_outbox_during_home_repair_is_delivered_and_leaves_no_files() -> None:
    """SEND-6, EPOCH-4."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    network.repair("core")
    network.restart("core")
    _run_rounds(network, faults, 5)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.read_heartbeat("core").get("pending_recipients", []) == []
