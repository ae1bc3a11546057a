"""The generator of `peer simulate`, with the further draws that faults and workloads need."""

from __future__ import annotations

from collections.abc import Sequence

from peer.simulation import rng

# Two bytes give 65,536 values; rejecting those from 65,000 up avoids modulo bias.
_UNBIASED_LIMIT = 65_000


class SeededRng(rng.SeededRng):
    """A deterministic generator that also rolls probabilities and chooses elements."""

    __slots__ = ()

    def roll_permille(self, permille: int) -> bool:
        """Return True with a probability of `permille` in 1,000."""
        while True:
            offset = self._offset
            if len(self._block) - offset < 2:
                self._block = self._next_block()
                offset = 0
            self._offset = offset + 2
            number = self._block[offset] << 8 | self._block[offset + 1]
            if number < _UNBIASED_LIMIT:
                return number % 1_000 < permille

    def choice[T](self, options: Sequence[T]) -> T:
        """Return a random element of a sequence.

        Raises:
            ValueError: The sequence is empty.
        """
        return options[self.randrange(len(options))]

    def sample[T](self, options: Sequence[T], count: int) -> list[T]:
        """Return `count` random elements without replacement, in the order drawn.

        Raises:
            ValueError: `count` is negative or exceeds the number of options.
        """
        if not 0 <= count <= len(options):
            raise ValueError(f"cannot sample {count} elements from {len(options)}")
        pool = list(options)
        for index in range(count):
            other = index + self.randrange(len(pool) - index)
            pool[index], pool[other] = pool[other], pool[index]
        return pool[:count]
