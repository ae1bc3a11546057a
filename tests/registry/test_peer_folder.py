"""Cards, heartbeats and the write probe in a peer's folder."""

from __future__ import annotations

import pytest

from soma_protocol import limits
from soma_protocol.errors import MissingError, OversizedError, ShareDeniedError
from soma_registry import peer_folder
from soma_registry.interface import content_digest
from soma_registry.memory import MemoryShare
from tests.support.faulty_share import Fault, FaultyShare


def test_peer_identity_card_can_be_written_and_read_back_up_to_its_size_limit(
    share: MemoryShare,
) -> None:
    """LAYOUT-1."""
    with pytest.raises(MissingError):
        peer_folder.fetch_card(share, "core")
    peer_folder.write_card(share, "core", b"x" * limits.document_bytes_max)
    assert len(peer_folder.fetch_card(share, "core")) == limits.document_bytes_max
    peer_folder.write_card(share, "core", b"x" * (limits.document_bytes_max + 1))
    with pytest.raises(OversizedError):
        peer_folder.fetch_card(share, "core")


def test_heartbeats_and_errors_are_returned_in_request_order(share: MemoryShare) -> None:
    """LAYOUT-3."""
    for name in ("scout", "core"):
        peer_folder.write_heartbeat(share, name, name.encode())
    share.make_folder("peers/intruder")
    share.write("peers/intruder/heartbeat.json", b"me too")
    results = peer_folder.fetch_heartbeats(share, ["scout", "nobody", "core"], [None, None, None])
    assert (results[0], results[2]) == (b"scout", b"core")
    assert isinstance(results[1], MissingError)


def test_fetching_a_heartbeat_returns_none_if_it_is_unchanged_since_last_fetch(
    share: MemoryShare,
) -> None:
    """SHARE-5: it then needs no second verification."""
    peer_folder.write_heartbeat(share, "core", b"beat")
    known = content_digest(b"beat")
    assert peer_folder.fetch_heartbeats(share, ["core"], [known]) == [None]
    peer_folder.write_heartbeat(share, "core", b"boat")
    (changed,) = peer_folder.fetch_heartbeats(share, ["core"], [known])
    assert changed == b"boat"


def test_oversized_heartbeat_does_not_prevent_reading_other_peers_heartbeats(
    share: MemoryShare,
) -> None:
    """ENV-1."""
    peer_folder.write_heartbeat(share, "core", b"x" * (limits.document_bytes_max + 1))
    peer_folder.write_heartbeat(share, "scout", b"x" * limits.document_bytes_max)
    results = peer_folder.fetch_heartbeats(share, ["core", "scout"], [None, None])
    assert isinstance(results[0], OversizedError)
    assert isinstance(results[1], bytes)


def test_accessing_one_peers_files_never_lists_the_folder_of_all_peers(share: MemoryShare) -> None:
    """LAYOUT-3: membership comes from the roster, not from the existence of a folder."""
    recorder = FaultyShare(share)
    peer_folder.fetch_heartbeats(recorder, ["core"], [None])
    peer_folder.write_heartbeat(recorder, "core", b"x")
    peer_folder.write_card(recorder, "core", b"x")
    peer_folder.fetch_card(recorder, "core")
    assert not [call for call in recorder.calls if call.path in ("", "peers")]


def test_identity_card_heartbeat_and_write_check_touch_only_the_peers_own_folder(
    share: MemoryShare,
) -> None:
    """LAYOUT-4."""
    recorder = FaultyShare(share)
    peer_folder.write_heartbeat(recorder, "core", b"x")
    peer_folder.write_card(recorder, "core", b"x")
    peer_folder.probe_write(recorder, "core", b"la")
    assert all(call.path.startswith("peers/core/") for call in recorder.calls)


def test_shared_folder_write_check_leaves_no_file_behind(share: MemoryShare) -> None:
    """TICK-5."""
    before = share.list_names("peers/core", 99)
    assert peer_folder.probe_write(share, "core", b"la")
    assert share.list_names("peers/core", 99) == before


@pytest.mark.parametrize(
    ("fault", "op"), [("damaged", "read"), ("stale", "read"), ("lost", "place")]
)
def test_shared_folder_write_check_detects_damaged_stale_and_lost_writes(
    share: MemoryShare, fault: str, op: str
) -> None:
    """TICK-5."""
    faulty = FaultyShare(share, [Fault(name=fault, op=op, at=2 if op == "place" else 1)])
    faulty.write("peers/core/canary", b"do")
    assert not peer_folder.probe_write(faulty, "core", b"la")
    assert faulty.injected


def test_write_check_raises_when_shared_folder_is_read_only(share: MemoryShare) -> None:
    """TICK-5."""
    with pytest.raises(ShareDeniedError):
        peer_folder.probe_write(
            FaultyShare(share, [Fault(name="denied", op="place", times=-1)]), "core", b"la"
        )
