"""Encryption, checked against published vectors, an independent implementation and tampering."""

from __future__ import annotations

import hashlib
import hmac
from pathlib import Path

import cryptography_vectors
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import canonical
from soma_protocol.encryption import (
    DecryptedItem,
    DecryptionKey,
    EncryptedAttachment,
    build_associated_data,
    chunk_bytes,
    decrypt_item,
    decrypt_parts,
    derive_decryption_key,
    encrypt_item,
    encrypt_parts,
    parse_plaintext,
)
from soma_protocol.errors import RuleError
from soma_protocol.messages import (
    Alert,
    Encrypted,
    Item,
    ItemHead,
    Note,
    Question,
    build_item,
    load_stored_item,
)
from soma_protocol.signing import Signer, hkdf_sha256

NETWORK = "0" * 64
AUTHOR = "core@lab"
READER = "scout@lab"
THIRD = "smith@lab"
SCOUT = derive_decryption_key(Signer(bytes([2]) * 32))
SMITH = derive_decryption_key(Signer(bytes([3]) * 32))
SEED = bytes(range(32))
HASH = "ab" * 32
KEY = canonical.encode_base64(bytes(range(32)))
FILE = EncryptedAttachment(sha256=HASH, size=5, name="plan.txt", key=KEY)
HEAD = ItemHead(
    author=AUTHOR,
    kind="note",
    salt="c" * 26,
    at=1_790_000_000_000,
    re="a" * 26,
    thread="b" * 26,
    priority=1,
)


