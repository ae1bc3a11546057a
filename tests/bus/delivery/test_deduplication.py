"""Promise 2: nothing is processed twice, even if it is replayed, duplicated or resent."""

from __future__ import annotations

import pytest

from peer.service.tick import process, routing
from soma_protocol import canonical
from soma_protocol.effect import Escalate
from soma_protocol.messages import Question
from soma_registry import layout
from tests.simulation.simulator.drive import Killed
from tests.support import homes
from tests.support.faulty_share import Fault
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


def _list_answers(network: Network, name: str) -> list[str]:
    """Return the answers that a peer received, without those that it found in its own home."""
    received = [message for message in network.messages(name) if not message.is_internal]
    return [message.kind for message in received if message.kind == "answer"]


def _make_network_with_question() -> Network:
    """Return a network in which core has asked a question that scout will answer automatically."""
    network = make_network()
    network.send("scout", "all", make_insight("copper conducts"))
    network.send("core", "scout", Question(text="what conducts?", topics=("metal",)))
    return network


@pytest.mark.integration
def test_replayed_page_only_causes_a_new_receipt() -> None:
    """STREAM-6."""
    network = _make_network_with_question()
    [path] = network.list_files("peers/scout/inbox")
    page = network.read_file(path)
    network.run_rounds(3)
    assert _list_answers(network, "core") == ["answer"]
    number = network.read_receipt("scout", "core")["seq"]
    for replays in range(1, 4):
        network.files.write(path, page)
        report = network.tick("scout")
        assert (report.received, report.processed, report.quarantined) == (0, 0, 0)
        assert network.read_receipt("scout", "core")["seq"] == number + replays
        assert network.list_files("peers/scout/inbox") == []
    network.run_rounds(3)
    assert _list_answers(network, "core") == ["answer"]
    assert network.processed("scout") == ["core: what conducts?"]


def test_page_copied_to_another_sequence_number_is_rejected() -> None:
    """PAGE-10."""
    network = make_network()
    network.send("core", "scout", "one")
    [path] = network.list_files("peers/scout/inbox")
    for other in (2, 17, 10**15):
        network.files.write(path.replace(".1.page", f".{other}.page"), network.read_file(path))
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert network.quarantined("scout") == [
        ("PAGE-10", path.replace(".1.page", f".{other}.page")) for other in (2, 17, 10**15)
    ]
    assert network.list_files("peers/scout/inbox") == []


def test_message_repeated_in_several_pages_is_received_once() -> None:
    """STREAM-6."""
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


@pytest.mark.integration
def test_processed_item_is_not_handled_again_after_replay_or_repair() -> None:
    """STREAM-6."""
    network = make_network()
    item = network.forge_item("core", "only once")
    first = network.forge_page("core", "scout", [item])
    with count_handler_calls() as handler_calls:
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
    assert set(handler_calls.values()) == {1}
    assert len(handler_calls) == 4


def test_message_stuck_behind_a_missing_page_is_processed_when_resent_after_repair() -> None:
    """STREAM-5, STREAM-6."""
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


def test_replayed_heartbeat_does_not_revive_a_dead_peer() -> None:
    """HB-5."""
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


def test_replayed_receipt_acknowledges_nothing() -> None:
    """RCPT-7."""
    network = make_network()
    path = layout.receipt_path("scout", network.cluster, "core")
    network.send("core", "scout", "one")
    network.run_rounds()
    old = network.read_file(path)
    network.send("core", "scout", "two")
    network.run_rounds(2)
    assert network.count_open_pages("core", "scout") == 0
    network.files.write(path, old)
    network.send("core", "scout", "three")
    network.tick("core")
    assert network.count_open_pages("core", "scout") == 1, "the old receipt closes nothing"
    assert network.problem_keys("core") == []
    numbers = [
        receipt.seq
        for receipt in homes.list_receipts(network.peers["core"])
        if receipt.reader == f"scout@{CLUSTER}" and not receipt.epoch_ended
    ]
    assert numbers[-1] > canonical.decode(old)["signed"]["seq"]
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one", "core: three", "core: two"]
    assert network.count_open_pages("core", "scout") == 0


def test_heartbeat_and_receipt_from_before_a_home_repair_are_ignored() -> None:
    """EPOCH-5, RCPT-7, HB-5."""
    network = make_network()
    network.send("core", "scout", "one")
    network.run_rounds()
    heartbeat = network.read_file(layout.heartbeat_path("scout"))
    receipt = network.read_file(layout.receipt_path("scout", network.cluster, "core"))
    network.repair("scout")
    network.run_rounds(2)
    network.send("core", "scout", "two")
    network.memory.write(layout.heartbeat_path("scout"), heartbeat)
    network.files.write(layout.receipt_path("scout", network.cluster, "core"), receipt)
    before = homes.get_neighbours(network.peers["core"])["scout"]
    network.tick("core")
    assert homes.get_neighbours(network.peers["core"])["scout"].seq == before.seq
    assert network.count_open_pages("core", "scout") == 1
    assert network.problem_keys("core") == []


