"""Convert between text and bytes in the same way on every system.

Python's defaults follow the locale, which on Windows is a code page such as cp1252. Our own files
and pipes therefore always name their encoding, and it is UTF-8. Only a terminal keeps its own. All
text from users, their programs and other servers goes through `decode_bytes`.
"""

from __future__ import annotations

import codecs
import re
import sys
from itertools import islice
from typing import NamedTuple

_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32-le",  # It starts with the mark of UTF-16.
    codecs.BOM_UTF32_BE: "utf-32-be",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
# A declaration that can be read as ASCII is not in UTF-16, even if it says so.
_DECLARATION = rb"""(?i)<(?:\?xml[^<>]*encoding|meta[^<>]*charset)\s?=\s?["']?(?!utf-?16)([\w-]+)"""
_MAX_DECLARATION_OFFSET_BYTES = 20_000
_SNIFFED_CHARS = 8_192
_MAX_SAMPLE_WORDS = 10_000
# A few names fit several Latin code pages about equally well, and this one is the most common.
_WEIGHTS: dict[str | None, float] = {"cp1252": 2.5}


class DecodedText(NamedTuple):
    """A text, with the encoding in which it was read."""

    text: str
    encoding: str = "utf-8"  # The name of Python's codec.
    byte_order_mark: bytes = b""  # The text does not include it.
    is_guess: bool = False
    is_damaged: bool = False  # U+FFFD stands for the bytes that are invalid in the encoding.
    is_binary: bool = False  # The data is no text, or has null characters.

    @property
    def remark(self) -> str:
        """A clause for the text's reader if some characters may be wrong, and otherwise ""."""
        if self.is_guess:
            return f"the encoding was guessed as {self.encoding}, so some characters may be wrong"
        if self.is_damaged:
            return f"some bytes are not valid {self.encoding}, and were replaced"
        return ""

    @property
    def is_legible(self) -> bool:
        """Whether it is text, or nearly so: exports and crashes leave null characters in text."""
        null_count = self.text.count("\0")
        is_sparse = 0 < 20 * null_count < len(self.text) and not self.is_damaged
        return not self.is_binary or is_sparse or self.text.find("\0") >= _SNIFFED_CHARS

    def annotate(self) -> str:
        """Return the text, with any remark in square brackets on a last line."""
        if not self.remark:
            return self.text
        return f"{self.text.rstrip()}\n[{self.remark[0].upper()}{self.remark[1:]}.]"


def decode_bytes(data: bytes, charset: str = "", *, is_cut: bool = False) -> DecodedText:
    """Return the text in some bytes. This never fails, and keeps the line endings.

    A byte order mark decides, then valid UTF-8, then a declared charset. Otherwise chardet guesses.

    Args:
        data: The content of a file, a pipe or a reply.
        charset: The label in a header, if any. HTML and XML may declare their own.
        is_cut: Whether the data is only a beginning, which may end inside a character.
    """
    if mark := find_byte_order_mark(data):
        decoded = _decode(data[len(mark) :], _BYTE_ORDER_MARKS[mark], is_cut)
        return decoded._replace(byte_order_mark=mark)
    utf8 = _decode(data, "utf-8", is_cut)
    # Text in UTF-16 or ISO-2022 can be valid UTF-8 too.
    is_ambiguous = utf8.is_binary or b"\x1b$" in data
    if not (utf8.is_damaged or is_ambiguous):
        return utf8
    candidates = [] if is_ambiguous else [utf8]
    if encoding := _find_declared_encoding(data, charset):
        declared = _decode(data, encoding, is_cut)
        if not declared.is_damaged:
            return declared
        candidates.append(declared)
    if not (is_ambiguous or encoding) and (mixed := _decode_mixed_lines(data, is_cut)):
        return mixed
    for candidate in candidates:  # A few stray bytes must not garble all other characters.
        non_ascii_count = len(candidate.text) - len(candidate.text.encode("ascii", "ignore"))
        if 2 * candidate.text.count("\ufffd") < non_ascii_count:
            return candidate
    if not (encoding := _guess_encoding(data, is_whole=is_ambiguous)):
        return utf8._replace(is_binary=True)
    guess = _decode(data, encoding, is_cut)
    return utf8 if guess.text == utf8.text else guess._replace(is_guess=True)


def decode_ending(data: bytes, beginning: bytes) -> DecodedText:
    """Return the text in the end of some data, given the data's first bytes too.

    The end must start at a multiple of four bytes, and may start inside a character.
    """
    mark = find_byte_order_mark(beginning)
    is_utf8 = mark in (b"", codecs.BOM_UTF8)
    return decode_bytes(mark + (re.sub(rb"\A[\x80-\xbf]{1,3}", b"", data) if is_utf8 else data))


def find_byte_order_mark(data: bytes) -> bytes:
    """Return the byte order mark with which some data starts, or b""."""
    return next(filter(data.startswith, _BYTE_ORDER_MARKS), b"")


def _decode(data: bytes, encoding: str, is_cut: bool) -> DecodedText:
    decoder = codecs.getincrementaldecoder(encoding)
    try:
        text, is_damaged = decoder().decode(data, not is_cut), False
    except UnicodeError:
        text, is_damaged = data.decode(encoding, "replace"), True
    return DecodedText(text, encoding, is_damaged=is_damaged, is_binary="\0" in text)


def _decode_mixed_lines(data: bytes, is_cut: bool) -> DecodedText | None:
    """Decode a text to which a program has added lines in UTF-8, or return None for any other."""
    lines = data.splitlines(keepends=True)
    as_utf8 = [_decode(line, "utf-8", is_cut and line is lines[-1]) for line in lines]
    others = [line for line, each in zip(lines, as_utf8, strict=True) if each.is_damaged]
    if all(each.is_damaged or each.text.isascii() for each in as_utf8):
        return None
    rest = decode_bytes(b"".join(others), is_cut=is_cut)
    if not rest.is_guess or rest.is_binary:
        return None
    texts = (
        line.decode(rest.encoding, "replace") if each.is_damaged else each.text
        for line, each in zip(lines, as_utf8, strict=True)
    )
    return rest._replace(text="".join(texts))


def _find_declared_encoding(data: bytes, charset: str) -> str:
    """Return the codec for a header's label or the markup's, or "" if browsers know neither."""
    import webencodings

    if not charset and (match := re.search(_DECLARATION, data[:_MAX_DECLARATION_OFFSET_BYTES])):
        charset = match[1].decode()
    label = charset.strip("\"' ") if charset.isascii() else ""
    encoding = webencodings.lookup(label) or webencodings.lookup(label.replace("-", ""))  # latin-1
    if encoding is None or encoding.name in ("replacement", "x-user-defined"):
        return ""
    return str(encoding.codec_info.name)


def _guess_encoding(data: bytes, *, is_whole: bool) -> str:
    """Return the most likely codec, or "" for binary data."""
    import chardet

    if not is_whole:  # The English around a few foreign words would outweigh them.
        words = re.finditer(rb"(?<!\S)[!-~]*+[^\s!-~]\S*", data)
        data = b" ".join(word[0] for word in islice(words, _MAX_SAMPLE_WORDS))
    results = chardet.detect_all(
        data,
        ignore_threshold=True,
        encoding_era=chardet.EncodingEra.MODERN_WEB,
        prefer_superset=True,
        compat_names=False,
    )
    best = max(results, key=lambda item: item["confidence"] * _WEIGHTS.get(item["encoding"], 1))
    return best["encoding"] or ""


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
