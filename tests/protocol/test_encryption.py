"""Encryption, held to published vectors, to a second implementation, and to every way to cheat."""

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
    """Bytes of an encrypted file of so many bytes, by SEAL-7."""
    return size + 16 * max(1, -(-size // 65_536))


def encrypted(
    body: Note | Question | Alert | None = None, files: tuple[EncryptedAttachment, ...] = ()
) -> Item:
    """An encrypted item of core for scout."""
    pairs = [(one, encrypted_size(one.size)) for one in files]
    body = body or Note(text="secret words")
    item, _ = encrypt_item(HEAD, body, pairs, NETWORK, READER, SCOUT.key, SEED)
    return item


def opened(
    item: Item, *openers: DecryptionKey, network: str = NETWORK, to: str = READER
) -> DecryptedItem | None:
    return decrypt_item(item, network, to, openers or (SCOUT,))


def changed(item: Item, **members: object) -> Item:
    """The item as its bytes would say it with other members."""
    value = canonical.decode(item.data) | members
    return load_stored_item(canonical.encode(value), understood=True)


def vectors(path: str) -> list[dict[str, str]]:
    """The cases of a file of `cryptography_vectors`."""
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
    def test_hkdf(self) -> None:
        """SEAL-2: RFC 5869, appendix A; its first 32 bytes are ours whatever length is asked."""
        cases = vectors("KDF/rfc-5869-HKDF-SHA256.txt")
        assert len(cases) >= 2
        for case in cases:
            secret, salt, info = (bytes.fromhex(case[k]) for k in ("IKM", "salt", "info"))
            assert hkdf_sha256(secret, salt, info) == bytes.fromhex(case["OKM"])[:32]

    def test_agreement(self) -> None:
        """SEAL-1: RFC 7748, section 5.2."""
        cases = [case for case in vectors("asymmetric/X25519/rfc7748.txt") if "OUTPUT_U" in case]
        assert cases
        for case in cases:
            opener = DecryptionKey(bytes.fromhex(case["INPUT_SCALAR"]))
            if case.get("INPUT_U"):
                agreed = opener.exchange(bytes.fromhex(case["INPUT_U"]))
                assert agreed == bytes.fromhex(case["OUTPUT_U"])

    def test_a_encrypted_item_spelled_by_hand(self) -> None:
        """SEAL-1 to SEAL-4: what another implementation must write, from the primitives alone."""

        def derive(secret: bytes, salt: bytes, info: bytes) -> bytes:
            prk = hmac.digest(salt or bytes(32), secret, hashlib.sha256)
            return hmac.digest(prk, info + b"\x01", hashlib.sha256)

        mine = X25519PrivateKey.from_private_bytes(
            derive(bytes([2]) * 32, b"", b"soma/encryption-key/1")
        )
        public = mine.public_key().public_bytes_raw()
        assert public == SCOUT.public
        drawn = X25519PrivateKey.from_private_bytes(SEED)
        ephemeral = drawn.public_key().public_bytes_raw()
        secret = drawn.exchange(X25519PublicKey.from_public_bytes(public))
        bound = b'{"audience":"scout@lab","author":"core@lab","network":"%b","salt":"%b"}' % (
            b"0" * 64,
            b"c" * 26,
        )
        assert bound == build_associated_data(NETWORK, AUTHOR, READER, HEAD.salt)
        plain = b'{"body":{"text":"secret words"},"kind":"note","re":"%b","thread":"%b"}' % (
            b"a" * 26,
            b"b" * 26,
        )
        key = derive(secret, ephemeral + public, b"soma/encrypted/1")
        box = ChaCha20Poly1305(key).encrypt(bytes(12), plain, bound)
        expected = Encrypted(
            ephemeral=canonical.encode_base64(ephemeral), box=canonical.encode_base64(box)
        )
        assert encrypted().body == expected
        assert canonical.decode(encrypted().data) == {
            "at": HEAD.at,
            "author": AUTHOR,
            "kind": "encrypted",
            "priority": 1,
            "salt": "c" * 26,
            "body": {"ephemeral": expected.ephemeral, "box": expected.box},
        }

    def test_a_encrypted_file_spelled_by_hand(self) -> None:
        """SEAL-7: chunks of 65,536 bytes, numbered from 0, the last one marked."""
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
    def test_what_is_encrypted_is_opened(self) -> None:
        """SEAL-4: kind, text, threads and files come back; outside stand none of them."""
        item = encrypted(Question(text="where?", topics=("metal",)), (FILE,))
        found = opened(item)
        assert found is not None
        assert found.item.id == item.id
        assert found.item.body == Question(text="where?", topics=("metal",))
        assert (found.item.head.kind, found.item.head.re) == ("question", "a" * 26)
        assert found.item.head.thread == "b" * 26
        assert found.files == (FILE,)
        outside = item.data.decode()
        for word in ("where", "metal", "question", "plan.txt", "a" * 26, "b" * 26, KEY):
            assert word not in outside
        (named,) = item.head.attachments
        assert (named.sha256, named.size, named.name) == (HASH, 21, "")

    @given(
        st.text(st.characters(exclude_categories=["Cs"]), max_size=200),
        st.binary(min_size=32, max_size=32),
    )
    def test_whatever_is_encrypted_is_opened(self, text: str, seed: bytes) -> None:
        """SEAL-2."""
        item, plain = encrypt_item(HEAD, Note(text=text), (), NETWORK, READER, SCOUT.key, seed)
        found = opened(item)
        assert found is not None
        assert found.item.body == Note(text=text)
        assert parse_plaintext(item, plain) == found

    def test_only_the_reader_opens_it(self) -> None:
        """SEAL-2: nor its author, who keeps what he wrote."""
        assert opened(encrypted(), SMITH, derive_decryption_key(Signer(bytes([1]) * 32))) is None
        assert opened(encrypted(), SMITH, SCOUT) is not None

    def test_it_is_bound_to_its_place(self) -> None:
        """SEAL-3: another network, audience, author or salt opens nothing."""
        item = encrypted()
        assert opened(item, network="1" * 64) is None
        assert opened(item, to=THIRD) is None
        assert opened(changed(item, author=THIRD)) is None
        assert opened(changed(item, salt="d" * 26)) is None
        assert opened(changed(item, at=1)) is not None  # the page vouches for the rest

    def test_no_bit_of_it_can_be_changed(self) -> None:
        """SEAL-2: neither of the box nor of the key beside it."""
        item = encrypted()
        assert isinstance(item.body, Encrypted)
        box = canonical.decode_base64(item.body.box, len(item.body.box) * 3 // 4)
        for bit in range(len(box) * 8):
            other = bytearray(box)
            other[bit // 8] ^= 1 << bit % 8
            body = {"ephemeral": item.body.ephemeral, "box": canonical.encode_base64(bytes(other))}
            assert opened(changed(item, body=body)) is None
        key = canonical.decode_base64(item.body.ephemeral, 32)
        for bit in range(256):
            other = bytearray(key)
            other[bit // 8] ^= 1 << bit % 8
            body = {"ephemeral": canonical.encode_base64(bytes(other)), "box": item.body.box}
            assert opened(changed(item, body=body)) is None

    @pytest.mark.parametrize(
        "body",
        [
            {"ephemeral": canonical.encode_base64(bytes(32)), "box": "AAAA"},  # of small order
            {"ephemeral": "A" * 42 + "B", "box": "AAAA"},  # bits beyond the last byte
            {"ephemeral": KEY, "box": "A"},
            {"ephemeral": KEY, "box": "AB"},
        ],
    )
    def test_what_is_no_box_opens_nothing(self, body: dict[str, str]) -> None:
        """SEAL-5: and raises nothing."""
        assert opened(changed(encrypted(), body=body)) is None

    def test_what_is_not_encrypted_opens_nothing(self) -> None:
        assert opened(build_item(HEAD, Note(text="open"))) is None

    @pytest.mark.parametrize(
        "plain",
        [b"no json", b"[]", b'{"kind":7}', b'{"attachments":[{"name":"x"}],"kind":"note"}'],
    )
    def test_nonsense_in_a_box_opens_nothing(self, plain: bytes) -> None:
        """SEAL-4, SEAL-5: the author encrypts what he likes."""
        item = encrypted()
        assert isinstance(item.body, Encrypted)
        ephemeral = canonical.decode_base64(item.body.ephemeral, 32)
        key = hkdf_sha256(SCOUT.exchange(ephemeral), ephemeral + SCOUT.public, b"soma/encrypted/1")
        bound = build_associated_data(NETWORK, AUTHOR, READER, HEAD.salt)
        box = ChaCha20Poly1305(key).encrypt(bytes(12), plain, bound)
        body = {"ephemeral": item.body.ephemeral, "box": canonical.encode_base64(box)}
        assert opened(changed(item, body=body)) is None
        with pytest.raises(RuleError):
            parse_plaintext(item, plain)

    def test_unknown_kinds_and_boxes_in_boxes_are_not_understood(self) -> None:
        """SEAL-4, SEAL-5."""
        item = encrypted()
        inner = {"ephemeral": KEY, "box": "AAAA"}
        for kind, body in (
            ("poem", {"text": "x"}),
            ("note", {}),
            ("encrypted", inner),
            ("note", 7),
        ):
            found = parse_plaintext(item, canonical.encode({"kind": kind, "body": body}))
            assert found.item.body is None
            assert found.item.head.kind == kind

    def test_what_would_be_too_large_is_our_own_mistake(self) -> None:
        """ITEM-1: text takes a third more room in a box."""
        with pytest.raises(ValueError, match="bytes"):
            encrypted(Note(text="x" * 60_000))


class TestFiles:
    @pytest.mark.parametrize("size", [0, 1, chunk_bytes - 1, chunk_bytes, chunk_bytes + 1, 300_000])
    def test_any_size_in_any_parts(self, size: int) -> None:
        """SEAL-7."""
        data = bytes(range(251)) * (size // 251 + 1)
        data = data[:size]
        box = b"".join(encrypt_parts(SEED, [data[at : at + 7_001] for at in range(0, size, 7_001)]))
        assert len(box) == encrypted_size(size)
        for step in (65_537, 1_000_000):
            parts = [box[at : at + step] for at in range(0, len(box), step)]
            assert b"".join(decrypt_parts(SEED, parts)) == data

    def test_nothing_can_be_changed_moved_or_left_out(self) -> None:
        """SEAL-7."""
        chunks = list(encrypt_parts(SEED, [bytes(200_000)]))
        assert len(chunks) == 4
        one, two, three, four = chunks
        for wrong in (
            [two, one, three, four],
            [one, two, three],
            [one, two, four],
            [one, two, three, four, four],
            [one, two, three, four[:-1]],
            [one, two, three, four + b"x"],
            [one, two, three, b""],
            [],
            [b"short"],
        ):
            with pytest.raises(RuleError, match="SEAL-7"):
                b"".join(decrypt_parts(SEED, wrong))
        for at in (0, 70_000, 200_063):
            whole = bytearray(b"".join(chunks))
            whole[at] ^= 1
            with pytest.raises(RuleError, match="SEAL-7"):
                b"".join(decrypt_parts(SEED, [bytes(whole)]))
        with pytest.raises(RuleError, match="SEAL-7"):
            b"".join(decrypt_parts(bytes(32), chunks))


def test_every_use_of_a_seed_has_a_key_of_its_own() -> None:
    """SEAL-1: the key that opens tells nothing of the one that signs."""
    signer = Signer(SEED)
    keys = {signer.derive_secret(use) for use in (b"soma/encryption-key/1", b"soma/other/1", b"")}
    assert len(keys) == 3
    assert SEED not in keys
    assert signer.derive_secret(b"a") == Signer(SEED).derive_secret(b"a")
