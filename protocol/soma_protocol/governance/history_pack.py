"""Encode superseded rosters compactly, without changing a byte of them.

Consecutive rosters share almost all of their members. A *pack* therefore cuts each file into chunks
between members and boxes, stores every distinct chunk once, and describes a file as runs of
consecutive chunks. Each file can be restored on its own, and adding one costs as much as its size.

A pack is not signed and grants nothing. The files in it are verified like any steward document.
"""

from __future__ import annotations

import re
import zlib
from typing import Annotated, Final

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Count

_RULE: Final = "HIST-1"
_GZIP_WINDOW: Final = 31  # This value of `wbits` selects the gzip container.
_MEMBER_BOUNDARY: Final = re.compile(
    r'(?=,\{"(?:keys|box)":|\],"(?:network|earlier|id)":|,"members":)'
)
_MAX_CHUNKS_PER_FILE: Final = 2 * limits.members_max + limits.key_boxes_max
# With these chunks, one more file and all runs, a pack stays within `limits.pack_bytes_max`.
_FULL_CHUNK_BYTES: Final = 1024 * 1024

Runs = Annotated[tuple[tuple[Count, ...], ...], AtMost(_MAX_CHUNKS_PER_FILE)]


@record(kw_only=True)
class HistoryPack:
    """A set of roster files that share their common parts.

    Attributes:
        chunks: The distinct pieces of text.
        files: For each file, the (start, end) ranges of `chunks` to concatenate, excluding `end`.
    """

    chunks: tuple[str, ...] = ()
    files: Annotated[tuple[Runs, ...], AtMost(limits.pack_files_max)] = ()

    @property
    def is_full(self) -> bool:
        """Whether another file could make the pack exceed its limits."""
        return (
            len(self.files) >= limits.pack_files_max
            or len(canonical.encode_unchecked(self.chunks)) >= _FULL_CHUNK_BYTES
        )

    def add_file(self, data: bytes) -> HistoryPack:
        """Return a pack with one more file, or this pack if it already has the file."""
        positions = {chunk: position for position, chunk in enumerate(self.chunks)}
        runs: list[tuple[int, ...]] = []
        for chunk in _MEMBER_BOUNDARY.split(data.decode(), maxsplit=_MAX_CHUNKS_PER_FILE - 1):
            position = positions.setdefault(chunk, len(positions))
            start = runs.pop()[0] if runs and runs[-1][1] == position else position
            runs.append((start, position + 1))
        if tuple(runs) in self.files:
            return self
        return HistoryPack(chunks=tuple(positions), files=(*self.files, tuple(runs)))

    def extract_file(self, index: int) -> bytes:
        """Return the original, unverified bytes of a file.

        Raises:
            RuleError: A run is invalid, or the file exceeds the size limit (HIST-1).
        """
        data = bytearray()
        for run in self.files[index]:
            match run:
                case (start, end) if start < end <= len(self.chunks):
                    data += "".join(self.chunks[start:end]).encode()
                case _:
                    raise RuleError(_RULE, "a file in the pack refers to chunks that do not exist")
            if len(data) > limits.steward_bytes_max:
                raise RuleError(_RULE, "a file in the pack exceeds the size limit")
        return bytes(data)

    def extends(self, other: HistoryPack) -> bool:
        """Return whether this pack is the result of adding files to `other`."""
        return (
            len(self.files) > len(other.files)
            and self.files[: len(other.files)] == other.files
            and self.chunks[: len(other.chunks)] == other.chunks
        )


def encode_pack(pack: HistoryPack) -> bytes:
    """Encode a pack as compressed canonical JSON."""
    text = canonical.encode_unchecked({"chunks": pack.chunks, "files": pack.files})
    # Keys and signatures are random, so a higher level gains little.
    return zlib.compress(text, level=1, wbits=_GZIP_WINDOW)


def decode_pack(data: bytes) -> HistoryPack:
    """Decode an untrusted pack in bounded memory.

    Raises:
        RuleError: The pack is malformed or too large (HIST-1).
    """
    decompressor = zlib.decompressobj(_GZIP_WINDOW)
    try:
        text = decompressor.decompress(data, limits.pack_bytes_max)
    except zlib.error as error:
        raise RuleError(_RULE, "the pack is not a valid gzip file") from error
    if not decompressor.eof or decompressor.unused_data:
        raise RuleError(_RULE, "the pack is truncated, too large or followed by other data")
    pack = wire.validate(HistoryPack, text, _RULE)
    if not all(pack.chunks) or len(set(pack.chunks)) != len(pack.chunks):
        raise RuleError(_RULE, "the pack has an empty or repeated chunk")
    return pack
