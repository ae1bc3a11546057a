"""Pull delivery: where an inbox cannot be used the message waits at its author's and is fetched."""

from __future__ import annotations

import pytest

from peer.simulation.faulty_share import Fault
from soma_registry import layout
from soma_registry.memory import Node
from tests.support.network import SIX_HOURS_MS, Network, deny_access, hide_path, make_network

INBOX = "peers/scout/inbox"
MAIL = "peers/core/outbox/mail/scout"

# A mount where nothing can be written; one where not even names can be read; no such folder.
CLOSED = {
    "read-only": [deny_access(f"{INBOX}/*", "place")],
    "no access": [deny_access(f"{INBOX}*")],
    "missing": [Fault(name="missing", path=f"{INBOX}*", times=-1)],
}
closed = pytest.mark.parametrize("faults", CLOSED.values(), ids=CLOSED)


def _turn(network: Network, faults: list[Fault], times: int = 1) -> None:
    for _ in range(times):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
        network.tick("scout")


@closed
def test_the_message_waits_in_the_own_outbox_and_the_heartbeat_says_so(faults: list[Fault]) -> None:
    """SEND-6: at once, with a new `seq` and the same `tick`; and it is fetched, once (SEND-7)."""
    network = make_network()
    before = network.read_heartbeat("core")
    sent = network.send("core", "scout", "one", *faults)
    assert sent.state == "delivered"
    assert len(network.list_files(MAIL)) == 1
    after = network.read_heartbeat("core")
    assert after["mail"] == ["scout"]
    assert after["seq"] == before["seq"] + 1
    assert after["tick"] == before["tick"]
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    _turn(network, faults, 3)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.read_heartbeat("core").get("mail", []) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes() == []


@closed
def test_a_tick_pulls_what_send_could_not_push(faults: list[Fault]) -> None:
    """SEND-6, SEND-7: queued while the share was away, then kept to be fetched."""
    network = make_network()
    network.memory.gone = True
    network.send("core", "scout", "one")
    network.memory.gone = False
    _turn(network, faults, 4)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []


@closed
def test_back_to_push(faults: list[Fault]) -> None:
    """SEND-6, SEND-7: the inbox opens again before it was fetched; nothing stays behind."""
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


def test_a_mixture_of_pushed_and_fetched_pages_is_one_stream() -> None:
    """SEND-6, STREAM-5: in whatever way pages come, they are processed in their order."""
    network = make_network()
    for number in range(12):
        faults = list(CLOSED.values())[number % 3] if number % 2 else []
        network.send("core", "scout", f"{number:02}", *faults)
    _turn(network, [], 4)
    assert network.processed("scout") == [f"core: {n:02}" for n in range(12)]
    seqs = [message.seq for message in network.messages("scout")]
    assert seqs == list(range(1, 13))
    assert network.list_files(MAIL) == []


def test_a_receipt_that_was_lost_is_written_again() -> None:
    """SEND-7, STREAM-3: who still keeps mail for me has not seen my receipt."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    for _ in range(3):
        network.tick("scout")
        for path in network.list_files("peers/scout/receipts"):
            network.memory.remove(path)
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
    _turn(network, faults, 4)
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
def test_a_damaged_file_is_named_by_its_reader_and_mended_by_its_author(junk: str) -> None:
    """SEND-6, SEND-3: in its author's folder only the author can mend a page."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    [path] = network.list_files(MAIL)
    nodes = network.memory.get_folder_nodes(MAIL)
    name = path.rpartition("/")[2]
    size = len(network.read_file(path))
    del nodes[name]
    if junk != "gone":
        things: dict[str, Node] = {
            "same size": b"x" * size,
            "shorter": b"x",
            "special": None,
            "folder": {"junk": b""},
            "oversized": b"x" * 600_000,
        }
        nodes[name] = things[junk]
    _turn(network, faults, 6)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.count_open_pages("core", "scout") == 0
    assert network.record_round_writes(["scout"]) == []


def test_mail_for_others_is_not_mine() -> None:
    """SEND-7: a message for smith that lies in the mail for scout is refused, and both go on."""
    network = make_network("core", "scout", "smith")
    faults = [deny_access("peers/s*/inbox*")]
    network.send("core", "scout", "for scout", *faults)
    network.send("core", "smith", "for smith", *faults)
    [theirs] = network.list_files("peers/core/outbox/mail/smith")
    data = network.read_file(theirs)
    [mine] = network.list_files(MAIL)
    network.memory.write(mine, data)
    network.tick("scout")
    assert network.processed("scout") == []
    assert network.quarantined("scout") == [("PAGE-10", mine)]
    for _ in range(5):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core", *faults)
        network.tick("scout")
        network.tick("smith")
    assert network.processed("scout") == ["core: for scout"]
    assert network.processed("smith") == ["core: for smith"]


def test_without_the_flag_nobody_lists_an_outbox() -> None:
    """SEND-7: mail costs nothing where there is none."""
    network = make_network("core", "scout", "smith")
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert not [path for _, path in calls if "/outbox/mail" in path]


def test_a_hidden_heartbeat_delays_the_mail_only() -> None:
    """SEND-7: the flag is seen late (CIFS, NFS); the message arrives when it is seen."""
    network = make_network()
    faults = CLOSED["read-only"]
    network.send("core", "scout", "one", *faults)
    network.tick("scout", hide_path(layout.heartbeat_path("core")))
    assert network.processed("scout") == []
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


def test_a_hundred_pages_wait_to_be_fetched_and_no_more() -> None:
    """SEND-4, SEND-6: the window is the same in both ways."""
    network = make_network()
    faults = CLOSED["no access"]
    for number in range(120):
        network.send("core", "scout", f"{number:03}", *faults)
    assert len(network.list_files(MAIL)) == 100
    _turn(network, faults, 5)
    assert network.processed("scout") == [f"core: {n:03}" for n in range(120)]
    assert network.list_files(MAIL) == []


def test_repair_leaves_no_mail_behind() -> None:
    """SEND-7, EPOCH-4: pages of the epoch that is over leave the outbox, too."""
    network = make_network()
    faults = CLOSED["no access"]
    network.send("core", "scout", "one", *faults)
    network.repair("core")
    network.restart("core")
    _turn(network, faults, 5)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(MAIL) == []
    assert network.read_heartbeat("core").get("mail", []) == []
