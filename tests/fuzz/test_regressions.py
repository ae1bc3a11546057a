"""Regression tests for bugs found by the fuzz campaign."""

from __future__ import annotations

import pytest

from peer.home.storage.mail import quarantine
from soma_protocol import canonical, limits
from soma_registry import layout
from soma_registry.memory import Node
from tests.support import homes
from tests.support.network import CLUSTER, Network, make_network

CORES_RECEIPT = layout.receipt_path("core", CLUSTER, "scout")
DOCUMENT = f"{layout.CHARTER}/9.roster.aaaaaaaa.json"
INVALID_NODES: dict[str, tuple[Node, str]] = {
    "device": (None, "LAYOUT-9"),
    "folder": ({"inside": b"x"}, "LAYOUT-9"),
    "oversized": (b" " * (limits.steward_bytes_max + 1), "ENV-1"),
}


def write_node(network: Network, path: str, node: Node) -> None:
    folder, _, name = path.rpartition("/")
    network.memory.make_folder(folder)
    network.memory.get_folder_nodes(folder)[name] = node


@pytest.mark.parametrize("kind", INVALID_NODES)
@pytest.mark.parametrize("path", [layout.heartbeat_path("core"), CORES_RECEIPT, DOCUMENT])
def test_special_or_oversized_file_is_quarantined_once_with_the_violated_rule(
    path: str, kind: str
) -> None:
    """This includes receipts, which used to be skipped silently (LAYOUT-9, ENV-1)."""
    network = make_network()
    network.send("scout", "core", "one")
    node, rule = INVALID_NODES[kind]
    for _ in range(3):
        write_node(network, path, node)
        network.tick("scout")
    [entry] = homes.list_quarantined(network.peers["scout"])
    assert (entry.file, entry.rule, entry.occurrences) == (path, rule, 3)
    assert entry.reason
    network.run_rounds(4)
    assert network.processed("core") == ["scout: one"]


def test_page_with_noncanonical_signature_is_quarantined_immediately() -> None:
    """The document is complete, so it is not treated as a partial write (PAGE-14, CANON-7)."""
    network = make_network()
    network.send("core", "scout", "one")
    [path] = network.list_files(layout.inbox_folder("scout"))
    value = canonical.decode(network.read_file(path))
    value["signatures"][0]["sig"] += "="
    network.files.write(path, canonical.encode(value))
    network.tick("scout")
    assert network.quarantined("scout") == [("CANON-7", path)]
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]


@pytest.mark.integration
@pytest.mark.parametrize("node", [b"junk", b'{"a":1}', None, {"in": b"x"}], ids=repr)
def test_junk_in_own_outbox_folder_is_cleared_on_next_send_to_that_recipient(node: Node) -> None:
    """SEND-11."""
    network = make_network("core", "scout", "smith")
    path = f"{layout.mail_folder('core', 'scout')}/aaaaaaaa.1.page"
    write_node(network, path, node)
    network.run_rounds(2)
    network.send("core", "scout", "one")
    network.run_rounds(5)
    assert network.processed("scout") == ["core: one"]
    assert network.list_files(layout.mail_folder("core", "scout")) == []
    assert path in [file for _, file in network.quarantined("core")]
    assert network.read_heartbeat("core")["pending_recipients"] == []


def test_junk_file_where_a_receipt_belongs_is_overwritten_by_the_real_receipt() -> None:
    """RCPT-12, LAYOUT-7."""
    network = make_network()
    assert network.list_files(layout.peer_folder("scout") + "/receipts") == []
    path = layout.receipt_path("scout", CLUSTER, "core")
    write_node(network, path, b"junk")
    network.run_rounds(2)
    assert network.read_receipt("scout", "core")["streams"] == []
    network.send("core", "scout", "one")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
def test_quarantine_stays_bounded_while_a_flood_of_invalid_files_is_being_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Trimming only at the end of a tick would let a flood of large files fill the disk.

    See PAGE-15.
    """
    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 30)
    monkeypatch.setattr(quarantine, "TRIM_INTERVAL", 10)
    network = make_network()
    network.plant_files(
        layout.inbox_folder("scout"),
        {f"nobody.abcdefgh.{seq}.page": b"{}" for seq in range(1, 501)},
    )
    peak = 0
    home = network.peers["scout"].home
    add = home.quarantine.add

    def add_and_measure(*args: object, **kwargs: object) -> bool:
        nonlocal peak
        added = add(*args, **kwargs)  # type: ignore[arg-type]
        peak = max(peak, len(homes.list_quarantined(home)))
        return added

    monkeypatch.setattr(home.quarantine, "add", add_and_measure)
    network.tick("scout")
    assert 30 <= peak <= 30 + 10


def test_quarantine_stays_bounded_under_a_new_malformed_receipt_every_tick(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """PAGE-15."""
    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 5)
    network = make_network()
    network.send("scout", "core", "one")
    for number in range(20):
        write_node(
            network,
            CORES_RECEIPT,
            network.files.encode(CORES_RECEIPT, canonical.encode({"junk": number})),
        )
        network.tick("scout")
    assert len(homes.list_quarantined(network.peers["scout"])) <= 5
