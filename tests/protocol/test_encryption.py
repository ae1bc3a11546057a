"""Encryption, checked against published vectors, an independent implementation and tampering."""

from __future__ import annotations

from pathlib import Path

import cryptography_vectors
import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    DecryptionKey,
    chunk_bytes,
    decrypt_parts,
    encrypt_parts,
)
from soma_protocol.signing import Signer, hkdf_sha256

SEED = bytes(range(32))


def encrypted_size(size: int) -> int:
    """Return the ciphertext size of a file of `size` bytes (SEAL-7)."""
    return size + 16 * max(1, -(-size // 65_536))


def load_vectors(path: str) -> list[dict[str, str]]:
    """Parse the test cases in a file of `cryptography_vectors`."""
    text = (Path(cryptography_vectors.__file__).parent / path).read_text()
    return [
        {
            name.strip(): value.strip()
            for name, mark, value in (line.partition("=") for line in block.splitlines())
            if mark
        }
        for block in text.split("COUNT")[1:]
    ]


class TestKnownAnswers:
    def test_hkdf_matches_rfc_5869_vectors(self) -> None:
        """SEAL-1: only the first 32 bytes of each output are compared."""
        cases = load_vectors("KDF/rfc-5869-HKDF-SHA256.txt")
        assert len(cases) >= 2
        for case in cases:
            secret, salt, info = (bytes.fromhex(case[k]) for k in ("IKM", "salt", "info"))
            assert hkdf_sha256(secret, salt, info) == bytes.fromhex(case["OKM"])[:32]

    def test_key_exchange_matches_rfc_7748_vectors(self) -> None:
        """SEAL-1."""
        cases = [
            case for case in load_vectors("asymmetric/X25519/rfc7748.txt") if "OUTPUT_U" in case
        ]
        assert cases
        for case in cases:
            private_key = DecryptionKey(bytes.fromhex(case["INPUT_SCALAR"]))
            if case.get("INPUT_U"):
                shared_secret = private_key.exchange(bytes.fromhex(case["INPUT_U"]))
                assert shared_secret == bytes.fromhex(case["OUTPUT_U"])

    def test_encrypted_file_matches_independent_implementation(self) -> None:
        """SEAL-7: chunks have 65,536 bytes, are numbered from 0, and the last one is flagged."""
        data = bytes(range(256)) * 600
        cipher = ChaCha20Poly1305(bytes(32))
        first = data[:65536]
        second = data[65536:131072]
        third = data[131072:]
        expected = [
            cipher.encrypt(bytes(12), first, None),
            cipher.encrypt(bytes(10) + b"\x01\x00", second, None),
            cipher.encrypt(bytes(10) + b"\x02\x01", third, None),
        ]
        assert list(encrypt_parts(bytes(32), [data[:1000], data[1000:]])) == expected
        assert sum(map(len, expected)) == encrypted_size(len(data))


class TestFiles:
    @pytest.mark.parametrize("size", [0, 1, chunk_bytes - 1, chunk_bytes, chunk_bytes + 1, 300_000])
    def test_file_encryption_round_trips_for_any_size_and_chunking(self, size: int) -> None:
        """SEAL-7."""
        data = bytes(range(251)) * (size // 251 + 1)
        data = data[:size]
        box = b"".join(
            encrypt_parts(SEED, [data[offset : offset + 7_001] for offset in range(0, size, 7_001)])
        )
        assert len(box) == encrypted_size(size)
        for step in (65_537, 1_000_000):
            parts = [box[offset : offset + step] for offset in range(0, len(box), step)]
            assert b"".join(decrypt_parts(SEED, parts)) == data

    def test_modified_reordered_or_truncated_encrypted_file_is_rejected(self) -> None:
        """SEAL-7."""
        chunks = list(encrypt_parts(SEED, [bytes(200_000)]))
        assert len(chunks) == 4
        first, second, third, last = chunks
        for tampered in (
            [second, first, third, last],
            [first, second, third],
            [first, second, last],
            [first, second, third, last, last],
            [first, second, third, last[:-1]],
            [first, second, third, last + b"x"],
            [first, second, third, b""],
            [],
            [b"short"],
        ):
            with pytest.raises(RuleError, match="SEAL-7"):
                b"".join(decrypt_parts(SEED, tampered))
        for offset in (0, 70_000, 200_063):
            whole = bytearray(b"".join(chunks))
            whole[offset] ^= 1
            with pytest.raises(RuleError, match="SEAL-7"):
                b"".join(decrypt_parts(SEED, [bytes(whole)]))
        with pytest.raises(RuleError, match="SEAL-7"):
            b"".join(decrypt_parts(bytes(32), chunks))


def test_secrets_derived_for_different_purposes_are_different() -> None:
    """SEAL-1: the decryption key reveals nothing about the signing key."""
    signer = Signer(SEED)
    keys = {
        signer.derive_secret(purpose)
        for purpose in (b"soma/encryption-key/1", b"soma/other/1", b"")
    }
    assert len(keys) == 3
    assert SEED not in keys
    assert signer.derive_secret(b"a") == Signer(SEED).derive_secret(b"a")
