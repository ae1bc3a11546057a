"""The format of encrypted files (CRYPT-2) and the pairwise key (CRYPT-3)."""

import pytest

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    DecryptionKey,
    FileKey,
    build_context,
    chunk_bytes,
    decrypt_file,
    derive_pairwise_key,
    encrypt_file,
    encrypted_size,
    find_pairwise_key,
    make_cluster_key,
    plaintext_size,
    read_key_id,
)

AUTHOR, RECIPIENT, OUTSIDER = (DecryptionKey(bytes([number]) * 32) for number in (1, 2, 3))
CLUSTER_KEY = make_cluster_key(b"k" * 32)
PAIRWISE_KEY = derive_pairwise_key(AUTHOR, RECIPIENT.key)
CONTEXT = build_context("network", "lab", "a/b")


@pytest.mark.parametrize("key", [CLUSTER_KEY, PAIRWISE_KEY])
@pytest.mark.parametrize("size", [0, 1, chunk_bytes, chunk_bytes + 1, 2 * chunk_bytes])
def test_file_round_trips_with_a_predictable_size(key: FileKey, size: int) -> None:
    data = encrypt_file(key, CONTEXT, bytes(size))
    assert read_key_id(data) == key.id
    assert decrypt_file(key, CONTEXT, data) == bytes(size)
    assert len(data) == encrypted_size(size, len(key.id))
    assert plaintext_size(len(data), len(key.id)) == size


def test_rewrite_is_identical_and_changed_content_gets_another_keystream() -> None:
    data = encrypt_file(CLUSTER_KEY, CONTEXT, b"a" + bytes(64))
    assert data == encrypt_file(CLUSTER_KEY, CONTEXT, b"a" + bytes(64))
    assert data[-48:-16] not in encrypt_file(CLUSTER_KEY, CONTEXT, b"b" + bytes(64))


def test_every_changed_byte_and_every_truncation_is_rejected() -> None:
    data = encrypt_file(PAIRWISE_KEY, CONTEXT, b"text")
    for index, byte in enumerate(data):
        for damaged in (data[:index], data[:index] + bytes([byte ^ 1]) + data[index + 1 :]):
            with pytest.raises(RuleError):
                decrypt_file(PAIRWISE_KEY, CONTEXT, damaged)


@pytest.mark.parametrize(
    "place", [("other", "lab", "a/b"), ("network", "hq", "a/b"), ("network", "lab", "a/c")]
)
def test_moved_file_is_rejected(place: tuple[str, str, str]) -> None:
    with pytest.raises(RuleError):
        decrypt_file(CLUSTER_KEY, build_context(*place), encrypt_file(CLUSTER_KEY, CONTEXT, b"x"))


def test_only_the_two_members_derive_a_pairwise_key() -> None:
    assert find_pairwise_key(PAIRWISE_KEY.id, [OUTSIDER, RECIPIENT]) == PAIRWISE_KEY
    assert find_pairwise_key(PAIRWISE_KEY.id, [AUTHOR]) == PAIRWISE_KEY
    assert find_pairwise_key(PAIRWISE_KEY.id, [OUTSIDER]) is None


def test_public_key_of_small_order_is_refused() -> None:
    with pytest.raises(RuleError):
        derive_pairwise_key(AUTHOR, canonical.encode_base64(bytes(32)))


def test_key_does_not_print_its_secret() -> None:
    assert "kkkk" not in repr(CLUSTER_KEY)
