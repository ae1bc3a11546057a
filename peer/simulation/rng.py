"""Chance that can be repeated: numbers made by hashing words, the same on every Python.

Rules: the words alone decide what is drawn. Whoever decides something draws from a chance of its
own (`Chance(seed, "kill", "core", 12)`, or a fork), so that leaving out one decision changes no
other. Nothing here is for keys of real peers.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import TypeVar

T = TypeVar("T")

BLOCK_BYTES = 64
# Two bytes are a number below 65,536, of which 65,000 are shared out fairly among 1,000.
_UNBIASED_LIMIT = 65_000


class SeededRng:
    """BLAKE2b of the words and a counter, block after block; it is a `peer.core.clock.Entropy`."""

    __slots__ = ("_offset", "_block", "_block_count", "_hash_state")

    def __init__(self, *labels: str | int) -> None:
        """Words in order; `Chance(1, "a")` and `Chance("1", "a")` have nothing in common."""
        self._hash_state = blake2b(_encode_labels(labels), digest_size=BLOCK_BYTES)
        self._block_count = 0
        self._block = b""
        self._offset = 0

    def fork(self, *labels: str | int) -> SeededRng:
        """The chance of these words and `words`, however much was drawn here before."""
        child = SeededRng.__new__(SeededRng)
        child._hash_state = self._hash_state.copy()
        child._hash_state.update(_encode_labels(labels))
        child._block_count = child._offset = 0
        child._block = b""
        return child

    def random_bytes(self, size: int) -> bytes:
        """The next `size` bytes."""
        while len(self._block) - self._offset < size:
            self._block = self._block[self._offset :] + self._next_block()
            self._offset = 0
        self._offset += size
        return self._block[self._offset - size : self._offset]

    def randrange(self, stop: int) -> int:
        """A number from 0 to n - 1, each all equally likely; ValueError unless n is positive."""
        if stop <= 0:
            raise ValueError(f"there is no number below {stop}")
        bits = (stop - 1).bit_length()
        size = (bits + 7) // 8
        mask = (1 << bits) - 1
        while (number := int.from_bytes(self.random_bytes(size), "big") & mask) >= stop:
            pass
        return number

    def roll_permille(self, permille: int) -> bool:
        """True `permille` times in a thousand."""
        while True:
            at = self._offset
            if len(self._block) - at < 2:
                self._block = self._next_block()
                at = 0
            self._offset = at + 2
            number = self._block[at] << 8 | self._block[at + 1]
            if number < _UNBIASED_LIMIT:
                return number % 1_000 < permille

    def choice(self, options: Sequence[T]) -> T:
        """One of them; ValueError where there is none."""
        return options[self.randrange(len(options))]

    def sample(self, options: Sequence[T], count: int) -> list[T]:
        """`k` of them, none twice, in the order drawn; ValueError where there are fewer."""
        if not 0 <= count <= len(options):
            raise ValueError(f"{count} cannot be drawn from {len(options)}")
        left = list(options)
        for place in range(count):
            other = place + self.randrange(len(left) - place)
            left[place], left[other] = left[other], left[place]
        return left[:count]

    def _next_block(self) -> bytes:
        block = self._hash_state.copy()
        block.update(b"#%d" % self._block_count)
        self._block_count += 1
        return block.digest()


def _encode_labels(labels: tuple[str | int, ...]) -> bytes:
    # ascii(), because which characters repr() shows as they are changes with Python's Unicode.
    return "".join([f"{word!a}," for word in labels]).encode("ascii")
