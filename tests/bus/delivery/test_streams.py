"""Streams of numbered, hash-chained pages: ordering, gaps, floors and fork detection."""

from __future__ import annotations

from dataclasses import replace

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.home.storage import state_keys
from peer.service.tick import routing
from soma_protocol import canonical, peer_documents
from soma_protocol.effect import Effect
from soma_protocol.page import prove_equivocation
from soma_protocol.peer_documents import FeedHead
from soma_registry import layout
from tests.support import homes
from tests.support.network import Network, make_insight, make_network


def _forge_heartbeat(network: Network, name: str, **fields: object) -> None:
    """Publish a validly signed heartbeat with some fields replaced."""
    peer = network.peers[name]
    with peer.home.transaction():
        seq = homes.get_value(peer, state_keys.HEARTBEAT_SEQ) + 1
        homes.set_value(peer, state_keys.HEARTBEAT_SEQ, seq)
    heartbeat = replace(build_heartbeat(peer, "idle", seq, False), **fields)  # type: ignore[arg-type]
    network.files.write(
        layout.heartbeat_path(name), peer_documents.sign_peer_document(heartbeat, peer.signer)
    )


def _fork_stream(network: Network) -> None:
    """Deliver two different pages with sequence number 1 from core to scout."""
    for text in ("to be", "not to be"):
        name, data, _ = network.forge_page("core", "scout", [text])
        network.put_in_inbox("scout", name, data)
        network.tick("scout")


def test_two_different_pages_with_same_number_block_delivery_and_are_kept_as_proof() -> None:
    """STREAM-1."""
    network = make_network()
    _fork_stream(network)
    scout = network.peers["scout"]
    core = network.peers["core"]
    assert network.processed("scout") == ["core: to be"]
    assert network.problem_keys("scout") == [
        f"forked_stream:{core.address}:{homes.get_epoch(core)}"
    ]
    [evidence] = homes.list_proofs(scout)
    assert (evidence.offender, evidence.kind, evidence.key) == (
        core.address,
        "equivocation",
        core.signer.key,
    )
    first, second = evidence.data.split(b"\n")
    proof = prove_equivocation(first, second, network.network)
    assert (proof.seq, proof.stream.author) == (1, core.address)


def test_later_pages_are_rejected_after_sender_signed_two_with_the_same_number() -> None:
    """STREAM-7."""
    network = make_network()
    _, _, first = network.forge_page("core", "scout", ["to be"])
    _fork_stream(network)
    name, data, _ = network.forge_page("core", "scout", ["later"], seq=2, prev=first)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: to be"]
    entry = network.read_receipt("scout", "core")["streams"][0]
    assert entry["received"] == 2
    assert {"seq": 2, "rule": "STREAM-1"} in entry["refused"]


def test_conflicting_pages_to_one_recipient_do_not_block_other_traffic() -> None:
    """STREAM-1."""
    network = make_network("core", "scout", "smith")
    _fork_stream(network)
    network.send("core", "all", make_insight("still published"))
    network.send("core", "smith", "still a message")
    network.send("smith", "scout", "hello")
    network.run_rounds(2)
    assert network.processed("scout") == [
        "core: still published",
        "core: to be",
        "smith: hello",
    ]
    assert network.processed("smith") == ["core: still a message", "core: still published"]


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_page_with_a_broken_hash_chain_is_rejected_in_either_arrival_order(
    order: tuple[int, int],
) -> None:
    """STREAM-2, STREAM-7."""
    network = make_network()
    pages = {
        1: network.forge_page("core", "scout", ["one"]),
        2: network.forge_page("core", "scout", ["two"], seq=2, prev="0" * 64),
    }
    for number in order:
        name, data, _ = pages[number]
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
    accepted, refused = order
    texts = {1: "one", 2: "two"}
    assert network.processed("scout") == [f"core: {texts[accepted]}"]
    entry = network.read_receipt("scout", "core")["streams"][0]
    # If the link to the previous page is broken, either page may be the fork.
    reported = [1, 2] if refused == 2 else [1]
    assert entry["refused"] == [{"seq": seq, "rule": "STREAM-2"} for seq in reported]
    assert entry["received"] == 2
    assert any(key.startswith("forked_stream:core@") for key in network.problem_keys("scout"))


def test_author_is_notified_of_a_rejected_page_and_resends_after_repair() -> None:
    """STREAM-7."""
    network = make_network()
    _fork_stream(network)
    network.send("core", "scout", "refused with the rest of the stream")
    network.run_rounds(3)
    refused = network.read_receipt("scout", "core")["streams"][0]["refused"]
    assert {"seq": 1, "rule": "STREAM-1"} in refused
    problems = [
        key
        for key in network.problem_keys("core")
        if key.startswith(("refused_page:", "invalid_receipt:"))
    ]
    assert problems
    assert network.processed("scout") == ["core: to be"]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == [
        "core: refused with the rest of the stream",
        "core: to be",
    ]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.parametrize("order", ["31425", "54321", "24135", "12345"])
