"""Promise 3: nobody is impersonated. What is not signed as it must be changes nothing, visibly."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

import pytest

from peer.delivery.write_heartbeat import build_heartbeat
from peer.delivery.write_receipts import build_receipt
from soma_protocol import canonical, peer_documents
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


def _unsigned(network: Network) -> Forged:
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


def _strangers_signature_under_cores_key(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "scout", signer=STRANGER)
    value = canonical.decode(data)
    value["signed"]["key"] = network.peers["core"].signer.key
    body = {k: v for k, v in value["signed"].items() if k != "type"}
    encrypted = canonical.decode(sign_envelope("soma/page/1", body, [STRANGER]))
    return name, canonical.encode({**encrypted, "items": value["items"]})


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


def _for_another_reader(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "smith")
    return name, data


def _published_as_message(network: Network) -> Forged:
    name, data, _ = network.forge_page("core", "all")
    return name, data


def _struck_out(network: Network) -> Forged:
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
    return PageName("core", homes.get_epoch(core)[:8], 1), network.read_file(
        layout.heartbeat_path("core")
    )


def _re_typed(network: Network) -> Forged:
    """A page's own members, signed as another type."""
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    body = {k: v for k, v in value["signed"].items() if k != "type"}
    encrypted = canonical.decode(sign_envelope("soma/page/2", body, [core.signer]))
    return name, canonical.encode({**encrypted, "items": value["items"]})


def _type_exchanged(network: Network) -> Forged:
    """Signed as a card, relabelled as a page: the signature is over another encoding."""
    core = network.peers["core"]
    name, data, _ = network.forge_page("core", "scout")
    value = canonical.decode(data)
    body = {k: v for k, v in value["signed"].items() if k != "type"}
    encrypted = canonical.decode(sign_envelope("soma/card/1", body, [core.signer]))
    encrypted["signed"]["type"] = "soma/page/1"
    return name, canonical.encode({**encrypted, "items": value["items"]})


FORGERIES: dict[Callable[[Network], Forged], str] = {
    _unsigned: "PAGE-4",
    _no_signature: "ENV-4",
    _signed_by_stranger: "PAGE-11",
    _strangers_signature_under_cores_key: "PAGE-4",
    _signed_by_another_member: "PAGE-11",
    _other_network: "PAGE-2",
    _other_author: "PAGE-10",
    _other_cluster: "PAGE-10",
    _for_another_reader: "PAGE-10",
    _published_as_message: "PAGE-10",
    _struck_out: "PAGE-7",
    _item_exchanged: "PAGE-8",
    _item_left_out: "PAGE-5",
    _not_canonical: "CANON-6",
    _heartbeat_as_page: "ENV-7",
    _re_typed: "ENV-7",
    _type_exchanged: "PAGE-4",
}


@pytest.mark.parametrize("forge", FORGERIES, ids=lambda forge: forge.__name__.strip("_"))
def test_a_forged_page_is_set_aside_with_its_rule_and_the_true_one_arrives(
    forge: Callable[[Network], Forged],
) -> None:
    """PAGE-10, PAGE-11, PAGE-15.

    It stands where core's next message will stand, and harms nothing.
    """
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
    assert not [key for key in network.notice_keys("scout") if key.startswith("frozen")]


