"""Approximate nearest-neighbour search with binary codes and exact rescoring.

A vector's code is the signs of its dimensions, 48 bytes. The Hamming distance between two codes
grows with the angle between the vectors, so the nearest codes include the nearest vectors (M.
Charikar 2002; rescoring as in I. Yamada et al. 2021).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from peer.extensions.memory.embedding.model import DIMENSIONS

if TYPE_CHECKING:
    from peer.extensions.memory.embedding.model import Array

CODE_BYTES = DIMENSIONS // 8
_UINT64_PER_CODE = CODE_BYTES // 8


def encode_sign_bits(vectors: Array) -> list[bytes]:
    """Return a binary code for each vector, with one sign bit per dimension."""
    import numpy as np

    return [row.tobytes() for row in np.packbits(vectors > 0, axis=1)]


def encode_float16(vectors: Array) -> list[bytes]:
    """Serialize each vector as little-endian float16, which is accurate to about 0.1 %."""
    return [row.tobytes() for row in vectors.astype("<f2")]


def decode_float16(stored_vector: bytes) -> Array:
    """Return the vector that `encode_float16` serialized."""
    import numpy as np

    return np.frombuffer(stored_vector, dtype="<f2").astype(np.float32)


def rank_by_hamming_distance(
    vector: Array, stored_codes: bytes, batch_size: int
) -> Iterator[list[int]]:
    """Yield the positions of stored binary codes in batches, nearest to a vector first.

    Args:
        vector: The query vector.
        stored_codes: Concatenated codes from `encode_sign_bits`.
        batch_size: The size of the first batch. Each later batch is eight times larger.
    """
    import numpy as np

    query_code = np.frombuffer(encode_sign_bits(vector[None])[0], dtype=np.uint64)
    rows = np.frombuffer(stored_codes, dtype=np.uint64).reshape(-1, _UINT64_PER_CODE)
    distance = np.zeros(len(rows), dtype=np.int64)
    for word in range(_UINT64_PER_CODE):
        distance += np.bitwise_count(rows[:, word] ^ query_code[word])
    # Adding the position makes the keys unique, so that batches do not overlap.
    order = distance * len(rows) + np.arange(len(rows))
    start = 0
    while start < len(rows):
        end = min(start + batch_size, len(rows))
        nearest = np.sort(np.partition(order, end - 1)[:end])[start:]
        yield (nearest % len(rows)).tolist()
        start = end
        batch_size = batch_size * 8


def compute_cosines(vector: Array, stored_vectors: Sequence[bytes]) -> list[float]:
    """Return the cosine similarity of a unit vector to each vector from `encode_float16`."""
    import numpy as np

    if not stored_vectors:
        return []
    rows = np.frombuffer(b"".join(stored_vectors), dtype="<f2").reshape(-1, DIMENSIONS)
    cosines: list[float] = (rows.astype(np.float32) @ vector).tolist()
    return cosines
