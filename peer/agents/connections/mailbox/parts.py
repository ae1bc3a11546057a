"""Split a mail into its tree of MIME parts, within fixed limits of time and memory.

The parser of the `email` package keeps an object for every line and part, and compares every line
with every open boundary. Here a part is a view of the mail's bytes, and all parts share one budget.
Each limit that is reached, and each defect that may lose content, adds a notice.
"""

from __future__ import annotations

import binascii
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from peer.agents.connections.mailbox.headers import decode_base64, parse_parameters
from peer.platform.encoding import decode_bytes

MAX_PARTS = 500
MAX_DEPTH = 20
MAX_HEADER_CHARS = 32_000  # Of one value.
MAX_HEADER_BYTES = 1_000_000  # Of all parts together.
MAX_SCANNED_BYTES = 200_000_000  # A byte counts once for each container around it.
MESSAGE_TYPES = ("message/rfc822", "message/global", "message/news")
_MAX_BOUNDARY_CHARS = 200
_MAX_PREAMBLE_BYTES = 10_000
_MAX_UUENCODED_LINES = 1_000_000
_FIRST_PART = re.compile(rb"\n--([!-~]{1,200})\r?\ncontent-", re.IGNORECASE)
_CONTENT = re.compile(rb"\S")
_BLANK_LINE = re.compile(rb"\n\r?\n")
_FIELD = re.compile(rb"([!-9;-~]{1,100})[ \t]{0,100}:")
_MEDIA_TYPE = re.compile(r"[\w.+-]+/[\w.+-]+", re.ASCII)
_PLAIN_ENCODINGS = ("", "7bit", "8bit", "binary", "7-bit", "8-bit", "7bits", "8bits", "none")
_TOO_COMPLEX = "The mail has too many parts or levels, so some are left out."
_CHARSET = re.compile(rb"""(?i)charset\s?=\s?["']?(?!utf-?16)([\w-]+)""")
_LONG_HEADERS = "Some of the mail's headers are too long, so a part of it is left out."


class Part(NamedTuple):
    """A mail, or one of its MIME parts.

    Attributes:
        headers: The unfolded values of each header in their order, by lower-case name.
        media_type: Such as `text/plain`, in lower case.
        parameters: Those of `Content-Type`.
        body: The content, still in its transfer encoding.
        children: The parts of a multipart, or the mail inside a message part.
    """

    headers: dict[str, list[str]]
    media_type: str
    parameters: dict[str, str]
    body: memoryview
    children: tuple[Part, ...] = ()

    def get_header(self, name: str) -> str:
        """Return the topmost value of the header with this lower-case name, or ""."""
        return self.headers.get(name, [""])[0]

    def get_keyword(self, name: str) -> str:
        """Return the first word of a header in lower case, without parameters or comments."""
        return re.split(r"[;(\s]", self.get_header(name), maxsplit=1)[0].strip('"').lower()

    def walk(self) -> Iterator[Part]:
        """Yield this part and all of its descendants."""
        yield self
        for child in self.children:
            yield from child.walk()


def split_mail(data: bytes, notices: list[str]) -> Part:
    """Return the tree of a mail's parts, and add a sentence to `notices` for each omission."""
    if b"\n" not in data:
        data = data.replace(b"\r", b"\n")
    data = data.removeprefix(b"\xef\xbb\xbf").lstrip(b"\r\n")
    return _Splitter(notices).split(memoryview(data), "text/plain", 0)


def decode_body(part: Part, notices: list[str]) -> bytes:
    """Undo a part's transfer encoding, and add a sentence to `notices` if it is unknown."""
    encoding, data = part.get_keyword("content-transfer-encoding"), bytes(part.body)
    if encoding == "base64":
        return decode_base64(data)
    if encoding == "quoted-printable":
        return binascii.a2b_qp(data)
    if encoding in ("x-uuencode", "uuencode", "x-uue"):
        with suppress(ValueError):
            return _decode_uuencoded(data)
    if encoding not in _PLAIN_ENCODINGS:
        notices.append("A part's transfer encoding is unknown or damaged, so it is not decoded.")
    return data


def _decode_uuencoded(data: bytes) -> bytes:
    start = data.index(b"\n", data.index(b"begin "))
    lines = data[start : data.index(b"\nend", start)].split(b"\n", _MAX_UUENCODED_LINES)
    return b"".join(binascii.a2b_uu(line) for line in lines if line.strip())


