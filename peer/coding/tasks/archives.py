"""Pack files into the archives that travel with tasks."""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping

from soma_protocol.errors import SomaError

MAX_ARCHIVE_BYTES = 65 << 20  # Before compression.
_MAX_INDEX_BYTES = 1 << 20


def pack_archive(members: Mapping[str, bytes]) -> bytes:
    """Return a compressed archive of files, which are given as contents by name."""
    index = json.dumps({member: len(content) for member, content in members.items()}).encode()
    return zlib.compress(b"".join([index, b"\n", *members.values()]))


def unpack_archive(data: bytes) -> dict[str, bytes]:
    """Return the files of another peer's `pack_archive`, by their untrusted names.

    Raises:
        SomaError: The archive is damaged, or exceeds `MAX_ARCHIVE_BYTES` before compression.
    """
    members = {}
    try:
        stream = zlib.decompressobj()
        unpacked = stream.decompress(data, MAX_ARCHIVE_BYTES)
        index, _, contents = unpacked.partition(b"\n")
        offset = 0
        for member, size in json.loads(index[:_MAX_INDEX_BYTES]).items():
            if size < 0:
                raise ValueError("negative size")
            members[member] = contents[offset : offset + size]
            offset += size
        if not stream.eof or offset != len(contents):
            raise ValueError("wrong size")
    except (AttributeError, RecursionError, TypeError, ValueError, zlib.error) as error:
        raise SomaError("an archive that came with the task is damaged or too large") from error
    return members
