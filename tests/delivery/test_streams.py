"""Streams: numbered, hash-chained pages, taken in any order, processed in theirs."""

from __future__ import annotations

import pytest

from peer.tick import routing
from soma_protocol import canonical
from soma_protocol.effect import Effect
from soma_protocol.page import prove_equivocation
from soma_protocol.peer_documents import FeedHead
from soma_registry import layout
from tests.support import homes
from tests.support.network import Network, make_insight, make_network


def _forge_beat(network: Network, name: str, **members: object) -> None:
    """A heartbeat signed by its author that says something else."""
    from dataclasses import replace

    from peer.delivery.write_heartbeat import build_heartbeat
    from soma_protocol import peer_documents

    peer = network.peers[name]
    with peer.home.transaction():
        seq = homes.get_int(peer, "beat_seq") + 1
        homes.set_value(peer, "beat_seq", seq)
    beat = replace(build_heartbeat(peer, "idle", seq, False), **members)  # type: ignore[arg-type]
    network.memory.write(
        layout.heartbeat_path(name), peer_documents.sign_peer_document(beat, peer.signer)
    )


def _double(network: Network) -> None:
    """Core signs two pages 1 to scout; both arrive, one after the other."""
    for text in ("to be", "not to be"):
        name, data, _ = network.forge_page("core", "scout", [text])
        network.put_in_inbox("scout", name, data)
        network.tick("scout")


def test_two_pages_at_one_position_freeze_the_stream_and_are_proof() -> None:
    """STREAM-1: frozen, both headers kept, a person told; anybody can check the proof."""
    network = make_network()
    _double(network)
    scout = network.peers["scout"]
    core = network.peers["core"]
    assert network.processed("scout") == ["core: to be"]
    assert network.notice_keys("scout") == [f"frozen:{core.address}:{homes.get_epoch(core)}"]
    [found] = homes.list_proofs(scout)
    assert (found.about, found.kind, found.by) == (core.address, "double-use", core.signer.key)
    first, second = found.data.split(b"\n")
    proof = prove_equivocation(first, second, network.network)
    assert (proof.seq, proof.stream.author) == (1, core.address)


def test_nothing_more_is_taken_from_a_frozen_stream() -> None:
    """STREAM-7, RCPT-11: later pages count as received, are refused, and act on nothing."""
    network = make_network()
    _, _, first = network.forge_page("core", "scout", ["to be"])
    _double(network)
    name, data, _ = network.forge_page("core", "scout", ["later"], seq=2, prev=first)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: to be"]
    line = network.read_receipt("scout", "core")["streams"][0]
    assert line["received"] == 2
    assert {"seq": 2, "rule": "STREAM-1"} in line["refused"]


def test_only_the_stream_is_frozen() -> None:
    """STREAM-1: other streams of the same author, and other authors, go on."""
    network = make_network("core", "scout", "smith")
    _double(network)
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
def test_a_page_that_does_not_name_the_one_before_is_refused(order: tuple[int, int]) -> None:
    """STREAM-2, RCPT-11: seen from the page before and from the page after."""
    network = make_network()
    pages = {
        1: network.forge_page("core", "scout", ["one"]),
        2: network.forge_page("core", "scout", ["two"], seq=2, prev="0" * 64),
    }
    for number in order:
        name, data, _ = pages[number]
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
    kept, refused = order
    words = {1: "one", 2: "two"}
    assert network.processed("scout") == [f"core: {words[kept]}"]
    line = network.read_receipt("scout", "core")["streams"][0]
    # Where the link to the page before is broken either of the two may be the forked one.
    told = [1, 2] if refused == 2 else [1]
    assert line["refused"] == [{"seq": seq, "rule": "STREAM-2"} for seq in told]
    assert line["received"] == 2
    assert any(key.startswith("frozen:core@") for key in network.notice_keys("scout"))


def test_the_author_of_a_refused_page_is_told() -> None:
    """RCPT-11: the receipt names seq and rule; a person at the author's hears of it."""
    network = make_network()
    _double(network)
    network.send("core", "scout", "refused with the rest of the stream")
    network.run_rounds(3)
    refused = network.read_receipt("scout", "core")["streams"][0]["refused"]
    assert {"seq": 1, "rule": "STREAM-1"} in refused
    told = [key for key in network.notice_keys("core") if key.startswith(("refused:", "claim:"))]
    assert told
    assert network.processed("scout") == ["core: to be"]
    network.repair("core")
    network.run_rounds(4)
    assert network.processed("scout") == [
        "core: refused with the rest of the stream",
        "core: to be",
    ]
    assert network.count_open_pages("core", "scout") == 0


