"""Receipt files: the reader keeps one per author in its own folder."""

from __future__ import annotations

import pytest

from soma_protocol import limits
from soma_protocol.errors import ShareUnavailableError
from soma_registry.memory import MemoryShare
from soma_registry.peer_folder import try_read_receipt, write_receipt
from tests.support.faulty_share import Fault, FaultyShare

PATH = "peers/scout/receipts/lab.eu/core.json"


def test_written_receipt_can_be_read_back_and_replaced_by_a_newer_one(share: MemoryShare) -> None:
    """LAYOUT-1."""
    assert try_read_receipt(share, "scout", "lab.eu", "core") is None
    for data in (b"old", b"new"):
        write_receipt(share, "scout", "lab.eu", "core", data)
        assert try_read_receipt(share, "scout", "lab.eu", "core") == data
    assert share.read(PATH, 9) == b"new"
    assert try_read_receipt(share, "scout", "lab.us", "core") is None
    assert try_read_receipt(share, "core", "lab.eu", "scout") is None


def test_folder_or_oversized_file_at_receipt_path_counts_as_no_receipt(share: MemoryShare) -> None:
    """ENV-1."""
    write_receipt(share, "scout", "lab.eu", "core", b"x" * limits.document_bytes_max)
    assert try_read_receipt(share, "scout", "lab.eu", "core") is not None
    write_receipt(share, "scout", "lab.eu", "core", b"x" * (limits.document_bytes_max + 1))
    assert try_read_receipt(share, "scout", "lab.eu", "core") is None
    share.remove(PATH)
    share.make_folder(PATH)
    assert try_read_receipt(share, "scout", "lab.eu", "core") is None
    write_receipt(share, "scout", "lab.eu", "core", b"mine")  # The owner removes the folder.
    assert try_read_receipt(share, "scout", "lab.eu", "core") == b"mine"


def test_shared_folder_error_is_not_treated_as_missing_receipt(share: MemoryShare) -> None:
    """SHARE-15: otherwise a failing drive would look like a reader that has received nothing."""
    broken = FaultyShare(share, [Fault(name="unavailable", op="read", times=-1)])
    with pytest.raises(ShareUnavailableError):
        try_read_receipt(broken, "scout", "lab.eu", "core")


def test_receipt_is_written_only_to_the_message_recipients_own_folder(share: MemoryShare) -> None:
    """LAYOUT-4."""
    recorder = FaultyShare(share)
    write_receipt(recorder, "scout", "lab.eu", "core", b"x")
    written = [call.path for call in recorder.calls if call.op in ("place", "make_folder")]
    assert all(path.startswith("peers/scout/receipts/") for path in written)
