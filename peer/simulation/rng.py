"""Reproducible random numbers, derived by hashing labels and identical on every Python.

The labels alone determine the sequence. Each decision uses its own generator, such as
`SeededRng(seed, "cluster", "main")` or a fork, so omitting one decision changes no other. Never
use this module for the keys of real peers.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Self

BLOCK_BYTES = 64


class SeededRng:
    """A deterministic random generator (BLAKE2b in counter mode) that implements `Entropy`."""

    __slots__ = ("_block", "_block_count", "_hash_state", "_offset")

    def __init__(self, *labels: str | int) -> None:
        """Seed the generator with labels; their order and types matter, so 1 differs from "1"."""
        self._hash_state = blake2b(_encode_labels(labels), digest_size=BLOCK_BYTES)
        self._block_count = 0
        self._block = b""
        self._offset = 0

    def fork(self, *labels: str | int) -> Self:
        """Return a new generator with extra labels, unaffected by earlier draws from this one."""
        child = object.__new__(type(self))
        child._hash_state = self._hash_state.copy()
        child._hash_state.update(_encode_labels(labels))
        child._block_count = child._offset = 0
        child._block = b""
        return child

    def random_bytes(self, size: int) -> bytes:
        """Return the next `size` pseudo-random bytes."""
        while len(self._block) - self._offset < size:
            self._block = self._block[self._offset :] + self._next_block()
            self._offset = 0
        self._offset += size
        return self._block[self._offset - size : self._offset]

    def randrange(self, stop: int) -> int:
        """Return a uniformly distributed integer from 0 to `stop - 1`.

        Raises:
            ValueError: `stop` is not positive.
        """
        if stop <= 0:
            raise ValueError(f"the upper bound must be positive, not {stop}")
        bits = (stop - 1).bit_length()
        size = (bits + 7) // 8
        mask = (1 << bits) - 1
        while (number := int.from_bytes(self.random_bytes(size), "big") & mask) >= stop:
            pass
        return number

    def _next_block(self) -> bytes:
        block = self._hash_state.copy()
        block.update(b"#%d" % self._block_count)
        self._block_count += 1
        return block.digest()


def _encode_labels(labels: tuple[str | int, ...]) -> bytes:
    # The output of repr() depends on Python's Unicode version, but that of ascii() does not.
    return "".join([f"{label!a}," for label in labels]).encode("ascii")