@pytest.mark.parametrize("order", ["31425", "54321", "24135", "12345"])
def test_pages_arrive_in_any_order_and_are_processed_in_theirs(order: str) -> None:
    """STREAM-5, RCPT-5: nothing is processed beyond a hole, everything once the hole is filled."""
    network = make_network()
    pages = {}
    before = None
    for number in range(1, 6):
        pages[number] = network.forge_page(
            "core", "scout", [f"{number}a", f"{number}b"], seq=number, prev=before
        )
        before = pages[number][2]
    there: set[int] = set()
    for number in map(int, order):
        name, data, _ = pages[number]
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
        there.add(number)
        reach = next(n for n in range(6) if n + 1 not in there)
        line = network.read_receipt("scout", "core")["streams"][0]
        assert line["received"] == line["processed"] == reach
        assert line.get("head") == (pages[reach][2] if reach else None)
        have = [n for low, high in line.get("have", []) for n in range(low, high + 1)]
        assert set(have) == {n for n in there if n > reach}
        assert len(network.processed("scout")) == 2 * reach


def test_items_are_handled_in_the_order_of_their_stream() -> None:
    """STREAM-5: five pages of three items, arriving backwards, in one tick."""
    network = make_network()
    seen: list[str] = []

    def remember(received: routing.Received, view: routing.HandlerView) -> list[Effect]:
        seen.append(canonical.decode(received.item.data)["body"]["text"])
        return []

    network.peers["scout"].handlers = {"note": remember}
    pages = []
    before = None
    for number in range(1, 6):
        texts = [f"{number}{place}" for place in "abc"]
        pages.append(network.forge_page("core", "scout", texts, seq=number, prev=before))
        before = pages[-1][2]
    for name, data, _ in reversed(pages[1:]):
        network.put_in_inbox("scout", name, data)
        network.tick("scout")
        assert seen == []
    network.put_in_inbox("scout", *pages[0][:2])
    network.tick("scout")
    assert seen == [f"{number}{place}" for number in range(1, 6) for place in "abc"]


def test_a_hole_holds_back_only_its_own_stream() -> None:
    """STREAM-5: core's second message is missing; smith's and core's feed go on."""
    network = make_network("core", "scout", "smith")
    for word in ("one", "two", "three"):
        network.send("core", "scout", word)
    network.send("core", "all", make_insight("news"))
    network.send("smith", "scout", "hello")
    network.memory.remove(network.list_files("peers/scout/inbox")[1])
    network.clock.advance(1_000)
    network.tick("scout")
    assert network.processed("scout") == ["core: news", "core: one", "smith: hello"]


def test_nobody_waits_below_the_floor() -> None:
    """STREAM-4: an empty page 3 with floor 3 says that 1 and 2 are not offered any more."""
    network = make_network()
    name, data, digest = network.forge_page("core", "scout", [], seq=3, prev="a" * 64, floor=3)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 3
    name, data, _ = network.forge_page("core", "scout", ["four"], seq=4, prev=digest, floor=3)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: four"]


