"""Promise 3: no peer can be impersonated. Forged files have no effect and are quarantined."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.bus.delivery.write_receipts import build_receipt
from peer.membership.stewards.halts import sign_halt
from soma_protocol import canonical, peer_documents
from soma_protocol.errors import WrongShareError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import Member, MemberKey, Order, Roster
from soma_protocol.peer_documents import Receipt, StreamReceipt
from soma_protocol.signing import Signer, sign_envelope
from soma_registry import layout
from soma_registry.layout import PageName
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    Network,
    get_document_path,
    hide_path,
    make_insight,
    make_network,
)

Forged = tuple[PageName, bytes]
STRANGER = Signer(b"s" * 32)


# ------------------------------------------------------------------------------ pages


def _zero_signature(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    value["signatures"][0]["sig"] = canonical.encode_base64(bytes(64))
    return name, canonical.encode(value)


def _no_signature(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    value["signatures"] = []
    return name, canonical.encode(value)


def _signed_by_stranger(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", signer=STRANGER)
    return name, data


def _wrong_signature_for_key(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", signer=STRANGER)
    value = canonical.decode(data)
    value["signed"]["key"] = network.peers["core"].signer.key
    body = {field: content for field, content in value["signed"].items() if field != "type"}
    envelope = canonical.decode(sign_envelope("soma/page/1", body, [STRANGER]))
    return name, canonical.encode({**envelope, "items": value["items"]})


def _signed_by_another_member(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", signer=network.peers["smith"].signer)
    return name, data


def _other_network(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", network="f" * 64)
    return name, data


def _other_author(network: Network) -> Forged:
    name, data, _ = network.forge_page(
        "smith", "scout", [network.forge_item("smith", "x")], author="smith@lab.us"
    )
    return PageName("core", name.epoch8, name.seq), data


def _other_cluster(network: Network) -> Forged:
    item = network.forge_item("core", "x", author="core@lab.us")
    name, data, _ = network.forge_page("core", "scout", [item], author="core@lab.us")
    return name, data


def _for_another_recipient(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "smith")
    return name, data


def _published_as_message(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "all")
    return name, data


def _item_nulled(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", ["one", "two"])
    value = canonical.decode(data)
    value["items"][1] = None
    return name, canonical.encode(value)


def _item_exchanged(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", ["one", "two"])
    value = canonical.decode(data)
    value["items"][0] = canonical.decode(network.forge_item("core", "pay smith"))
    return name, canonical.encode(value)


def _item_left_out(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", ["one", "two"])
    value = canonical.decode(data)
    value["items"].pop()
    return name, canonical.encode(value)


def _not_canonical(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout")
    return name, b" " + data


def _heartbeat_as_page(network: Network) -> Forged:
    core = network.peers["core"]
    name = PageName("core", homes.get_epoch(core)[:8], 1)
    return name, network.read_file(layout.heartbeat_path("core"))


def _signed_as_unknown_type(network: Network) -> Forged:
    """Sign a page's fields as another document type."""
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    body = {field: content for field, content in value["signed"].items() if field != "type"}
    envelope = canonical.decode(sign_envelope("soma/page/2", body, [core.signer]))
    return name, canonical.encode({**envelope, "items": value["items"]})


def _type_exchanged(network: Network) -> Forged:
    """Sign a page as a card and relabel it, so that the signature covers other bytes."""
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    body = {field: content for field, content in value["signed"].items() if field != "type"}
    envelope = canonical.decode(sign_envelope("soma/card/1", body, [core.signer]))
    envelope["signed"]["type"] = "soma/page/1"
    return name, canonical.encode({**envelope, "items": value["items"]})


FORGERIES: dict[Callable[[Network], Forged], str] = {
    _zero_signature: "PAGE-4",
    _no_signature: "ENV-4",
    _signed_by_stranger: "PAGE-11",
    _wrong_signature_for_key: "PAGE-4",
    _signed_by_another_member: "PAGE-11",
    _other_network: "PAGE-2",
    _other_author: "PAGE-10",
    _other_cluster: "PAGE-10",
    _for_another_recipient: "PAGE-10",
    _published_as_message: "PAGE-10",
    _item_nulled: "PAGE-7",
    _item_exchanged: "PAGE-8",
    _item_left_out: "PAGE-5",
    _not_canonical: "CANON-6",
    _heartbeat_as_page: "ENV-7",
    _signed_as_unknown_type: "ENV-7",
    _type_exchanged: "PAGE-4",
}