def test_late_receipt_from_before_recipients_home_repair_does_not_stop_resending() -> None:
    """RCPT-7."""
    network = make_network()
    path = layout.receipt_path("scout", network.cluster, "core")
    backup = network.backup("scout")
    network.send("core", "scout", "one")
    network.tick("scout")
    delayed_receipt = network.read_file(path)
    network.memory.remove(path)
    network.restart("scout", backup)
    assert network.tick("scout").state == "paused"
    network.repair("scout")
    network.restart("scout")
    network.tick("scout")
    network.tick("core")
    for _ in range(3):
        network.files.write(path, delayed_receipt)
        network.tick("core")
    assert network.count_open_pages("core", "scout") == 1
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]
    assert network.count_open_pages("core", "scout") == 0


def test_newcomer_ignores_replayed_heartbeat_from_before_a_home_repair() -> None:
    """A newcomer sees the new epoch first, and must not take the old one for a newer one.

    See HB-5, EPOCH-5.
    """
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


def test_messages_stuck_behind_missing_pages_are_processed_after_senders_home_repair() -> None:
    """EPOCH-5, STREAM-5."""
    network = make_network()
    epoch = homes.get_epoch(network.peers["core"])
    page_1 = network.forge_page("core", "scout", ["one"])
    network.put_in_inbox("scout", *page_1[:2])
    page_3 = network.forge_page("core", "scout", ["three"], seq=3, prev="a" * 64)
    network.put_in_inbox("scout", *page_3[:2])
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]
    assert network.read_receipt("scout", "core")["streams"][0]["received_ranges"] == [[3, 3]]
    network.repair("core")
    network.restart("core")
    network.tick("core")
    network.tick("scout")
    assert network.processed("scout") == ["core: one", "core: three"]
    late = network.forge_page("core", "scout", ["five"], seq=5, prev="b" * 64, epoch=epoch)
    network.put_in_inbox("scout", *late[:2])
    network.tick("scout")
    assert network.processed("scout") == ["core: five", "core: one", "core: three"]


@pytest.mark.integration
def test_message_effects_and_processed_mark_are_committed_in_one_transaction() -> None:
    """TICK-2."""
    base = _make_network_with_question()
    clean = base.copy(homes.CrashingDatabase)
    database = homes.schedule_crash(clean.peers["scout"])
    clean.tick("scout")
    for step in sample_cases(range(1, database.steps + 1)):
        network = base.copy(homes.CrashingDatabase)
        home = network.peers["scout"].home
        crashing = homes.schedule_crash(home, step)
        with pytest.raises(Killed):
            network.tick("scout")
        crashing.crash_at = 0
        processed = [item.processed for item in homes.list_received(home)]
        assert len(homes.list_written(home, "answer")) == sum(processed), f"step {step}"
        network.restart("scout")
        network.run_rounds(3)
        assert _list_answers(network, "core") == ["answer"], f"step {step}"


@pytest.mark.integration
def test_failed_handler_leaves_no_partial_effects(monkeypatch: pytest.MonkeyPatch) -> None:
    """TICK-2, ACT-3."""

    def fail_halfway(received: routing.Received, view: routing.HandlerView) -> list[Escalate]:
        return [Escalate(text="half", remedy="-"), Escalate(text=None, remedy="-")]  # type: ignore[arg-type]

    monkeypatch.setitem(routing.HANDLERS, "note", fail_halfway)
    network = make_network()
    network.send("core", "scout", "poison")
    network.run_rounds(process.MAX_ATTEMPTS + 1)
    assert network.processed("scout") == []
    assert not [
        key
        for key in network.problem_keys("scout")
        if key.startswith(("message:", "unverified_alert:"))
    ]


@pytest.mark.integration
def test_stale_reads_cause_no_duplicate_processing() -> None:
    """Every read returns the file's previous content, as NFS and CIFS can.

    See HB-5, RCPT-7, STREAM-6.
    """
    network = _make_network_with_question()
    for _ in range(12):
        for name in network.peers:
            network.clock.advance(3_600_000)
            network.tick(name, Fault(name="stale", op="read", path="peers/*", times=-1))
    network.run_rounds(2)
    assert _list_answers(network, "core") == ["answer"]
    assert network.processed("scout") == ["core: what conducts?"]
    assert network.record_round_writes() == []


def test_stale_listing_delays_a_message_without_duplicating_it() -> None:
    """SEND-3, STREAM-6."""
    network = make_network()
    network.send("core", "scout", "one")
    for _ in range(3):
        network.tick("core", hide_path("peers/scout/inbox/*"))
    network.tick("scout", hide_path("peers/scout/inbox/*"))
    assert network.processed("scout") == []
    network.run_rounds(3)
    assert network.processed("scout") == ["core: one"]


@pytest.mark.integration
def test_five_peers_without_faults_receive_each_message_once() -> None:
    """STREAM-6, TICK-1."""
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
        assert network.problem_keys(name) == []
        assert network.quarantined(name) == []
    assert network.record_round_writes() == []