def test_the_floor_never_goes_back() -> None:
    """STREAM-4: a page below the highest verified floor is late, and changes nothing."""
    network = make_network()
    _, _, one = network.forge_page("core", "scout", ["one"])
    name, data, _ = network.forge_page("core", "scout", ["five"], seq=5, prev="a" * 64, floor=5)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    late, data, _ = network.forge_page("core", "scout", ["two"], seq=2, prev=one, floor=1)
    network.put_in_inbox("scout", late, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: five"]
    assert network.read_receipt("scout", "core")["streams"][0]["received"] == 5
    assert network.notice_keys("scout") == []


def test_a_feed_shown_differently_to_two_readers_is_frozen() -> None:
    """STREAM-8: the heartbeat's feed head is not the page that one reader holds."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("for scout"))
    network.tick("scout")
    core = network.peers["core"]
    name, data, digest = network.forge_page(
        "core", "all", [network.forge_item("core", make_insight("for smith"))]
    )
    network.memory.write(f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data)
    head = FeedHead(epoch=homes.get_epoch(core), seq=1, hash=digest)
    _forge_beat(network, "core", feed=head)
    network.tick("smith")
    network.tick("scout")
    assert network.processed("smith") == ["core: for smith"]
    assert network.processed("scout") == ["core: for scout"]
    assert any(key.startswith("frozen:core@") for key in network.notice_keys("scout"))
    assert core.address in [proof.about for proof in homes.list_proofs(network.peers["scout"])]
    assert network.notice_keys("smith") == []


def test_readers_who_are_shown_two_feeds_for_ever_prove_it_to_each_other() -> None:
    """STREAM-1, HB-8: who controls the drive shows each another feed, heartbeat included."""
    network = make_network("core", "scout", "smith")
    network.send("smith", "all", make_insight("there are other feeds"))
    core = network.peers["core"]
    shown = {
        name: network.forge_page(
            "core", "all", [network.forge_item("core", make_insight(f"for {name}"))]
        )
        for name in ("scout", "smith")
    }
    for _ in range(12):
        network.clock.advance(60_000)
        for reader, (name, data, digest) in shown.items():
            network.memory.write(
                f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data
            )
            head = FeedHead(epoch=homes.get_epoch(core), seq=1, hash=digest)
            _forge_beat(network, "core", feed=head)
            network.tick(reader)
    for reader in shown:
        assert f"core: for {reader}" in network.processed(reader)
        [found] = homes.list_proofs(network.peers[reader])
        assert (found.about, found.kind) == (core.address, "double-use")
        first, second = found.data.split(b"\n")
        assert prove_equivocation(first, second, network.network).seq == 1
        assert network.notice_keys(reader) == [f"frozen:{core.address}:{homes.get_epoch(core)}"]


def test_what_a_reader_says_it_was_shown_proves_nothing_by_itself() -> None:
    """HB-8: without the signature of its author nobody's feed is frozen."""
    network = make_network("core", "scout", "smith")
    network.send("core", "all", make_insight("news"))
    network.run_rounds(2)
    true = homes.get_witnessed_header(network.peers["smith"], 10_000)
    assert true is not None
    said = canonical.decode(true)
    later = said["signed"] | {"at": 1}
    nobodys = said["signed"] | {"author": []}
    lies = [said, {}, {"signed": 1}, {"signed": {"seq": 1}}]
    lies += [said | {"signed": later}, said | {"signed": nobodys}]
    for lie in lies:
        _forge_beat(network, "smith", seen=lie)
        network.tick("scout")
    assert network.notice_keys("scout") == []
    assert homes.list_proofs(network.peers["scout"]) == []


def test_a_feed_page_that_is_not_the_announced_one_is_refused() -> None:
    """STREAM-8: the head was announced first, and then another page stands at its place."""
    network = make_network("core", "scout")
    network.send("core", "all", make_insight("true"))
    name, data, _ = network.forge_page(
        "core", "all", [network.forge_item("core", make_insight("other"))]
    )
    network.memory.write(f"{layout.feed_folder('core')}/{layout.outbox_file_name(name)}", data)
    network.tick("scout")
    assert network.processed("scout") == []
    assert any(key.startswith("frozen:core@") for key in network.notice_keys("scout"))


def test_honest_runs_accuse_nobody() -> None:
    """STREAM-1, STREAM-2, STREAM-8: feeds and messages of everybody over many rounds."""
    network = make_network("core", "scout", "smith")
    for number in range(30):
        network.send("core", "all", make_insight(f"{number}"))
        network.send("scout", ["core", "smith"], f"{number}")
        if number % 3 == 0:
            network.run_rounds()
    network.run_rounds(3)
    for name in network.peers:
        assert network.notice_keys(name) == []
        assert homes.list_proofs(network.peers[name]) == []


def test_a_receipt_says_of_a_feed_only_what_is_damaged() -> None:
    """RCPT-13: received and processed are 0; a damaged page is named until it can be read."""
    network = make_network()
    for word in ("one", "two"):
        network.send("core", "all", make_insight(word))
    good = {path: network.read_file(path) for path in network.list_files("peers/core/outbox/feed")}
    broken = network.list_files("peers/core/outbox/feed")[1]
    network.memory.write(broken, b"x" * len(good[broken]))
    network.tick("scout")
    network.tick("scout")  # the second look
    [line] = [s for s in network.read_receipt("scout", "core")["streams"] if s["audience"] == "all"]
    assert (line["received"], line["processed"], line["damaged"]) == (0, 0, [2])
    network.run_rounds(2)
    assert network.read_file(broken) == good[broken]
    assert network.processed("scout") == ["core: one", "core: two"]
    network.run_rounds(2)
    [line] = [s for s in network.read_receipt("scout", "core")["streams"] if s["audience"] == "all"]
    assert line.get("damaged", []) == []


def test_a_malicious_author_cannot_disturb_another_stream_by_its_epochs_name() -> None:
    """PAGE-10, STREAM-5: two epochs that begin with the same eight messages are two streams."""
    network = make_network()
    epoch = "abcdefgh" + "a" * 18
    twin = "abcdefgh" + "b" * 18
    name, data, _ = network.forge_page("core", "scout", ["first epoch"], epoch=epoch)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    name, data, _ = network.forge_page("core", "scout", ["second epoch"], epoch=twin)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: first epoch", "core: second epoch"]
    assert network.notice_keys("scout") == []