@pytest.mark.parametrize("forge", FORGERIES, ids=lambda forge: forge.__name__.strip("_"))
def test_forged_page_is_quarantined_with_its_rule_and_the_genuine_one_arrives(
    forge: Callable[[Network], Forged],
) -> None:
    """The forgery has the name of core's next page (PAGE-10, PAGE-11, PAGE-15)."""
    network = make_network("core", "scout", "smith")
    name, data = forge(network)
    path = network.put_in_inbox("scout", name, data)
    network.send("smith", "scout", "meanwhile")
    reports = [network.tick("scout"), network.tick("scout")]
    assert sum(report.quarantined for report in reports) == 1
    assert network.quarantined("scout") == [(FORGERIES[forge], path)]
    assert network.list_files("peers/scout/inbox") == []
    network.send("core", "scout", "true")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: true", "smith: meanwhile"]
    assert not [key for key in network.problem_keys("scout") if key.startswith("forked_stream")]


@pytest.mark.parametrize("forge", FORGERIES, ids=lambda forge: forge.__name__.strip("_"))
def test_forgery_that_overwrites_a_message_only_delays_it(
    forge: Callable[[Network], Forged],
) -> None:
    """SEND-3, PAGE-15."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "true")
    [path] = network.list_files("peers/scout/inbox")
    network.files.write(path, forge(network)[1])
    network.run_rounds(4)
    assert network.processed("scout") == ["core: true"]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.integration
def test_randomly_mutated_pages_are_all_rejected() -> None:
    """PAGE-15."""
    network = make_network()
    rng = random.Random(7)
    name, genuine, _ = network.forge_page("core", "scout", ["one", "two"])
    scout = network.peers["scout"]
    for number in range(2_000):
        offset = rng.randrange(len(genuine))
        mutated = [
            genuine[:offset]
            + bytes([genuine[offset] ^ (1 << rng.randrange(8))])
            + genuine[offset + 1 :],
            genuine[:offset],
            genuine[:offset] + genuine[offset + 1 :],
            genuine[:offset] + rng.randbytes(1) + genuine[offset:],
            genuine[offset:] + genuine[:offset],
        ][number % 5]
        if mutated != genuine:
            network.put_in_inbox("scout", PageName("core", name.epoch8, number + 1), mutated)
    for _ in range(2):
        network.tick("scout")
    assert network.processed("scout") == []
    assert homes.list_received_pages(scout) == []
    assert network.list_files("peers/scout/inbox") == []
    assert all(entry.reason and entry.rule for entry in homes.list_quarantined(scout))


@pytest.mark.parametrize("state", ["retired", "compromised", None])
def test_in_flight_page_is_accepted_under_a_retired_key_but_not_a_revoked_one(
    state: str | None,
) -> None:
    """PAGE-11, PAGE-12."""
    network = make_network()
    network.send("core", "scout", "under way")
    network.rekey("core", old_key_state="compromised" if state == "compromised" else "retired")
    if state is None:
        members = network.members()
        members["core"] = {network.peers["core"].signer.key: "active"}
        network.sign_roster(members)
    network.tick("scout")
    expected = {
        "retired": (["core: under way"], set()),
        "compromised": ([], {"PAGE-12", "HB-4"}),
        None: ([], {"PAGE-11", "HB-4"}),
    }[state]
    assert network.processed("scout") == expected[0]
    assert network.quarantine_rules("scout") - {"HB-4"} == expected[1] - {"HB-4"}
    network.run_rounds(4)
    assert network.processed("scout") == ["core: under way"], (
        "its items came again under the new key"
    )
    assert network.count_open_pages("core", "scout") == 0


def test_page_stored_before_its_key_was_compromised_is_still_processed() -> None:
    """PAGE-12."""
    network = make_network()
    _, _, first = network.forge_page("core", "scout", ["x"])
    name, data, _ = network.forge_page("core", "scout", ["stored"], seq=2, prev=first)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == []
    network.rekey("core", old_key_state="compromised")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: stored"]


# ------------------------------------------------------------------------------ heartbeats


def _forge_heartbeat(
    network: Network, name: str, signer: Signer | None = None, **fields: object
) -> bytes:
    peer = network.peers[name]
    heartbeat = replace(build_heartbeat(peer, "idle", 9_999, False), **fields)  # type: ignore[arg-type]
    return peer_documents.sign_peer_document(heartbeat, signer or peer.signer)


def test_heartbeat_signed_with_another_key_is_quarantined() -> None:
    """HB-4."""
    network = make_network("core", "scout", "smith")
    before = homes.get_neighbours(network.peers["scout"])["core"]
    for signer in (STRANGER, network.peers["smith"].signer):
        forged = _forge_heartbeat(network, "core", signer, key=signer.key, lifecycle="left")
        network.memory.write(layout.heartbeat_path("core"), forged)
        network.tick("scout")
    assert homes.get_neighbours(network.peers["scout"])["core"] == before
    assert network.quarantined("scout") == [("HB-4", "peers/core/heartbeat.json")] * 2


def test_heartbeat_copied_to_another_peers_folder_is_rejected() -> None:
    """HB-4, PAGE-15."""
    network = make_network("core", "scout", "smith")
    network.files.write(
        layout.heartbeat_path("core"), network.read_file(layout.heartbeat_path("smith"))
    )
    network.tick("scout")
    assert network.quarantined("scout") == [("HB-2", "peers/core/heartbeat.json")]
    assert network.neighbour_states("scout")["core"] == "alive"


def test_truncated_heartbeat_is_quarantined_only_on_the_second_read() -> None:
    """PAGE-14."""
    network = make_network()
    good = network.read_file(layout.heartbeat_path("core"))
    network.memory.write(layout.heartbeat_path("core"), good[: len(good) // 2])
    network.tick("scout")
    assert network.quarantined("scout") == []
    network.tick("scout")
    assert network.quarantine_rules("scout") == {"CANON-1"}
    network.tick("core")
    report = network.tick("scout")
    assert report.quarantined == 0
    assert report.problems == []


@pytest.mark.integration
def test_forged_files_in_own_folders_do_not_make_peer_think_it_was_cloned() -> None:
    """EPOCH-2."""
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    epoch8 = homes.get_epoch(core)[:8]
    for data in (
        b"",
        b"{}",
        b"x" * 70_000,
        _forge_heartbeat(network, "core", STRANGER, key=STRANGER.key),
        network.read_file(layout.heartbeat_path("smith")),
    ):
        network.memory.write(layout.heartbeat_path("core"), data)
        network.files.write(f"peers/core/outbox/feed/{epoch8}.7.page", data)
        network.files.write(f"peers/scout/inbox/core.{epoch8}.7.page", data)
        network.send("core", "scout", f"{len(data)}")
        network.send("core", "all", make_insight(f"{len(data)}"))
        assert network.tick("core").state == "idle"
    for forged in (_wrong_signature_for_key, _zero_signature):
        network.files.write(f"peers/core/outbox/feed/{epoch8}.99.page", forged(network)[1])
        assert network.tick("core").state == "idle"
    network.run_rounds(3)
    assert len(network.processed("scout")) == 10
    assert "paused" not in network.problem_keys("core")


def test_renumbered_copy_of_own_page_does_not_make_peer_think_it_was_cloned() -> None:
    """EPOCH-2."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.send("core", "scout", "one")
    feed = network.list_files("peers/core/outbox/feed")[0]
    message = network.list_files("peers/scout/inbox")[0]
    network.files.write(feed.replace(".1.page", ".50.page"), network.read_file(feed))
    network.files.write(message.replace(".1.page", ".50.page"), network.read_file(message))
    assert network.tick("core").state == "idle"
    network.send("core", "scout", "two")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one", "core: one", "core: two"]


