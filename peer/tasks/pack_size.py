"""How large a pack of git is once it is unpacked: git itself bounds only the bytes that it reads.

The form is that of `man gitformat-pack`. Whether a pack is sound, git says afterwards.
"""

from __future__ import annotations

import os
import zlib
from io import BytesIO

from soma_protocol.errors import SomaError

MAX_FILE_BYTES = 512 << 20  # git holds a few of them in memory
MAX_HISTORY_BYTES = 16 << 30  # all versions of all files: these cost time, and stay packed
_OBJECT_BYTES = 4_096  # each counts for so much at least, and so much is read at a time
_OFFSET_DELTA = 6
_NAMED_DELTA = 7


def check_size(pack: bytes, hash_bytes: int) -> None:
    """SomaError where a pack would unpack to too much, or is none."""
    file = BytesIO(pack)
    total = 0
    try:
        for _ in range(int.from_bytes(file.read(12)[8:])):
            size = _read_object_size(file, hash_bytes)
            total += max(size, _OBJECT_BYTES)
            if size > MAX_FILE_BYTES or total > MAX_HISTORY_BYTES:
                raise SomaError(
                    f"the commits that came are too large: a file may have {MAX_FILE_BYTES >> 20}"
                    f" MiB, all versions of all files {MAX_HISTORY_BYTES >> 30} GiB"
                )
    except (ValueError, zlib.error) as error:
        raise SomaError(f"the bundle that came is damaged: {error}") from error


def _read_object_size(file: BytesIO, hash_bytes: int) -> int:
    """Pass the next object, unless it is too large; a delta is as large as what it makes."""
    head = _read_varint(file)
    kind = head >> 4 & 7
    size = head >> 7 << 4 | head & 15
    if size > MAX_FILE_BYTES:
        return size
    if kind == _OFFSET_DELTA:
        _read_varint(file)
    elif kind == _NAMED_DELTA:
        file.read(hash_bytes)
    stream = zlib.decompressobj()
    begin = b""
    left = size
    while not stream.eof:
        part = stream.decompress(packed := file.read(_OBJECT_BYTES))
        begin = begin + part[: 20 - len(begin)]
        left = left - len(part)
        if not packed or left < 0:
            raise ValueError("an object has another size than it says")
    file.seek(-len(stream.unused_data), os.SEEK_CUR)
    if kind < _OFFSET_DELTA:
        return size
    delta = BytesIO(begin)
    return max(size, _read_varint(delta), _read_varint(delta))  # of its base, and of its result


def _read_varint(file: BytesIO) -> int:
    """Seven bits a byte, the lowest first."""
    found = 0
    for shift in range(0, 70, 7):
        (byte,) = file.read(1) or b"\x80"
        found |= (byte & 127) << shift
        if byte < 128:
            return found
    raise ValueError("a number does not end")
