"""A peer in a new epoch sends every member a receipt, so that they resend what it lacks."""

from __future__ import annotations

from peer.home.storage import create_home
from tests.support import homes
from tests.support.network import make_network


def test_first_tick_after_home_repair_writes_one_receipt_to_every_member() -> None:
    """EPOCH-7."""
    network = make_network("core", "scout", "smith")
    network.send("core", "scout", "one")
    network.run_rounds(2)
    network.restart("scout", create_home(":memory:", network.entropy.random_bytes))
    network.repair("scout")
    network.tick("scout")
    epoch = homes.get_epoch(network.peers["scout"])
    receipts = {author: network.read_receipt("scout", author) for author in ("core", "smith")}
    assert {receipt["reader_epoch"] for receipt in receipts.values()} == {epoch}
    assert all(receipt["earlier_epochs"] for receipt in receipts.values())
    network.tick("scout")
    assert {author: network.read_receipt("scout", author)["seq"] for author in receipts} == {
        author: receipt["seq"] for author, receipt in receipts.items()
    }