# ------------------------------------------------------------------------------ receipts


def _build_false_receipt(
    network: Network, recipient: str, author: str, received: int, **fields: object
) -> Receipt:
    peer = network.peers[recipient]
    writer = network.peers[author]
    entry = StreamReceipt(
        key=writer.signer.key,
        epoch=homes.get_epoch(writer),
        audience=peer.address,
        received=received,
        head="a" * 64,
        processed=received,
    )
    base = build_receipt(peer, writer.address, 500)
    return replace(base, streams=(entry,), **fields)  # type: ignore[arg-type]


@pytest.mark.parametrize("forger", ["stranger", "member"])
def test_receipt_signed_with_another_key_does_not_stop_resending(forger: str) -> None:
    """RCPT-4."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one")
    [path] = network.list_files("peers/scout/inbox")
    signer = STRANGER if forger == "stranger" else network.peers["smith"].signer
    receipt = _build_false_receipt(network, "scout", "core", 1, key=signer.key)
    network.memory.remove(path)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    receipt_path = layout.receipt_path("scout", CLUSTER, "core")
    network.files.write(receipt_path, peer_documents.sign_peer_document(receipt, signer))
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert network.quarantine_rules("core") == {"RCPT-4"}
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


def test_receipt_for_another_author_does_not_stop_resending() -> None:
    """RCPT-4, PAGE-15."""
    network = make_network("core", "scout", "smith")
    network.send("smith", "scout", "one")
    network.run_rounds()
    network.send("core", "scout", "one")
    network.files.write(
        layout.receipt_path("scout", CLUSTER, "core"),
        network.read_file(layout.receipt_path("scout", CLUSTER, "smith")),
    )
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert network.quarantine_rules("core") == {"RCPT-2"}


def test_receipt_for_pages_never_sent_stops_delivery_only_to_that_recipient() -> None:
    """RCPT-10."""
    network = make_network("core", "scout", "smith")
    receipt = _build_false_receipt(network, "scout", "core", 5)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    receipt_path = layout.receipt_path("scout", CLUSTER, "core")
    network.files.write(
        receipt_path, peer_documents.sign_peer_document(receipt, network.peers["scout"].signer)
    )
    assert network.send("core", "scout", "one").state == "queued"
    network.send("core", "smith", "two")
    network.run_rounds(2)
    assert network.processed("scout") == []
    assert network.processed("smith") == ["core: two"]
    assert any(key.startswith("invalid_receipt:scout@") for key in network.problem_keys("core"))
    assert homes.get_pause_reason(network.peers["core"]) is None
    network.repair("core")
    # Otherwise scout would take the forged receipt for the work of a clone.
    network.memory.remove(receipt_path)
    network.repair("scout")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


def test_receipt_with_wrong_page_hash_acknowledges_nothing() -> None:
    """RCPT-10."""
    network = make_network()
    network.send("core", "scout", "one")
    receipt = _build_false_receipt(network, "scout", "core", 1)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    receipt_path = layout.receipt_path("scout", CLUSTER, "core")
    network.files.write(
        receipt_path, peer_documents.sign_peer_document(receipt, network.peers["scout"].signer)
    )
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert any(key.startswith("invalid_receipt:scout@") for key in network.problem_keys("core"))


# ------------------------------------------------------------------------------ documents


def _sign_roster_as_agent(network: Network) -> bytes:
    core = network.peers["core"]
    newest = max(
        network.signing.list_documents("soma/roster/1"), key=lambda document: document.number
    )
    body = Roster(
        network=network.network,
        cluster=CLUSTER,
        version=newest.number + 1,
        prev=newest.hash,
        at=1,
        members=(Member(name="core", keys=(MemberKey(key=core.signer.key),)),),
    )
    return verify.sign_document(body, network.network, core.signer)


def _sign_halt_as_agent(network: Network) -> bytes:

    body = Order(network=network.network, order="halt", scope="*", salt="a" * 26, at=1)
    return verify.sign_document(body, network.network, network.peers["core"].signer)


@pytest.mark.parametrize(
    ("forge", "path"),
    [
        (_sign_roster_as_agent, "charter/3.roster.aaaaaaaa.json"),
        (_sign_halt_as_agent, "orders/aaaaaaaaaaaaaaaa.json"),
    ],
)
def test_steward_document_signed_with_a_peer_key_is_quarantined(
    forge: Callable[[Network], bytes], path: str
) -> None:
    """AUTH-7."""
    network = make_network("core", "scout", "smith")
    network.files.write(path, forge(network))
    reports = network.run_rounds(2)
    assert {report.state for report in reports} == {"idle"}
    assert network.quarantine_rules("scout") == {"AUTH-4"}
    network.send("smith", "scout", "still a member")
    network.run_rounds(2)
    assert network.processed("scout") == ["smith: still a member"]


def test_halt_order_from_another_network_is_quarantined() -> None:
    """AUTH-7, ROOT-5."""
    network = make_network()
    other = make_network(seed=1)
    order = sign_halt(other.signing, "*", "")
    network.memory.write(get_document_path(order), order.data)
    assert {report.state for report in network.run_rounds(2)} == {"idle"}
    assert network.quarantined("scout")[0][1] == get_document_path(order)


def test_ticks_fail_while_shared_folder_has_identity_file_of_another_network() -> None:
    """ROOT-5."""
    network = make_network()
    other = make_network(seed=1)
    network.send("core", "scout", "one")
    network.memory.write(layout.MARKER, other.marker)
    files = {path: network.read_file(path) for path in network.list_files()}
    for name in network.peers:
        with pytest.raises(WrongShareError):
            network.tick(name)
    assert {path: network.read_file(path) for path in network.list_files()} == files
    network.memory.write(layout.MARKER, network.marker)
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]


@pytest.mark.parametrize("encrypted", [True, False])
def test_broadcast_signed_with_new_key_is_accepted_once_the_new_roster_arrives(
    encrypted: bool,
) -> None:
    """PAGE-11, CRYPT-6."""
    network = Network(encrypted=encrypted)
    network.run_rounds(2)
    network.send("core", "all", make_insight("old"))
    old_heartbeat = network.read_file(layout.heartbeat_path("core"))
    roster = network.rekey("core")
    network.tick("core")
    network.send("core", "all", make_insight("new"))
    new_heartbeat = network.read_file(layout.heartbeat_path("core"))
    network.memory.write(layout.heartbeat_path("core"), old_heartbeat)
    network.tick("scout", hide_path(get_document_path(roster)))
    assert network.quarantine_rules("scout") == (set() if encrypted else {"PAGE-11"})
    assert "core: new" not in network.processed("scout")
    network.memory.write(layout.heartbeat_path("core"), new_heartbeat)
    network.run_rounds(5)
    assert network.processed("scout") == ["core: new", "core: old"]
