"""Tests for floods of junk files among the steward documents."""

from __future__ import annotations

import pytest

from peer.membership.stewards.halts import sign_halt
from peer.trust.governance import scan
from soma_protocol.governance.documents import Order
from soma_registry import layout, steward_documents
from tests.support.network import Network, get_document_path, make_network

TRUNCATED = b"torn"
UNSIGNED = b'{"signatures":[],"signed":{}}'


def write_junk(
    network: Network, count: int, data: bytes = UNSIGNED, folder: str = layout.ORDERS
) -> None:
    """Write `count` junk files whose names look like those of steward documents."""
    template = "{:016x}.json" if folder == layout.ORDERS else "9{:06}.roster.0123abcd.json"
    network.memory.get_folder_nodes(folder).update(
        (template.format(index), data) for index in range(count)
    )


def count_ticks_until_halted(network: Network) -> int:
    """Tick scout until it is paused, and return the number of ticks."""
    for count in range(1, 200):
        network.clock.advance(3_600_000)
        if network.tick("scout").state == "paused":
            return count
    raise AssertionError("never halted")


@pytest.mark.parametrize("folder", steward_documents.FOLDERS)
@pytest.mark.parametrize(
    "template", ["{}.json", "{:016x}.json.sync-conflict", "{:015X}A.json", "x{}"]
)
def test_files_with_non_document_names_are_ignored(folder: str, template: str) -> None:
    """AUTH-7, LAYOUT-1."""
    network = make_network()
    network.memory.get_folder_nodes(folder).update(
        (template.format(index), b"junk") for index in range(20_000)
    )
    network.send("core", "scout", "one")
    network.clock.advance(2_000)
    report = network.tick("scout")
    assert (report.state, report.problems) == ("idle", [])
    assert network.processed("scout") == ["core: one"]
    sign_halt(network.signing, "*", "")
    assert count_ticks_until_halted(network) == 1
    assert network.problem_keys("scout") == []


@pytest.mark.integration
@pytest.mark.parametrize("folder", steward_documents.FOLDERS)
@pytest.mark.parametrize(
    ("data", "max_files"),
    [
        (TRUNCATED, 50),
        (UNSIGNED, 50),
        pytest.param(UNSIGNED, scan.MAX_JUNK_FILES, marks=pytest.mark.slow),
    ],
)
def test_junk_flood_opens_problem_but_does_not_stop_delivery(
    folder: str, data: bytes, max_files: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-7, HALT-9."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", max_files)
    junk_count = 10 * max_files
    network = make_network()
    sign_halt(network.signing, "core@lab.eu", "")
    network.run_rounds(1)
    write_junk(network, junk_count, data, folder)
    network.resume_all()
    network.send("scout", "core", "one")
    network.run_rounds(3)
    assert network.problem_keys("scout") == ["junk_files"]
    network.run_rounds(45)
    assert network.processed("core") == ["scout: one"]
    nodes = network.memory.get_folder_nodes(folder)
    nodes.clear()
    network.run_rounds(1)
    assert network.problem_keys("scout") == []
    assert nodes, "peers must restore valid documents"
    write_junk(network, junk_count, data, folder)
    assert len(list(steward_documents.iter_document_paths(network.memory))) > junk_count, (
        "a full listing must not be truncated"
    )


@pytest.mark.integration
def test_halt_among_junk_files_is_found_within_bounded_ticks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Unread files are read before quarantined ones (HALT-9)."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", 20)
    network = make_network()
    write_junk(network, 300)
    sign_halt(network.signing, "*", "")
    assert 2 <= count_ticks_until_halted(network) <= 22, "300 files at 20 per scan, 3 ticks of 4"
    assert network.problem_keys("scout") == ["junk_files", "dead_peer:core"]  # Only scout ticked.
    network.resume_all()
    network.run_rounds(45)
    sign_halt(network.signing, "*", "")
    assert count_ticks_until_halted(network) <= 2, "all other files are quarantined"


@pytest.mark.integration
def test_halt_that_replaces_quarantined_junk_file_is_eventually_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """HALT-9."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", 20)
    network = make_network()
    write_junk(network, 300)
    salt = "b" * 26
    now = network.clock.wall_ms()
    body = Order(network=network.network, order="halt", scope="*", salt=salt, at=now)
    document = network.signing.sign_unpublished(body)
    network.memory.write(get_document_path(document), UNSIGNED)
    network.run_rounds(25)
    network.memory.write(get_document_path(document), document.data)
    assert count_ticks_until_halted(network) <= 4 * 16


def test_halt_announced_in_heartbeat_is_found_immediately_despite_flood(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """HALT-9, AUTH-11."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", 20)
    network = make_network()
    network.run_rounds(1)
    sign_halt(network.signing, "*", "")
    network.tick("core")
    write_junk(network, 300)
    assert count_ticks_until_halted(network) == 1
    assert network.problem_keys("scout") == ["junk_files"]


def test_halt_among_large_junk_files_is_found_over_several_ticks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """HALT-9."""
    monkeypatch.setattr(scan, "MAX_JUNK_BYTES", 100_000)
    network = make_network()
    write_junk(network, 30, b"x" * 20_000)
    sign_halt(network.signing, "*", "")
    before = len(network.memory.get_folder_nodes(layout.ORDERS))
    assert before == 31
    assert 2 <= count_ticks_until_halted(network) <= 12


def test_unreadable_files_do_not_block_discovery_of_halt(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", 20)
    network = make_network()
    nodes = network.memory.get_folder_nodes(layout.ORDERS)
    for number in range(60):
        network.memory.put_special(f"{layout.ORDERS}/{number:016x}.json")
    sign_halt(network.signing, "*", "")
    assert len(nodes) == 61
    assert count_ticks_until_halted(network) <= 5


@pytest.mark.costly
def test_valid_steward_documents_do_not_count_towards_junk_file_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """HALT-9."""
    monkeypatch.setattr(scan, "MAX_JUNK_FILES", 20)
    network = make_network()
    for number in range(50):
        sign_halt(network.signing, "*", f"the {number}th")
    assert count_ticks_until_halted(network) == 1
    assert network.problem_keys("scout") == []
    network.resume_all()
    network.clock.advance(2_000)
    assert network.tick("scout").state == "idle"