@pytest.mark.parametrize("forge", FORGERIES, ids=lambda forge: forge.__name__.strip("_"))
def test_a_forgery_over_a_message_under_way_costs_time_only(
    forge: Callable[[Network], Forged],
) -> None:
    """SEND-3, PAGE-15: the true message was overwritten; core puts it back."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "true")
    [path] = network.list_files("peers/scout/inbox")
    network.memory.write(path, forge(network)[1])
    network.run_rounds(4)
    assert network.processed("scout") == ["core: true"]
    assert network.count_open_pages("core", "scout") == 0


def test_two_thousand_mutations_are_refused() -> None:
    """PAGE-15: one byte changed anywhere, or one cut off: never taken, always for a reason."""
    network = make_network()
    dice = random.Random(7)
    name, good, _ = network.forge_page("core", "scout", ["one", "two"])
    scout = network.peers["scout"]
    for number in range(2_000):
        at = dice.randrange(len(good))
        bad = [
            good[:at] + bytes([good[at] ^ (1 << dice.randrange(8))]) + good[at + 1 :],
            good[:at],
            good[:at] + good[at + 1 :],
            good[:at] + dice.randbytes(1) + good[at:],
            good[at:] + good[:at],
        ][number % 5]
        if bad != good:
            network.put_in_inbox("scout", PageName("core", name.epoch8, number + 1), bad)
    for _ in range(2):
        network.tick("scout")
    assert network.processed("scout") == []
    assert homes.list_received_pages(scout) == []
    assert network.list_files("peers/scout/inbox") == []
    assert all(caught.reason and caught.rule for caught in homes.list_quarantined(scout))


@pytest.mark.parametrize("state", ["retired", "compromised", None])
def test_a_page_under_an_old_key(state: str | None) -> None:
    """PAGE-11, PAGE-12.

    Retired keys verify mail under way, compromised and dropped ones nothing.
    """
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


def test_what_was_journalled_before_a_key_was_compromised_is_still_processed() -> None:
    """PAGE-12: only what is not yet journalled is refused."""
    network = make_network()
    _, _, first = network.forge_page("core", "scout", ["x"])
    name, data, _ = network.forge_page("core", "scout", ["journalled"], seq=2, prev=first)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == []
    network.rekey("core", old_key_state="compromised")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: journalled"]


# ------------------------------------------------------------------------------ heartbeats


def _beat(network: Network, name: str, signer: Signer | None = None, **members: object) -> bytes:
    peer = network.peers[name]
    beat = replace(build_heartbeat(peer, "idle", 9_999, False), **members)  # type: ignore[arg-type]
    return peer_documents.sign_peer_document(beat, signer or peer.signer)


def test_a_heartbeat_under_a_foreign_key_changes_nothing() -> None:
    """HB-4: signed by itself, but by nobody whom the roster knows."""
    network = make_network("core", "scout", "smith")
    before = homes.get_neighbours(network.peers["scout"])["core"]
    for signer in (STRANGER, network.peers["smith"].signer):
        bad = _beat(network, "core", signer, key=signer.key, lifecycle="left")
        network.memory.write(layout.heartbeat_path("core"), bad)
        network.tick("scout")
    assert homes.get_neighbours(network.peers["scout"])["core"] == before
    assert network.quarantined("scout") == [("HB-4", "peers/core/heartbeat.json")] * 2


def test_a_heartbeat_moved_to_another_folder_is_refused() -> None:
    """HB-4, PAGE-15: smith's genuine heartbeat in core's folder."""
    network = make_network("core", "scout", "smith")
    network.memory.write(
        layout.heartbeat_path("core"), network.read_file(layout.heartbeat_path("smith"))
    )
    network.tick("scout")
    assert network.quarantined("scout") == [("HB-2", "peers/core/heartbeat.json")]
    assert network.neighbour_states("scout")["core"] == "alive"


def test_a_torn_heartbeat_gets_a_second_look() -> None:
    """PAGE-14: half a file may be under way; the same half at the next tick is refused."""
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


def test_what_somebody_put_in_my_place_pauses_nobody() -> None:
    """EPOCH-3: heartbeats, pages and receipts beyond my counters that my key did not sign."""
    network = make_network("core", "scout", "smith")
    core = network.peers["core"]
    epoch8 = homes.get_epoch(core)[:8]
    for data in (
        b"",
        b"{}",
        b"x" * 70_000,
        _beat(network, "core", STRANGER, key=STRANGER.key),
        network.read_file(layout.heartbeat_path("smith")),
    ):
        network.memory.write(layout.heartbeat_path("core"), data)
        network.memory.write(f"peers/core/outbox/feed/{epoch8}.7.page", data)
        network.memory.write(f"peers/scout/inbox/core.{epoch8}.7.page", data)
        network.send("core", "scout", f"{len(data)}")
        network.send("core", "all", make_insight(f"{len(data)}"))
        assert network.tick("core").state == "idle"
    for forged in (_strangers_signature_under_cores_key, _unsigned):
        network.memory.write(f"peers/core/outbox/feed/{epoch8}.99.page", forged(network)[1])
        assert network.tick("core").state == "idle"
    network.run_rounds(3)
    assert len(network.processed("scout")) == 10
    assert "paused" not in network.notice_keys("core")


def test_somebody_elses_page_about_me_pauses_nobody() -> None:
    """EPOCH-3: an old genuine page of mine, copied to a higher number, proves nothing."""
    network = make_network()
    network.send("core", "all", make_insight("one"))
    network.send("core", "scout", "one")
    feed = network.list_files("peers/core/outbox/feed")[0]
    message = network.list_files("peers/scout/inbox")[0]
    network.memory.write(feed.replace(".1.page", ".50.page"), network.read_file(feed))
    network.memory.write(message.replace(".1.page", ".50.page"), network.read_file(message))
    assert network.tick("core").state == "idle"
    network.send("core", "scout", "two")
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one", "core: one", "core: two"]


# ------------------------------------------------------------------------------ receipts


def _receipt(network: Network, reader: str, author: str, received: int, **more: object) -> Receipt:
    peer = network.peers[reader]
    writer = network.peers[author]
    line = StreamReceipt(
        key=writer.signer.key,
        epoch=homes.get_epoch(writer),
        audience=peer.address,
        received=received,
        head="a" * 64,
        processed=received,
    )
    base = build_receipt(peer, writer.address, 500)
    return replace(base, streams=(line,), **more)  # type: ignore[arg-type]


@pytest.mark.parametrize("forger", ["stranger", "member"])
def test_a_receipt_under_a_foreign_key_ends_no_duty(forger: str) -> None:
    """RCPT-4: somebody who deletes messages cannot also sign for them."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one")
    [path] = network.list_files("peers/scout/inbox")
    signer = STRANGER if forger == "stranger" else network.peers["smith"].signer
    receipt = _receipt(network, "scout", "core", 1, key=signer.key)
    network.memory.remove(path)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    where = layout.receipt_path("scout", CLUSTER, "core")
    network.memory.write(where, peer_documents.sign_peer_document(receipt, signer))
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert network.quarantine_rules("core") == {"RCPT-4"}
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


