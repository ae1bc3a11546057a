"""Promise 2: nothing is done twice, whatever is replayed, duplicated or offered again."""

from __future__ import annotations

import pytest

from peer.simulation.faulty_share import Fault, Killed
from peer.tick import process, routing
from soma_protocol import canonical
from soma_protocol.effect import Escalate
from soma_protocol.messages import Question
from soma_registry import layout
from tests.support import homes
from tests.support.network import (
    CLUSTER,
    FIVE_PEERS,
    Network,
    count_handler_calls,
    hide_path,
    make_insight,
    make_network,
)
from tests.support.strategies import sample_cases


def _answers(network: Network, name: str) -> list[str]:
    return [message.kind for message in network.messages(name) if message.kind == "answer"]


def _asked() -> Network:
    """Scout knows something, and core asks for it: one message, one automatic answer."""
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.send("core", "scout", Question(text="what conducts?", topics=("metal",)))
    return network


def test_a_page_put_back_by_anybody_changes_nothing_but_the_receipt() -> None:
    """STREAM-3: a page already held is dropped, and its author's receipt is written again."""
    network = _asked()
    [path] = network.list_files("peers/scout/inbox")
    page = network.read_file(path)
    network.run_rounds(3)
    assert _answers(network, "core") == ["answer"]
    number = network.read_receipt("scout", "core")["n"]
    for again in range(1, 4):
        network.memory.write(path, page)
        report = network.tick("scout")
        assert (report.received, report.processed, report.quarantined) == (0, 0, 0)
        assert network.read_receipt("scout", "core")["n"] == number + again
        assert network.list_files("peers/scout/inbox") == []
    network.run_rounds(3)
    assert _answers(network, "core") == ["answer"]
    assert network.processed("scout") == ["core: what conducts?"]


def test_the_same_page_under_another_number_is_refused() -> None:
    """PAGE-10: a copy cannot stand at another position of its stream."""
    network = make_network()
    network.send("core", "scout", "one")
    [path] = network.list_files("peers/scout/inbox")
    for other in (2, 17, 10**15):
        network.memory.write(path.replace(".1.page", f".{other}.page"), network.read_file(path))
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert network.quarantined("scout") == [
        ("PAGE-10", path.replace(".1.page", f".{other}.page")) for other in (2, 17, 10**15)
    ]
    assert network.list_files("peers/scout/inbox") == []


def test_the_same_item_in_another_page_and_another_epoch_is_received_once() -> None:
    """STREAM-6: items are known by their id, wherever they come again."""
    network = make_network()
    item = network.forge_item("core", "only once")
    first, data, digest = network.forge_page("core", "scout", [item, "a"])
    network.put_in_inbox("scout", first, data)
    name, data, _ = network.forge_page("core", "scout", ["b", item], seq=2, prev=digest)
    network.put_in_inbox("scout", name, data)
    name, data, _ = network.forge_page("core", "scout", [item, "c"], epoch="z" * 26)
    network.put_in_inbox("scout", name, data)
    report = network.tick("scout")
    assert network.processed("scout") == ["core: a", "core: b", "core: c", "core: only once"]
    assert report.processed == 4
    network.run_rounds(2)
    assert len(network.messages("scout")) == 4


def test_an_item_that_was_processed_is_never_processed_again() -> None:
    """STREAM-6, STREAM-3: the same page, another page, another epoch, a repair of either side."""
    network = make_network()
    item = network.forge_item("core", "only once")
    first = network.forge_page("core", "scout", [item])
    with count_handler_calls() as seen:
        network.put_in_inbox("scout", *first[:2])
        network.tick("scout")
        network.put_in_inbox("scout", *first[:2])
        network.tick("scout")
        again = network.forge_page("core", "scout", ["b", item], seq=2, prev=first[2])
        network.put_in_inbox("scout", *again[:2])
        network.tick("scout")
        other = network.forge_page("core", "scout", [item], epoch="z" * 26)
        network.put_in_inbox("scout", *other[:2])
        report = network.tick("scout")
        assert (report.received, report.processed) == (0, 0)
        network.send("core", "all", make_insight("published"))
        network.send("scout", "core", "a message")
        network.run_rounds(2)
        for name in ("core", "scout"):
            network.repair(name)
            network.restart(name)
            network.run_rounds(3)
    assert set(seen.values()) == {1}
    assert len(seen) == 4


