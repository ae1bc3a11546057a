"""Peers on the share: cards, heartbeats, the canary, walked by names that others give."""

from __future__ import annotations

import pytest

from peer.simulation.faulty_share import Fault, FaultyShare
from soma_protocol import limits
from soma_protocol.errors import MissingError, OversizedError, ShareDeniedError
from soma_registry import peer_folder
from soma_registry.interface import content_digest
from soma_registry.memory import MemoryShare


def test_a_card_is_placed_and_fetched(share: MemoryShare) -> None:
    """LAYOUT-1: and is as large as a document, no larger."""
    with pytest.raises(MissingError):
        peer_folder.fetch_card(share, "core")
    peer_folder.write_card(share, "core", b"x" * limits.document_bytes_max)
    assert len(peer_folder.fetch_card(share, "core")) == limits.document_bytes_max
    peer_folder.write_card(share, "core", b"x" * (limits.document_bytes_max + 1))
    with pytest.raises(OversizedError):
        peer_folder.fetch_card(share, "core")


def test_heartbeats_are_fetched_in_the_order_of_the_names(share: MemoryShare) -> None:
    """LAYOUT-3: of the peers that the caller names, errors in their places."""
    for name in ("scout", "core"):
        peer_folder.write_heartbeat(share, name, name.encode())
    share.make_folder("peers/intruder")
    share.write("peers/intruder/heartbeat.json", b"me too")
    found = peer_folder.fetch_heartbeats(share, ["scout", "nobody", "core"], [None, None, None])
    assert (found[0], found[2]) == (b"scout", b"core")
    assert isinstance(found[1], MissingError)


def test_an_unchanged_heartbeat_is_no_news(share: MemoryShare) -> None:
    """SHARE-8: so that nothing is verified again."""
    peer_folder.write_heartbeat(share, "core", b"beat")
    known = content_digest(b"beat")
    assert peer_folder.fetch_heartbeats(share, ["core"], [known]) == [None]
    peer_folder.write_heartbeat(share, "core", b"boat")
    (other,) = peer_folder.fetch_heartbeats(share, ["core"], [known])
    assert other == b"boat"


def test_an_oversized_heartbeat_is_an_error_in_its_place(share: MemoryShare) -> None:
    """ENV-1: one peer's flood keeps nobody else from being heard."""
    peer_folder.write_heartbeat(share, "core", b"x" * (limits.document_bytes_max + 1))
    peer_folder.write_heartbeat(share, "scout", b"x" * limits.document_bytes_max)
    found = peer_folder.fetch_heartbeats(share, ["core", "scout"], [None, None])
    assert isinstance(found[0], OversizedError)
    assert isinstance(found[1], bytes)


def test_nobody_lists_peers(share: MemoryShare) -> None:
    """LAYOUT-3: whoever makes a folder there is not thereby a peer."""
    watched = FaultyShare(share)
    peer_folder.fetch_heartbeats(watched, ["core"], [None])
    peer_folder.write_heartbeat(watched, "core", b"x")
    peer_folder.write_card(watched, "core", b"x")
    peer_folder.fetch_card(watched, "core")
    assert not [call for call in watched.calls if call.path in ("", "peers")]


def test_only_the_own_folder_is_written(share: MemoryShare) -> None:
    """LAYOUT-4: card, heartbeat and canary."""
    watched = FaultyShare(share)
    peer_folder.write_heartbeat(watched, "core", b"x")
    peer_folder.write_card(watched, "core", b"x")
    peer_folder.probe_write(watched, "core", b"la")
    assert all(call.path.startswith("peers/core/") for call in watched.calls)


def test_a_canary_leaves_nothing_behind(share: MemoryShare) -> None:
    """TICK-5: written, read back, removed."""
    before = share.list_names("peers/core", 99)
    assert peer_folder.probe_write(share, "core", b"la")
    assert share.list_names("peers/core", 99) == before


@pytest.mark.parametrize(
    ("fault", "op"), [("damaged", "read"), ("stale", "read"), ("lost", "place")]
)
def test_a_share_that_lies_is_heard(share: MemoryShare, fault: str, op: str) -> None:
    """TICK-5: what is read is an old song, or none of ours."""
    lying = FaultyShare(share, [Fault(name=fault, op=op, at=2 if op == "place" else 1)])
    lying.write("peers/core/canary", b"do")
    assert not peer_folder.probe_write(lying, "core", b"la")
    assert lying.injected


def test_a_share_that_cannot_be_written_is_an_error(share: MemoryShare) -> None:
    """TICK-5: which says what is wrong."""
    with pytest.raises(ShareDeniedError):
        peer_folder.probe_write(
            FaultyShare(share, [Fault(name="denied", op="place", times=-1)]), "core", b"la"
        )
