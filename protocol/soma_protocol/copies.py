"""The manifest by which two peers keep a copy of an agent up to date (COPY-1 to COPY-4).

Each side writes one for the other. The sender's lists the updates that the receiver lacks. The
receiver's lists none, and its version acknowledges them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final, Literal

from soma_protocol.records import record
from soma_protocol.wire import (
    AtMost,
    Between,
    Count,
    Epoch,
    Hash,
    Key,
    Millis,
    NetworkId,
    PeerName,
    Seq,
)

COPY: Final = "soma/copy/1"
MAX_PART_BYTES = 16 << 20  # Of plaintext.
MAX_PARTS = 32
MERGE_FACTOR = 8
_MAX_UPDATES = 64
_MIN_REBUILD_BYTES = 1 << 20


@record(kw_only=True)
class Part:
    """An encrypted file that holds a piece of an update. `size` is in bytes."""

    sha256: Hash
    size: Annotated[int, Between(1, MAX_PART_BYTES + 8192)]


@record(kw_only=True)
class Update:
    """The changes that bring a copy from `base`, or any later version, to `version`.

    Attributes:
        base: The lowest version to which it applies. With 0 it replaces the copy.
        level: How often its oldest changes have been merged.
    """

    base: Count
    version: Seq
    level: Count = 0
    parts: Annotated[tuple[Part, ...], AtMost(MAX_PARTS)]

    @property
    def size_bytes(self) -> int:
        """The size of its files."""
        return sum(part.size for part in self.parts)


@record(kw_only=True)
class CopyManifest:
    """The version of an agent that the author has, and the updates for the reader.

    Attributes:
        epoch: The agent's epoch, within which versions rise.
        version: The author's version, or 0 if it has no copy of that epoch.
        refused_at: The `at` of the reader's manifest, if that lists an invalid update.
    """

    type: Literal["soma/copy/1"] = COPY
    network: NetworkId
    author: PeerName
    key: Key
    reader: PeerName
    agent: PeerName
    at: Millis
    epoch: Epoch
    version: Count
    updates: Annotated[tuple[Update, ...], AtMost(_MAX_UPDATES)] = ()
    refused_at: Millis | None = None


def plan_merge(updates: Sequence[Update]) -> tuple[int, int]:
    """Return how many unacknowledged updates stay, and the level of the next, which has the rest.

    This is the size-tiered compaction of log-structured merge trees. While a reader is away, the
    number of updates grows with the logarithm of the time, and so does the number of times that a
    change is sent. All are merged once the later ones outweigh the first.
    """
    sizes = [update.size_bytes for update in updates]
    if len(updates) >= _MAX_UPDATES or sum(sizes[1:]) > max([*sizes[:1], _MIN_REBUILD_BYTES]):
        return 0, 0
    count, level = len(updates), 0
    # The first update may hold the whole agent, so only the rule above rewrites it.
    while count >= MERGE_FACTOR and updates[count - MERGE_FACTOR + 1].level == level:
        count -= MERGE_FACTOR - 1
        level += 1
    return count, level