def test_a_receipt_for_somebody_else_ends_no_duty() -> None:
    """RCPT-4, PAGE-15: scout's genuine receipt for smith, copied to where core looks."""
    network = make_network("core", "scout", "smith")
    network.send("smith", "scout", "one")
    network.run_rounds()
    network.send("core", "scout", "one")
    network.memory.write(
        layout.receipt_path("scout", CLUSTER, "core"),
        network.read_file(layout.receipt_path("scout", CLUSTER, "smith")),
    )
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert network.quarantine_rules("core") == {"RCPT-2"}


def test_a_receipt_that_claims_what_was_never_written_stops_one_stream() -> None:
    """RCPT-10: told to a person; messages to others go on, and what waits is not lost."""
    network = make_network("core", "scout", "smith")
    receipt = _receipt(network, "scout", "core", 5)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    where = layout.receipt_path("scout", CLUSTER, "core")
    network.memory.write(
        where, peer_documents.sign_peer_document(receipt, network.peers["scout"].signer)
    )
    assert network.send("core", "scout", "one").state == "queued"
    network.send("core", "smith", "two")
    network.run_rounds(2)
    assert network.processed("scout") == []
    assert network.processed("smith") == ["core: two"]
    assert any(key.startswith("claim:scout@") for key in network.notice_keys("core"))
    assert homes.get_pause_reason(network.peers["core"]) is None
    network.repair("core")
    network.memory.remove(where)  # else its honest software takes it for the work of another scout
    network.repair("scout")
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


