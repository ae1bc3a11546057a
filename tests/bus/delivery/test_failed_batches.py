"""Tests that the next tick completes the work of a batch that was dropped or lost its reply."""

from __future__ import annotations

import pytest

from peer.bus.mail.attachments import AttachmentSource
from soma_protocol.errors import ShareUnavailableError
from tests.simulation.simulator.batching import BatchingView
from tests.simulation.simulator.drive import Drive
from tests.simulation.simulator.rng import SeededRng
from tests.support import homes
from tests.support.network import Network, fail_always, make_network


def tick_with_failing_batches(network: Network, stage: str = "flush") -> None:
    """Run a tick of core in which every batch fails at the stage "flush" or "reply"."""

    def fail_batch(op: str, path: str) -> None:
        if op == stage:
            raise ShareUnavailableError("the connection was lost")

    drive = Drive(lambda: 0, lambda ms: None)
    drive.store = network.memory
    view = drive.mount("core", SeededRng("batches"))
    view.interceptors["fault"] = fail_batch
    with pytest.raises(ShareUnavailableError):
        network.tick_on_share("core", BatchingView(view))


def test_expired_message_is_withdrawn_after_a_dropped_batch() -> None:
    network = make_network()
    network.run_rounds()
    (item_id,) = network.send("core", "scout", "outdated").ids
    homes.make_overdue(network.peers["core"], item_id)
    (page,) = network.list_files("peers/scout/inbox")
    tick_with_failing_batches(network)
    network.tick("core")
    assert page not in network.list_files()


def test_message_is_no_longer_queued_one_tick_after_a_lost_reply() -> None:
    network = make_network()
    sent = network.send("core", "scout", "hello", fail_always("unavailable"))
    tick_with_failing_batches(network, "reply")
    assert network.list_files("peers/scout/inbox")
    network.tick("core")
    assert homes.is_marked_written(network.peers["core"], sent.ids[0])


def test_acknowledged_page_leaves_the_outbox_after_a_dropped_batch() -> None:
    network = make_network()
    network.send("core", "scout", "hello", fail_always("denied", path="peers/scout/inbox*"))
    (page,) = network.list_files("peers/core/outbox")
    network.tick("scout")
    tick_with_failing_batches(network)
    network.tick("core")
    assert page not in network.list_files()


def test_damaged_attachment_is_uploaded_again_after_a_dropped_batch() -> None:
    network = make_network()
    network.send("core", "scout", "hello", files=[AttachmentSource("a.txt", lambda: [b"intact"])])
    (blob,) = network.list_files("peers/core/blobs")
    intact = network.read_file(blob)
    network.memory.write(blob, bytes(len(intact)))
    network.tick("scout")
    tick_with_failing_batches(network)
    network.tick("core")
    assert network.read_file(blob) == intact
