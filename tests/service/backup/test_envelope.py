"""The file of a backup is standard, unreadable without its passphrase, and refused if altered."""

from __future__ import annotations

import gzip
import io
import tarfile

import pyrage
import pytest

from peer.home.clock import SystemEntropy
from peer.service.backup import envelope
from soma_protocol.errors import SomaError

CONTENT = b"the key of the steward"
pytestmark = pytest.mark.costly


@pytest.fixture
def data(monkeypatch: pytest.MonkeyPatch) -> bytes:
    monkeypatch.setattr(envelope, "_SCRYPT_LOG_N", 10)
    file = io.BytesIO()
    envelope.write_envelope(file, [CONTENT], "pässword", SystemEntropy())
    return file.getvalue()


def test_tar_and_age_open_a_backup(data: bytes) -> None:
    """BACKUP-2."""
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        key_file, payload = (data[each.offset_data :][: each.size] for each in archive)
    key = pyrage.passphrase.decrypt(key_file, "pässword").decode().strip()
    identity = pyrage.x25519.Identity.from_str(key)
    assert gzip.decompress(pyrage.decrypt(payload, [identity])) == CONTENT
    for secret in (CONTENT, key.encode(), str(identity.to_public()).encode()):
        assert secret not in data


def test_change_anywhere_in_the_file_is_refused(data: bytes) -> None:
    """BACKUP-5."""
    envelope.read_envelope(io.BytesIO(data), "pässword", io.BytesIO())
    flipped = [
        data[:index] + bytes([data[index] ^ 1]) + data[index + 1 :]
        for index in range(0, len(data), 61)
    ]
    for altered in (*flipped, data[:-1], data[:1000], data + b"\0"):
        with pytest.raises(SomaError):
            envelope.read_envelope(io.BytesIO(altered), "pässword", io.BytesIO())


def test_raised_work_factor_is_refused_before_a_key_is_derived(data: bytes) -> None:
    """BACKUP-5. Each step doubles the memory, so a factor of 21 would take 2 GiB."""
    altered = data.replace(b" 10\n", b" 11\n", 1)
    with pytest.raises(envelope.DamagedBackupError):
        envelope.read_envelope(io.BytesIO(altered), "pässword", io.BytesIO())