def test_an_item_waiting_behind_a_hole_moves_to_the_page_that_brings_it_again() -> None:
    """STREAM-5, STREAM-6: page 3 waits for page 2, and its item comes again in a new epoch."""
    network = make_network()
    item = network.forge_item("core", "held back")
    _, _, first = network.forge_page("core", "scout", ["x"])
    name, data, _ = network.forge_page("core", "scout", [item], seq=3, prev=first)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == []
    name, data, _ = network.forge_page("core", "scout", [item], epoch="q" * 26)
    network.put_in_inbox("scout", name, data)
    network.tick("scout")
    assert network.processed("scout") == ["core: held back"]


def test_an_old_heartbeat_changes_nothing() -> None:
    """HB-5: a replayed heartbeat neither revives its author nor takes back what it said."""
    network = make_network()
    old = network.read_file(layout.heartbeat_path("core"))
    network.send("core", "all", make_insight("copper conducts"))
    network.run_rounds()
    row = homes.get_neighbours(network.peers["scout"])["core"]
    network.memory.write(layout.heartbeat_path("core"), old)
    network.clock.advance(16 * 3_600_000)
    network.tick("scout")
    assert network.neighbour_states("scout") == {"core": "dead"}
    assert homes.get_neighbours(network.peers["scout"])["core"].seq == row.seq


def test_an_old_receipt_changes_nothing() -> None:
    """RCPT-7: of each epoch of a reader the furthest number counts."""
    network = make_network()
    path = layout.receipt_path("scout", network.cluster, "core")
    network.send("core", "scout", "one")
    network.run_rounds()
    old = network.read_file(path)
    network.send("core", "scout", "two")
    network.run_rounds(2)
    assert network.count_open_pages("core", "scout") == 0
    network.memory.write(path, old)
    network.send("core", "scout", "three")
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1, "the old receipt closes nothing"
    assert network.notice_keys("core") == []
    kept = [
        one.n
        for one in homes.list_receipts(network.peers["core"])
        if one.reader == f"scout@{CLUSTER}" and not one.over
    ]
    assert kept[-1] > canonical.decode(old)["signed"]["n"]
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]
    assert network.count_open_pages("core", "scout") == 0


def test_what_an_epoch_that_is_over_says_changes_nothing() -> None:
    """EPOCH-5, RCPT-8, HB-5: heartbeats and receipts of before a repair are history."""
    network = make_network()
    network.send("core", "scout", "one")
    network.run_rounds()
    beat = network.read_file(layout.heartbeat_path("scout"))
    receipt = network.read_file(layout.receipt_path("scout", network.cluster, "core"))
    network.repair("scout")
    network.run_rounds(2)
    network.send("core", "scout", "two")
    network.memory.write(layout.heartbeat_path("scout"), beat)
    network.memory.write(layout.receipt_path("scout", network.cluster, "core"), receipt)
    before = homes.get_neighbours(network.peers["core"])["scout"]
    network.tick("core")
    assert homes.get_neighbours(network.peers["core"])["scout"].seq == before.seq
    assert network.count_open_pages("core", "scout") == 1
    assert network.notice_keys("core") == []


def test_an_unread_receipt_of_an_epoch_that_is_over_ends_no_duty() -> None:
    """RCPT-8: held back while its reader lost what it covers, and shown after the repair."""
    network = make_network()
    path = layout.receipt_path("scout", network.cluster, "core")
    backup = network.backup("scout")
    network.send("core", "scout", "one")
    network.tick("scout")
    held_back = network.read_file(path)
    network.memory.remove(path)
    network.restart("scout", backup)
    assert network.tick("scout").state == "paused"
    network.repair("scout")
    network.restart("scout")
    network.tick("scout")
    network.tick("core")
    for _ in range(3):
        network.memory.write(path, held_back)
        network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]
    assert network.count_open_pages("core", "scout") == 0


def test_a_heartbeat_of_an_epoch_that_i_never_saw_but_heard_to_be_over() -> None:
    """HB-5, EPOCH-5: a newcomer hears the new epoch first; the old one is no newer epoch to it."""
    network = make_network("core", "scout")
    old = network.read_file(layout.heartbeat_path("core"))
    network.repair("core")
    network.run_rounds()
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    network.run_rounds(2)
    new = network.read_file(layout.heartbeat_path("core"))
    network.memory.write(layout.heartbeat_path("core"), old)
    network.tick("late")
    row = homes.get_neighbours(network.peers["late"])["core"]
    assert row.epoch == homes.get_epoch(network.peers["core"])
    network.memory.write(layout.heartbeat_path("core"), new)
    network.send("core", "late", "still heard")
    network.run_rounds(2)
    assert network.processed("late") == ["core: still heard"]
    assert network.count_open_pages("core", "late") == 0


