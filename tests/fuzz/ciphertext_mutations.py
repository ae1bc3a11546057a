"""Mutations of the parts of an encrypted file, for which the host needs no key."""

from __future__ import annotations

from random import Random

from soma_protocol.file_encryption import MAGIC, read_key_id, tag_bytes
from tests.fuzz.content_mutations import Mutation, flip_bit
from tests.fuzz.signature_mutations import SMALL_ORDER_POINTS

_ID_OFFSET = len(MAGIC) + 1
_SALT_BYTES = 32


def change_header(data: bytes, rng: Random) -> bytes:
    """Change the format's version, or the stated length of the key id."""
    offset = _ID_OFFSET - rng.choice([1, 2])
    return data[:offset] + bytes([rng.choice([0, 2, 32, 64, 255])]) + data[offset + 1 :]


def change_key_id(data: bytes, rng: Random) -> bytes:
    """Name an unknown key, a key of small order, the same keys in reverse, or another kind."""
    key_id = read_key_id(data)
    half = rng.choice([key_id[:32], key_id[-32:]])
    changed = rng.choice(
        [
            flip_bit(key_id, rng),
            key_id.replace(half, rng.choice(SMALL_ORDER_POINTS)),
            key_id[32:] + key_id[:32],
            half * rng.choice([1, 2]),
        ]
    )
    return MAGIC + bytes([len(changed)]) + changed + data[_ID_OFFSET + len(key_id) :]


def change_salt_or_tag(data: bytes, rng: Random) -> bytes:
    """Flip a bit in the salt or in the last authentication tag."""
    start = rng.choice([_ID_OFFSET + len(read_key_id(data)), len(data) - tag_bytes])
    end = start + _SALT_BYTES
    return data[:start] + flip_bit(data[start:end], rng) + data[end:]


def cut_at_boundary(data: bytes, rng: Random) -> bytes:
    """End the file just where one of its parts ends."""
    chunks_offset = _ID_OFFSET + len(read_key_id(data)) + _SALT_BYTES
    ends = [_ID_OFFSET, chunks_offset - _SALT_BYTES, chunks_offset, chunks_offset + tag_bytes]
    return data[: rng.choice([*ends, len(data) - tag_bytes])]


CIPHERTEXT_MUTATIONS: dict[str, Mutation] = {
    "ciphertext: header changed": change_header,
    "ciphertext: key id changed": change_key_id,
    "ciphertext: salt or tag changed": change_salt_or_tag,
    "ciphertext: cut at a boundary": cut_at_boundary,
}
