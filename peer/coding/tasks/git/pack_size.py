"""Measure the unpacked size of a git pack, because git limits only the bytes that it reads.

The format is described in `man gitformat-pack`. Git verifies the pack's integrity afterwards.
"""

from __future__ import annotations

import os
import zlib
from io import BytesIO

from soma_protocol.errors import SomaError

MAX_FILE_BYTES = 512 << 20  # Git holds several files in memory at once.
MAX_HISTORY_BYTES = 16 << 30  # All versions of all files. They stay packed, but cost time.
_OBJECT_BYTES = 4_096  # The minimum size charged per object, and the size of one read.
_OFFSET_DELTA = 6
_NAMED_DELTA = 7


def check_size(pack: bytes, hash_bytes: int) -> None:
    """Check that a git pack would not unpack to an excessive size.

    Args:
        pack: The untrusted pack data.
        hash_bytes: The length of an object hash: 20 for SHA-1 or 32 for SHA-256.

    Raises:
        SomaError: The pack is damaged, or one file or the whole history is too large.
    """
    file = BytesIO(pack)
    total = 0
    try:
        for _ in range(int.from_bytes(file.read(12)[8:])):
            size = _read_object_size(file, hash_bytes)
            total += max(size, _OBJECT_BYTES)
            if size > MAX_FILE_BYTES or total > MAX_HISTORY_BYTES:
                raise SomaError(
                    f"the received commits are too large; the limits are {MAX_FILE_BYTES >> 20} "
                    f"MiB per file and {MAX_HISTORY_BYTES >> 30} GiB for the whole history"
                )
    except (ValueError, zlib.error) as error:
        raise SomaError(f"the received git bundle is damaged: {error}") from error


def _read_object_size(file: BytesIO, hash_bytes: int) -> int:
    """Skip the next object unless it is too large, and return its unpacked size."""
    header = _read_varint(file)
    kind = header >> 4 & 7
    size = header >> 7 << 4 | header & 15
    if size > MAX_FILE_BYTES:
        return size
    if kind == _OFFSET_DELTA:
        _read_varint(file)
    elif kind == _NAMED_DELTA:
        file.read(hash_bytes)
    stream = zlib.decompressobj()
    leading_bytes = b""
    remaining = size
    while not stream.eof:
        chunk = stream.decompress(packed := file.read(_OBJECT_BYTES))
        leading_bytes = leading_bytes + chunk[: 20 - len(leading_bytes)]
        remaining = remaining - len(chunk)
        if not packed or remaining < 0:
            raise ValueError("a git object's size does not match its header")
    file.seek(-len(stream.unused_data), os.SEEK_CUR)
    if kind < _OFFSET_DELTA:
        return size
    delta = BytesIO(leading_bytes)
    # A delta starts with the sizes of its base and its result.
    return max(size, _read_varint(delta), _read_varint(delta))


def _read_varint(file: BytesIO) -> int:
    """Read an integer that is stored as seven bits per byte, least significant first."""
    value = 0
    for shift in range(0, 70, 7):
        (byte,) = file.read(1) or b"\x80"
        value |= (byte & 127) << shift
        if byte < 128:
            return value
    raise ValueError("a variable-length integer in the git pack is not terminated")