def encrypted_size(size: int) -> int:
    """Return the ciphertext size of a file of `size` bytes (SEAL-7)."""
    return size + 16 * max(1, -(-size // 65_536))


def make_encrypted(
    body: Note | Question | Alert | None = None, files: tuple[EncryptedAttachment, ...] = ()
) -> Item:
    """Build an item that core encrypted for scout."""
    pairs = [(file, encrypted_size(file.size)) for file in files]
    body = body or Note(text="secret words")
    item, _ = encrypt_item(HEAD, body, pairs, NETWORK, READER, SCOUT.key, SEED)
    return item


def decrypt(
    item: Item, *keys: DecryptionKey, network: str = NETWORK, to: str = READER
) -> DecryptedItem | None:
    return decrypt_item(item, network, to, keys or (SCOUT,))


def with_fields(item: Item, **overrides: object) -> Item:
    """Return a copy of the item with some serialized fields replaced."""
    value = canonical.decode(item.data) | overrides
    return load_stored_item(canonical.encode(value), understood=True)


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
        """SEAL-2: only the first 32 bytes of each output are compared."""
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

    def test_encrypted_item_matches_independent_implementation(self) -> None:
        """SEAL-1 to SEAL-4."""

        def derive(secret: bytes, salt: bytes, info: bytes) -> bytes:
            prk = hmac.digest(salt or bytes(32), secret, hashlib.sha256)
            return hmac.digest(prk, info + b"\x01", hashlib.sha256)

        recipient_key = X25519PrivateKey.from_private_bytes(
            derive(bytes([2]) * 32, b"", b"soma/encryption-key/1")
        )
        public = recipient_key.public_key().public_bytes_raw()
        assert public == SCOUT.public
        ephemeral_key = X25519PrivateKey.from_private_bytes(SEED)
        ephemeral = ephemeral_key.public_key().public_bytes_raw()
        secret = ephemeral_key.exchange(X25519PublicKey.from_public_bytes(public))
        associated_data = (
            b'{"audience":"scout@lab","author":"core@lab","network":"%b","salt":"%b"}'
            % (
                b"0" * 64,
                b"c" * 26,
            )
        )
        assert associated_data == build_associated_data(NETWORK, AUTHOR, READER, HEAD.salt)
        plain = b'{"body":{"text":"secret words"},"kind":"note","re":"%b","thread":"%b"}' % (
            b"a" * 26,
            b"b" * 26,
        )
        key = derive(secret, ephemeral + public, b"soma/encrypted/1")
        box = ChaCha20Poly1305(key).encrypt(bytes(12), plain, associated_data)
        expected = Encrypted(
            ephemeral_key=canonical.encode_base64(ephemeral),
            ciphertext=canonical.encode_base64(box),
        )
        assert make_encrypted().body == expected
        assert canonical.decode(make_encrypted().data) == {
            "at": HEAD.at,
            "author": AUTHOR,
            "kind": "encrypted",
            "priority": 1,
            "salt": "c" * 26,
            "body": {"ephemeral_key": expected.ephemeral_key, "ciphertext": expected.ciphertext},
        }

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


class TestItems:
    def test_encrypted_message_hides_kind_body_thread_and_files_and_decrypts_unchanged(
        self,
    ) -> None:
        """SEAL-4."""
        item = make_encrypted(Question(text="where?", topics=("metal",)), (FILE,))
        decrypted = decrypt(item)
        assert decrypted is not None
        assert decrypted.item.id == item.id
        assert decrypted.item.body == Question(text="where?", topics=("metal",))
        assert (decrypted.item.head.kind, decrypted.item.head.re) == ("question", "a" * 26)
        assert decrypted.item.head.thread == "b" * 26
        assert decrypted.files == (FILE,)
        visible = item.data.decode()
        for word in ("where", "metal", "question", "plan.txt", "a" * 26, "b" * 26, KEY):
            assert word not in visible
        (attachment,) = item.head.attachments
        assert (attachment.sha256, attachment.size, attachment.name) == (HASH, 21, "")

    @given(
        st.text(st.characters(exclude_categories=["Cs"]), max_size=200),
        st.binary(min_size=32, max_size=32),
    )
    def test_any_text_is_unchanged_after_encryption_and_decryption(
        self, text: str, seed: bytes
    ) -> None:
        """SEAL-2."""
        item, plain = encrypt_item(HEAD, Note(text=text), (), NETWORK, READER, SCOUT.key, seed)
        decrypted = decrypt(item)
        assert decrypted is not None
        assert decrypted.item.body == Note(text=text)
        assert parse_plaintext(item, plain) == decrypted

    def test_only_recipient_can_decrypt(self) -> None:
        """SEAL-2: not even the author can."""
        assert (
            decrypt(make_encrypted(), SMITH, derive_decryption_key(Signer(bytes([1]) * 32))) is None
        )
        assert decrypt(make_encrypted(), SMITH, SCOUT) is not None

    def test_ciphertext_is_bound_to_network_audience_author_and_salt(self) -> None:
        """SEAL-3."""
        item = make_encrypted()
        assert decrypt(item, network="1" * 64) is None
        assert decrypt(item, to=THIRD) is None
        assert decrypt(with_fields(item, author=THIRD)) is None
        assert decrypt(with_fields(item, salt="d" * 26)) is None
        assert decrypt(with_fields(item, at=1)) is not None  # The page signs the rest.

    @pytest.mark.integration
    def test_decryption_fails_if_any_bit_of_ciphertext_or_ephemeral_key_is_flipped(self) -> None:
        """SEAL-2."""
        item = make_encrypted()
        assert isinstance(item.body, Encrypted)
        box = canonical.decode_base64(item.body.ciphertext, len(item.body.ciphertext) * 3 // 4)
        for bit in range(len(box) * 8):
            flipped = bytearray(box)
            flipped[bit // 8] ^= 1 << bit % 8
            body = {
                "ephemeral_key": item.body.ephemeral_key,
                "ciphertext": canonical.encode_base64(bytes(flipped)),
            }
            assert decrypt(with_fields(item, body=body)) is None
        key = canonical.decode_base64(item.body.ephemeral_key, 32)
        for bit in range(256):
            flipped = bytearray(key)
            flipped[bit // 8] ^= 1 << bit % 8
            body = {
                "ephemeral_key": canonical.encode_base64(bytes(flipped)),
                "ciphertext": item.body.ciphertext,
            }
            assert decrypt(with_fields(item, body=body)) is None

    @pytest.mark.parametrize(
        "body",
        [
            {
                "ephemeral_key": canonical.encode_base64(bytes(32)),
                "ciphertext": "AAAA",
            },  # of small order
            {"ephemeral_key": "A" * 42 + "B", "ciphertext": "AAAA"},  # bits beyond the last byte
            {"ephemeral_key": KEY, "ciphertext": "A"},
            {"ephemeral_key": KEY, "ciphertext": "AB"},
        ],
    )
    def test_malformed_ciphertext_decrypts_to_none(self, body: dict[str, str]) -> None:
        """SEAL-5."""
        assert decrypt(with_fields(make_encrypted(), body=body)) is None

    def test_decrypting_an_unencrypted_message_returns_none(self) -> None:
        assert decrypt(build_item(HEAD, Note(text="open"))) is None

    @pytest.mark.parametrize(
        "plain",
        [b"no json", b"[]", b'{"kind":7}', b'{"attachments":[{"name":"x"}],"kind":"note"}'],
    )
    def test_decryption_returns_none_if_the_decrypted_content_is_malformed(
        self, plain: bytes
    ) -> None:
        """SEAL-4, SEAL-5."""
        item = make_encrypted()
        assert isinstance(item.body, Encrypted)
        ephemeral = canonical.decode_base64(item.body.ephemeral_key, 32)
        key = hkdf_sha256(SCOUT.exchange(ephemeral), ephemeral + SCOUT.public, b"soma/encrypted/1")
        associated_data = build_associated_data(NETWORK, AUTHOR, READER, HEAD.salt)
        box = ChaCha20Poly1305(key).encrypt(bytes(12), plain, associated_data)
        body = {
            "ephemeral_key": item.body.ephemeral_key,
            "ciphertext": canonical.encode_base64(box),
        }
        assert decrypt(with_fields(item, body=body)) is None
        with pytest.raises(RuleError):
            parse_plaintext(item, plain)

    def test_decrypted_message_has_no_body_if_content_is_unknown_invalid_or_encrypted_again(
        self,
    ) -> None:
        """SEAL-4, SEAL-5."""
        item = make_encrypted()
        inner = {"ephemeral_key": KEY, "ciphertext": "AAAA"}
        for kind, body in (
            ("poem", {"text": "x"}),
            ("note", {}),
            ("encrypted", inner),
            ("note", 7),
        ):
            decrypted = parse_plaintext(item, canonical.encode({"kind": kind, "body": body}))
            assert decrypted.item.body is None
            assert decrypted.item.head.kind == kind

    def test_item_too_large_after_encryption_raises_value_error(self) -> None:
        """ITEM-1: base64 makes the ciphertext a third larger than the text."""
        with pytest.raises(ValueError, match="bytes"):
            make_encrypted(Note(text="x" * 60_000))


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