def test_out_of_order_pages_are_processed_only_up_to_the_first_gap(order: str) -> None:
    """STREAM-5, RCPT-5."""
    network = make_network()
    pages = {}
    previous = None
    for number in range(1, 6):
        pages[number] = network.forge_page(
            "core", "scout", [f"{number}a", f"{number}b"], seq=number, prev=previous
        )
        previous = pages[number][2]
    delivered: set[int] = set()
    for number in map(int, order):
        name, data, _ = pages[number]
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
        delivered.add(number)
        gapless = next(seq for seq in range(6) if seq + 1 not in delivered)
        entry = network.read_receipt("scout", "core")["streams"][0]
        assert entry["received"] == entry["processed"] == gapless
        assert entry.get("head") == (pages[gapless][2] if gapless else None)
        have = [
            seq for low, high in entry.get("received_ranges", []) for seq in range(low, high + 1)
        ]
        assert set(have) == {seq for seq in delivered if seq > gapless}
        assert len(network.processed("scout")) == 2 * gapless


def test_items_are_handled_in_stream_order_when_pages_arrive_in_reverse() -> None:
    """STREAM-5."""
    network = make_network()
    handled: list[str] = []

    def record_text(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        handled.append(canonical.decode(received.item.data)["body"]["text"])
        return []

    network.peers["scout"].handlers = {"note": record_text}
    pages = []
    previous = None
    for number in range(1, 6):
        texts = [f"{number}{suffix}" for suffix in "abc"]
        pages.append(network.forge_page("core", "scout", texts, seq=number, prev=previous))
        previous = pages[-1][2]
    for name, data, _ in reversed(pages[1:]):
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
        assert handled == []
    network.put_in_inbox("scout", *pages[0][:2])
    network.tick("scout")
    assert handled == [f"{number}{suffix}" for number in range(1, 6) for suffix in "abc"]


def test_missing_page_delays_only_messages_from_the_same_sender() -> None:
    """STREAM-5."""
    network = make_network("core", "scout", "smith")
    for word in ("one", "two", "three"):
        network.send("core", "scout", word)
    network.send("core", "all", make_insight("news"))
    network.send("smith", "scout", "hello")
    network.memory.remove(network.list_files("peers/scout/inbox")[1])
    network.clock.advance(1_000)
    network.tick("scout")
    assert network.processed("scout") == ["core: news", "core: one", "smith: hello"]


def test_recipient_does_not_wait_for_pages_that_the_sender_no_longer_keeps() -> None:
    """STREAM-4."""
    network = make_network()
    name, data, digest = network.forge_page("core", "scout", [], seq=3, prev="a" * 64, floor=3)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 3
    name, data, _ = network.forge_page("core", "scout", ["four"], seq=4, prev=digest, floor=3)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: four"]


def test_late_page_is_ignored_if_sender_already_told_recipient_to_skip_it() -> None:
    """STREAM-4."""
    network = make_network()
    _, _, first_digest = network.forge_page("core", "scout", ["one"])
    name, data, _ = network.forge_page("core", "scout", ["five"], seq=5, prev="a" * 64, floor=5)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    late, data, _ = network.forge_page("core", "scout", ["two"], seq=2, prev=first_digest, floor=1)
    network.put_in_inbox("scout", late, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: five"]
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 5
    assert network.problem_keys("scout") == []


def test_broadcasts_are_blocked_if_authors_heartbeat_contradicts_a_received_page() -> None:
    """STREAM-8."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("for scout"))
    network.tick("scout")
    core = network.peers["core"]
    name, data, digest = network.forge_page(
        "core", "all", [network.forge_item("core", make_insight("for smith"))]
    )
    network.files.write(f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data)
    head = FeedHead(epoch=homes.get_epoch(core), seq=1, hash=digest)
    _forge_heartbeat(network, "core", feed=head)
    network.tick("smith")
    network.tick("scout")
    assert network.processed("smith") == ["core: for smith"]
    assert network.processed("scout") == ["core: for scout"]
    assert any(key.startswith("forked_stream:core@") for key in network.problem_keys("scout"))
    assert core.address in [proof.offender for proof in homes.list_proofs(network.peers["scout"])]
    assert network.problem_keys("smith") == []


def test_author_showing_readers_different_broadcasts_is_detected_through_heartbeats() -> None:
    """An attacker who controls the drive shows each reader its own feed and heartbeat.

    See STREAM-1, HB-8.
    """
    network = make_network("core", "scout", "smith")
    network.send("smith", "all", make_insight("there are other feeds"))
    core = network.peers["core"]
    versions = {
        name: network.forge_page(
            "core", "all", [network.forge_item("core", make_insight(f"for {name}"))]
        )
        for name in ("scout", "smith")
    }
    for _ in range(12):
        network.clock.advance(60_000)
        for reader, (name, data, digest) in versions.items():
            network.files.write(
                f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data
            )
            head = FeedHead(epoch=homes.get_epoch(core), seq=1, hash=digest)
            _forge_heartbeat(network, "core", feed=head)
            network.tick(reader)
    for reader in versions:
        assert f"core: for {reader}" in network.processed(reader)
        [evidence] = homes.list_proofs(network.peers[reader])
        assert (evidence.offender, evidence.kind) == (core.address, "equivocation")
        first, second = evidence.data.split(b"\n")
        assert prove_equivocation(first, second, network.network).seq == 1
        assert network.problem_keys(reader) == [
            f"forked_stream:{core.address}:{homes.get_epoch(core)}"
        ]


def test_forged_evidence_in_a_heartbeat_does_not_block_another_peers_broadcasts() -> None:
    """HB-8."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("news"))
    network.run_rounds(2)
    header = homes.get_witnessed_header(network.peers["smith"], 10_000)
    assert header is not None
    witnessed = canonical.decode(header)
    altered = witnessed["signed"] | {"at": 1}
    malformed = witnessed["signed"] | {"author": []}
    lies = [witnessed, {}, {"signed": 1}, {"signed": {"seq": 1}}]
    lies += [witnessed | {"signed": altered}, witnessed | {"signed": malformed}]
    for lie in lies:
        _forge_heartbeat(network, "smith", witnessed_header=lie)
        network.tick("scout")
    assert network.problem_keys("scout") == []
    assert homes.list_proofs(network.peers["scout"]) == []


def test_broadcast_page_that_contradicts_its_authors_heartbeat_is_rejected() -> None:
    """STREAM-8."""
    network = make_network("core", "scout")
    network.send("core", "all", make_insight("true"))
    name, data, _ = network.forge_page(
        "core", "all", [network.forge_item("core", make_insight("other"))]
    )
    network.files.write(f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data)
    network.tick("scout")
    assert network.processed("scout") == []
    assert any(key.startswith("forked_stream:core@") for key in network.problem_keys("scout"))


@pytest.mark.integration
def test_honest_traffic_produces_no_misbehaviour_proofs() -> None:
    """STREAM-1, STREAM-2, STREAM-8."""
    network = make_network("core", "scout", "smith")
    for number in range(30):
        network.send("core", "all", make_insight(f"{number}"))
        network.send("scout", ["core", "smith"], f"{number}")
        if number % 3 == 0:
            network.run_rounds()
    network.run_rounds(3)
    for name in network.peers:
        assert network.problem_keys(name) == []
        assert homes.list_proofs(network.peers[name]) == []


def test_receipt_for_broadcasts_lists_only_damaged_pages() -> None:
    """RCPT-5."""
    network = make_network()
    for word in ("one", "two"):
        network.send("core", "all", make_insight(word))
    originals = {
        path: network.read_file(path) for path in network.list_files("peers/core/outbox/feed")
    }
    broken = network.list_files("peers/core/outbox/feed")[1]
    network.files.write(broken, b"x" * len(originals[broken]))
    network.tick("scout")
    network.tick("scout")  # The second read confirms the damage.
    [entry] = [
        stream
        for stream in network.read_receipt("scout", "core")["streams"]
        if stream["audience"] == "all"
    ]
    assert (entry["received"], entry["processed"], entry["damaged"]) == (0, 0, [2])
    network.run_rounds(2)
    assert network.read_file(broken) == originals[broken]
    assert network.processed("scout") == ["core: one", "core: two"]
    network.run_rounds(2)
    [entry] = [
        stream
        for stream in network.read_receipt("scout", "core")["streams"]
        if stream["audience"] == "all"
    ]
    assert entry.get("damaged", []) == []


def test_two_pages_with_same_file_name_but_different_epoch_ids_are_both_delivered() -> None:
    """PAGE-10, STREAM-5."""
    network = make_network()
    epoch = "abcdefgh" + "a" * 18
    similar_epoch = "abcdefgh" + "b" * 18
    name, data, _ = network.forge_page("core", "scout", ["first epoch"], epoch=epoch)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    name, data, _ = network.forge_page("core", "scout", ["second epoch"], epoch=similar_epoch)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: first epoch", "core: second epoch"]
    assert network.problem_keys("scout") == []
