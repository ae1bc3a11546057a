"""A steward's key file is encrypted with a passphrase that is expensive to guess."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.home import keys
from soma_protocol.errors import HumanNeededError
from soma_protocol.signing import Signer
from tests.support.network import SeededEntropy

pytestmark = pytest.mark.integration


def test_key_file_uses_argon2_cost_recommended_by_rfc_9106(tmp_path: Path) -> None:
    """Three passes over 64 MiB is the RFC's second option, for machines with little memory."""
    signer = keys.store_steward_key(str(tmp_path), bytes(32), b"four words", SeededEntropy("key"))
    written = json.loads((tmp_path / keys.KEY_FILE).read_text())
    assert (written["iterations"], written["memory_kib"], written["lanes"]) == (3, 64 * 1024, 4)
    assert Signer(keys.load_steward_seed(str(tmp_path), b"four words")).key == signer.key
    with pytest.raises(HumanNeededError, match="wrong passphrase"):
        keys.load_steward_seed(str(tmp_path), b"other words")
