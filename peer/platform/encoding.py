"""Convert between text and bytes in the same way on every system.

Python's defaults follow the locale, which on Windows is a code page such as cp1252. Files and pipes
therefore always name their encoding, and it is UTF-8. Only a terminal keeps its own.
"""

from __future__ import annotations

import codecs
import io
import sys


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a user's text as UTF-8, or as UTF-16 if its byte order mark says so.

    Windows PowerShell 5 writes UTF-16 by default. The byte order mark is dropped.

    Args:
        data: The content of a file or pipe.
        errors: The error handler, as for `bytes.decode`.

    Raises:
        UnicodeDecodeError: The data is not valid in that encoding.
    """
    return data.decode(_detect_encoding(data), errors)


def open_text(path: str, newline: str | None = None) -> io.TextIOWrapper:
    """Open a user's text file for reading, in the encoding that `decode_text` would choose.

    Args:
        path: The file.
        newline: The translation of line endings, as for `open`.
    """
    file = open(path, "rb")  # noqa: SIM115 - the wrapper closes it
    try:
        return io.TextIOWrapper(file, _detect_encoding(file.peek(2)), newline=newline)
    except OSError:
        file.close()
        raise


def _detect_encoding(start: bytes) -> str:
    return "utf-16" if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"


def decode_losslessly(data: bytes) -> str:
    """Decode any bytes like a file name, so that `encode_losslessly` restores them.

    `os.fsdecode` does that only on POSIX. On Windows it rejects invalid UTF-8.
    """
    return data.decode(sys.getfilesystemencoding(), "surrogateescape")


def encode_losslessly(text: str) -> bytes:
    """Return the bytes from which `decode_losslessly` made a text.

    Raises:
        TypeError: The value, which may come from another peer's JSON, is not a string.
    """
    return bytes(text, sys.getfilesystemencoding(), "surrogateescape")
