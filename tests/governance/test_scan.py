"""Files among the steward documents that no steward signed: they stop nobody, and hide little."""

from __future__ import annotations

import pytest

from peer.governance import scan
from peer.stewards.halts import sign_halt
from soma_protocol.governance.documents import Order
from soma_registry import layout, steward_documents
from tests.support.network import Network, get_document_path, make_network

TORN = b"torn"
FALSE = b'{"signatures":[],"signed":{}}'


def flood(network: Network, count: int, data: bytes = FALSE, folder: str = layout.ORDERS) -> None:
    """Files under names of documents."""
    form = "{:016x}.json" if folder == layout.ORDERS else "9{:06}.roster.0123abcd.json"
    network.memory.get_folder_nodes(folder).update((form.format(n), data) for n in range(count))


def ticks_until_halted(network: Network) -> int:
    for count in range(1, 200):
        network.clock.advance(3_600_000)
        if network.tick("scout").state == "paused":
            return count
    raise AssertionError("never halted")


@pytest.mark.parametrize("folder", steward_documents.FOLDERS)
@pytest.mark.parametrize("form", ["{}.json", "{:016x}.json.sync-conflict", "{:015X}A.json", "x{}"])
def test_names_of_another_form_are_nothing(folder: str, form: str) -> None:
    """HALT-8, LAYOUT-2: 20,000 of them, and all goes on as before."""
    network = make_network()
    network.memory.get_folder_nodes(folder).update((form.format(n), b"junk") for n in range(20_000))
    network.send("core", "scout", "one")
    network.clock.advance(2_000)
    report = network.tick("scout")
    assert (report.state, report.problems) == ("idle", [])
    assert network.processed("scout") == ["core: one"]
    sign_halt(network.signing, "*", "")
    assert ticks_until_halted(network) == 1
    assert network.notice_keys("scout") == []


@pytest.mark.parametrize("folder", steward_documents.FOLDERS)
@pytest.mark.parametrize(
    ("data", "files_max"),
    [
        (TORN, 50),
        (FALSE, 50),
        pytest.param(FALSE, scan.MAX_JUNK_FILES, marks=pytest.mark.slow),
    ],
)
def test_a_flood_of_names_of_documents_pauses_nobody(
    folder: str, data: bytes, files_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-8, HALT-9: messages go on, what was signed holds, and a person is told what to do."""
    monkeypatch.setattr(scan, "files_max", files_max)
    many = 10 * files_max
    network = make_network()
    sign_halt(network.signing, "core@lab.eu", "")
    network.run_rounds(1)
    flood(network, many, data, folder)
    network.resume_all()
    network.send("scout", "core", "one")
    network.run_rounds(3)
    assert network.notice_keys("scout") == ["flooded"]
    network.run_rounds(45)
    assert network.processed("core") == ["scout: one"]
    nodes = network.memory.get_folder_nodes(folder)
    nodes.clear()
    network.run_rounds(1)
    assert network.notice_keys("scout") == []
    assert nodes, "peers put back what they know"
    flood(network, many, data, folder)
    assert len(list(steward_documents.iter_document_paths(network.memory))) > many, (
        "who must have seen all sees all"
    )


def test_a_halt_in_a_flood_is_found_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9: whatever has not been read comes before what was judged."""
    monkeypatch.setattr(scan, "files_max", 20)
    network = make_network()
    flood(network, 300)
    sign_halt(network.signing, "*", "")
    assert 2 <= ticks_until_halted(network) <= 22, "300 files, 20 a look; one tick of four is lost"
    assert network.notice_keys("scout") == ["flooded"]
    network.resume_all()
    network.run_rounds(45)
    sign_halt(network.signing, "*", "")
    assert ticks_until_halted(network) <= 2, "all else was judged"


def test_a_halt_in_the_place_of_junk_is_found_in_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9: junk may have taken the place of a document, which somebody puts back."""
    monkeypatch.setattr(scan, "files_max", 20)
    network = make_network()
    flood(network, 300)
    salt = "b" * 26
    now = network.clock.wall_ms()
    body = Order(network=network.network, order="halt", scope="*", salt=salt, at=now)
    document = network.signing.sign_unpublished(body)
    network.memory.write(get_document_path(document), FALSE)
    network.run_rounds(25)
    network.memory.write(get_document_path(document), document.data)
    assert ticks_until_halted(network) <= 4 * 16


def test_a_halt_that_a_neighbour_has_heard_of_is_found_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """HALT-9, AUTH-11: signed heads tell which file of a flood to read."""
    monkeypatch.setattr(scan, "files_max", 20)
    network = make_network()
    network.run_rounds(1)
    sign_halt(network.signing, "*", "")
    network.tick("core")
    flood(network, 300)
    assert ticks_until_halted(network) == 1
    assert network.notice_keys("scout") == ["flooded"]


def test_large_files_are_read_in_turn_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9: so many bytes at each look."""
    monkeypatch.setattr(scan, "bytes_max", 100_000)
    network = make_network()
    flood(network, 30, b"x" * 20_000)
    sign_halt(network.signing, "*", "")
    before = len(network.memory.get_folder_nodes(layout.ORDERS))
    assert before == 31
    assert 2 <= ticks_until_halted(network) <= 12


def test_an_unreadable_file_holds_up_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9: what stays unread is passed by."""
    monkeypatch.setattr(scan, "files_max", 20)
    network = make_network()
    nodes = network.memory.get_folder_nodes(layout.ORDERS)
    for number in range(60):
        network.memory.put_special(f"{layout.ORDERS}/{number:016x}.json")
    sign_halt(network.signing, "*", "")
    assert len(nodes) == 61
    assert ticks_until_halted(network) <= 5


def test_many_true_documents_are_no_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    """HALT-9: whoever comes late learns all that stewards signed in years, at once."""
    monkeypatch.setattr(scan, "files_max", 20)
    network = make_network()
    for number in range(50):
        sign_halt(network.signing, "*", f"the {number}th")
    assert ticks_until_halted(network) == 1
    assert network.notice_keys("scout") == []
    network.resume_all()
    network.clock.advance(2_000)
    assert network.tick("scout").state == "idle"