class _Splitter:
    """The budget that the parts of one mail share."""

    def __init__(self, notices: list[str]) -> None:
        self._notices = notices
        self._parts_left = MAX_PARTS
        self._header_bytes_left = MAX_HEADER_BYTES
        self._scanned_bytes_left = MAX_SCANNED_BYTES

    def split(self, data: memoryview, default_type: str, depth: int) -> Part:
        self._parts_left -= 1
        headers, body = self._split_headers(data)
        content_type = headers.get("content-type", [""])[0]
        declared = _MEDIA_TYPE.match(content_type.lstrip('"').lower())
        media_type = declared[0] if declared else default_type
        part = Part(headers, media_type, parse_parameters(content_type), body)
        if media_type not in MESSAGE_TYPES and not media_type.startswith("multipart/"):
            return part
        self._scanned_bytes_left -= len(body)
        if depth >= MAX_DEPTH or self._scanned_bytes_left < 0:
            self._notices.append(_TOO_COMPLEX)
            return part
        if media_type not in MESSAGE_TYPES:
            return self._split_multipart(part, depth)
        if part.get_keyword("content-transfer-encoding") not in _PLAIN_ENCODINGS:
            self._scanned_bytes_left -= 3 * len(body)  # A decoded copy also takes memory.
            body = memoryview(decode_body(part, self._notices))
        return part._replace(children=(self.split(body, "text/plain", depth + 1),))

    def _split_multipart(self, part: Part, depth: int) -> Part:
        is_digest = part.media_type == "multipart/digest"
        child_type = "message/rfc822" if is_digest else "text/plain"
        children: list[Part] = []
        for section in self._find_sections(part):
            if self._parts_left <= 0 or self._header_bytes_left <= 0:
                self._notices.append(_TOO_COMPLEX)
                return part._replace(children=tuple(children))
            children.append(self.split(section, child_type, depth + 1))
        if children or not _CONTENT.search(part.body):
            return part._replace(children=tuple(children))
        self._notices.append("The mail's parts cannot be separated, so they are shown undecoded.")
        return part._replace(media_type="text/plain")

    def _find_sections(self, part: Part) -> Iterator[memoryview]:
        boundary = part.parameters.get("boundary", "").strip().encode(errors="replace")
        body, start = part.body, None
        # A gateway may lose or change the declared boundary, but the first part shows the real one.
        opening = b"\n" + body[:_MAX_PREAMBLE_BYTES]
        if not (boundary and b"\n--" + boundary in opening) and (
            first_part := _FIRST_PART.search(opening)
        ):
            boundary = first_part[1]
        if not 0 < len(boundary) <= _MAX_BOUNDARY_CHARS:
            return
        delimiter = b"--" + re.escape(boundary) + rb"(--)?[ \t]{0,100}\r?(?=\n|\Z)"
        if first := re.match(delimiter, body):
            start = first.end() + 1
        for match in re.compile(b"\n" + delimiter).finditer(body):
            if start is not None:
                end = match.start() - (body[match.start() - 1] == ord("\r"))
                yield body[start:end]
            if match[1]:
                return
            start = match.end() + 1
        if start is not None:
            self._notices.append("The mail's end is missing, so its last part may be incomplete.")
            yield body[start:]

    def _split_headers(self, data: memoryview) -> tuple[dict[str, list[str]], memoryview]:
        window = bytes(data[: max(self._header_bytes_left, 0)])
        blank_line = _BLANK_LINE.search(b"\n" + window)
        block = window[: blank_line.start()] if blank_line else window
        fields, size = _split_fields(block)
        self._header_bytes_left -= size
        if size == len(block) and blank_line:
            size = blank_line.end() - 1
        elif size == len(window) < len(data):
            self._notices.append(_LONG_HEADERS)
            size = len(data)
        # A header that is neither ASCII nor UTF-8 is usually in the charset of the text.
        declaration = None if block.isascii() else _CHARSET.search(window)
        charset = declaration[1].decode() if declaration else ""
        headers: dict[str, list[str]] = {}
        for name, lines in fields:
            value = b"".join(lines).strip()
            if len(value) > MAX_HEADER_CHARS:
                self._notices.append(_LONG_HEADERS)
            text = decode_bytes(value[:MAX_HEADER_CHARS], charset).text
            headers.setdefault(name, []).append(text)
        return headers, data[size:]


def _split_fields(block: bytes) -> tuple[list[tuple[str, list[bytes]]], int]:
    """Return the name and lines of each header, and the bytes up to the end of the last one.

    A line that is no header is taken as a badly folded one if a header follows it soon. Otherwise
    it starts the body, for which the sender has left out the blank line.
    """
    fields: list[tuple[str, list[bytes]]] = []
    stray_lines: list[bytes] = []
    position = size = 0
    while position < len(block) and len(stray_lines) <= 10:
        end = block.find(b"\n", position) + 1 or len(block)
        line = block[position:end].rstrip(b"\r\n")
        if field := _FIELD.match(line):
            if fields:
                fields[-1][1].extend(stray_lines)
            fields.append((field[1].decode().lower(), [line[field.end() :]]))
            stray_lines, size = [], end
        elif fields and not stray_lines and line[:1] in b" \t":
            fields[-1][1].append(line)
            size = end
        elif fields or line.startswith((b"From ", b">From ")):
            stray_lines.append(b" " + line)
        else:
            break
        position = end
    return fields, size