def test_a_receipt_for_another_page_than_mine_covers_nothing() -> None:
    """RCPT-10: the reader holds another page 1 under my key than this home wrote: a twin."""
    network = make_network()
    network.send("core", "scout", "one")
    receipt = _receipt(network, "scout", "core", 1)
    network.memory.make_folder("peers/scout/receipts/lab.eu")
    where = layout.receipt_path("scout", CLUSTER, "core")
    network.memory.write(
        where, peer_documents.sign_peer_document(receipt, network.peers["scout"].signer)
    )
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    assert any(key.startswith("claim:scout@") for key in network.notice_keys("core"))


# ------------------------------------------------------------------------------ documents


def _agents_roster(network: Network) -> bytes:
    core = network.peers["core"]
    newest = max(network.signing.list_documents("soma/roster/1"), key=lambda d: d.number)
    body = Roster(
        network=network.network,
        cluster=CLUSTER,
        version=newest.number + 1,
        prev=newest.digest,
        at=1,
        members=(Member(name="core", keys=(MemberKey(key=core.signer.key),)),),
    )
    from soma_protocol.governance import verify

    return verify.sign_document(body, network.network, core.signer)


def _agents_halt(network: Network) -> bytes:
    from soma_protocol.governance import verify

    body = Order(network=network.network, order="halt", scope="*", salt="a" * 26, at=1)
    return verify.sign_document(body, network.network, network.peers["core"].signer)


@pytest.mark.parametrize(
    ("forge", "path"),
    [
        (_agents_roster, "charter/3.roster.aaaaaaaa.json"),
        (_agents_halt, "orders/aaaaaaaaaaaaaaaa.json"),
    ],
)
def test_what_an_agent_signs_is_no_steward_document(
    forge: Callable[[Network], bytes], path: str
) -> None:
    """AUTH-8, HALT-8: a peer's key is in no role; the file is set aside and nothing changes."""
    network = make_network("core", "scout", "smith")
    network.memory.write(path, forge(network))
    reports = network.run_rounds(2)
    assert {report.state for report in reports} == {"idle"}
    assert network.quarantine_rules("scout") == {"AUTH-4"}
    network.send("smith", "scout", "still a member")
    network.run_rounds(2)
    assert network.processed("scout") == ["smith: still a member"]


def test_a_document_of_another_network_changes_nothing() -> None:
    """AUTH-8, ROOT-5: the same people may steward two networks; a halt there is none here."""
    from peer.stewards.halts import sign_halt

    network = make_network()
    other = make_network(seed=1)
    order = sign_halt(other.signing, "*", "")
    network.memory.write(get_document_path(order), order.data)
    assert {report.state for report in network.run_rounds(2)} == {"idle"}
    assert network.quarantined("scout")[0][1] == get_document_path(order)


def test_another_root_in_the_marker_is_refused_at_once() -> None:
    """ROOT-5: exit 5 while it stands there, and all is as before when the true one is back."""
    from soma_protocol.errors import WrongShareError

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


def test_a_feed_page_refused_under_an_old_roster_is_taken_under_the_new_one() -> None:
    """PAGE-11: scout saw the page before it saw the roster; nothing published is lost."""
    network = make_network()
    network.send("core", "all", make_insight("old"))
    old_beat = network.read_file(layout.heartbeat_path("core"))
    roster = network.rekey("core")
    network.tick("core")
    network.send("core", "all", make_insight("new"))
    new_beat = network.read_file(layout.heartbeat_path("core"))
    network.memory.write(layout.heartbeat_path("core"), old_beat)
    network.tick("scout", hide_path(get_document_path(roster)))
    assert network.quarantine_rules("scout") == {"PAGE-11"}
    network.memory.write(layout.heartbeat_path("core"), new_beat)
    network.run_rounds(5)
    assert network.processed("scout") == ["core: new", "core: old"]