def test_items_of_an_epoch_that_is_over_are_processed_holes_or_not() -> None:
    """EPOCH-5, STREAM-5: the hole will not be filled any more, so what is held is processed."""
    network = make_network()
    epoch = homes.get_epoch(network.peers["core"])
    one = network.forge_page("core", "scout", ["one"])
    network.put_in_inbox("scout", *one[:2])
    three = network.forge_page("core", "scout", ["three"], seq=3, prev="a" * 64)
    network.put_in_inbox("scout", *three[:2])
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert network.read_receipt("scout", "core")["streams"][0]["have"] == [[3, 3]]
    network.repair("core")
    network.restart("core")
    network.tick("core")
    network.tick("scout")
    assert network.processed("scout") == ["core: one", "core: three"]
    late = network.forge_page("core", "scout", ["five"], seq=5, prev="b" * 64, epoch=epoch)
    network.put_in_inbox("scout", *late[:2])
    network.tick("scout")
    assert network.processed("scout") == ["core: five", "core: one", "core: three"]


def test_effects_and_the_mark_processed_are_one_transaction() -> None:
    """TICK-2: killed at every step of acting, the one answer is written exactly once."""
    base = _asked()
    clean = base.copy(homes.CrashingDatabase)
    database = homes.schedule_crash(clean.peers["scout"])
    clean.tick("scout")
    for at in sample_cases(range(1, database.steps + 1)):
        network = base.copy(homes.CrashingDatabase)
        home = network.peers["scout"].home
        dying = homes.schedule_crash(home, at)
        with pytest.raises(Killed):
            network.tick("scout")
        dying.crash_at = 0
        done = [one.processed for one in homes.list_received(home)]
        assert len(homes.list_written(home, "answer")) == sum(done), f"step {at}"
        network.restart("scout")
        network.run_rounds(3)
        assert _answers(network, "core") == ["answer"], f"step {at}"


def test_a_handler_that_fails_leaves_no_effect_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    """TICK-2, ACT-3: what it did before it raised is undone with it."""

    def half(received: routing.Received, view: routing.HandlerView) -> list[Escalate]:
        return [Escalate(text="half", remedy="-"), Escalate(text=None, remedy="-")]  # type: ignore[arg-type]

    monkeypatch.setitem(routing.HANDLERS, "note", half)
    network = make_network()
    network.send("core", "scout", "poison")
    network.run_rounds(process.MAX_ATTEMPTS + 1)
    assert network.processed("scout") == []
    assert not [key for key in network.notice_keys("scout") if key.startswith("item:")]


def test_a_reader_sees_stale_files_and_does_nothing_twice() -> None:
    """HB-5, RCPT-7, STREAM-3: every read of a tick gives what stood there before (NFS, CIFS)."""
    network = _asked()
    for _ in range(12):
        for name in network.peers:
            network.clock.advance(3_600_000)
            network.tick(name, Fault(name="stale", op="read", path="peers/*", times=-1))
    network.run_rounds(2)
    assert _answers(network, "core") == ["answer"]
    assert network.processed("scout") == ["core: what conducts?"]
    assert network.record_round_writes() == []


def test_a_listing_that_hides_new_names_delays_and_repeats_nothing() -> None:
    """SEND-3, STREAM-3: the sender does not see its own page, places it again; once is enough."""
    network = make_network()
    network.send("core", "scout", "one")
    for _ in range(3):
        network.tick("core", hide_path("peers/scout/inbox/*"))
    network.tick("scout", hide_path("peers/scout/inbox/*"))
    assert network.processed("scout") == []
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


def test_five_peers_write_to_everybody_and_each_gets_each_once() -> None:
    """STREAM-6, SEND-10: a clean run, as the measure of all the others."""
    network = make_network(*FIVE_PEERS)
    for author in FIVE_PEERS:
        network.send(author, [name for name in FIVE_PEERS if name != author], f"from {author}")
        network.send(author, "all", make_insight(f"by {author}"))
    network.run_rounds(3)
    for name in FIVE_PEERS:
        others = [other for other in FIVE_PEERS if other != name]
        assert network.processed(name) == sorted(
            [f"{other}: from {other}" for other in others]
            + [f"{other}: by {other}" for other in others]
        )
        assert network.notice_keys(name) == []
        assert network.quarantined(name) == []
    assert network.record_round_writes() == []
