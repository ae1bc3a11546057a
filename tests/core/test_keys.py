"""A steward's key that lies in a file: who takes the file has to guess its passphrase."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.core import keys
from soma_protocol.errors import HumanNeededError
from tests.support.network import SeededEntropy


def test_each_guess_of_a_passphrase_costs_what_rfc_9106_recommends(tmp_path: Path) -> None:
    """Three passes over 64 MiB: the second recommended option, for machines with little memory."""
    signer = keys.store_encrypted_key(str(tmp_path), bytes(32), b"four words", SeededEntropy("key"))
    written = json.loads((tmp_path / keys.KEY_FILE).read_text())
    assert (written["iterations"], written["memory_kib"], written["lanes"]) == (3, 64 * 1024, 4)
    assert keys.load_encrypted_key(str(tmp_path), b"four words").key == signer.key
    with pytest.raises(HumanNeededError, match="wrong passphrase"):
        keys.load_encrypted_key(str(tmp_path), b"other words")
