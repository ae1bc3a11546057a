"""Convert between the bytes of HTTP bodies and the texts and files of calls (CALL-40, CALL-42)."""

from __future__ import annotations

import mimetypes
import re
import zlib
from collections.abc import Sequence
from contextlib import suppress
from email.message import Message
from hashlib import sha256
from urllib.parse import parse_qsl, unquote

from peer.agents.connections.transport import MAX_FILE_BYTES, ReplyFile

TOO_LARGE = f"it exceeds {MAX_FILE_BYTES >> 20} MiB"
_BINARY = "application/octet-stream"
_TEXT_TYPE = r"text/.*|.*[/+.-](\w*json\w*|xml|yaml|javascript|x-www-form-urlencoded)"
_MAX_CODINGS = 2
_MAX_GZIP_MEMBERS = 100


def decompress(body: bytes, content_encoding: str) -> tuple[bytes, str]:
    """Undo a `Content-Encoding`. Return the data, and the reason if that is not all of it."""
    codings = re.findall(r"[^\s,]+", content_encoding.lower())
    # Some servers name a charset here, which browsers ignore.
    codings = [coding for coding in codings if not re.fullmatch("identity|none|utf-?8", coding)]
    if body and (codings[_MAX_CODINGS:] or {*codings} - {"gzip", "x-gzip", "deflate"}):
        return b"", "its compression is neither gzip nor deflate"
    omission = ""
    for coding in reversed(codings):
        body, problem = _inflate(body, coding)
        omission = omission or problem
    return body, omission


def _inflate(data: bytes, coding: str) -> tuple[bytes, str]:
    window = zlib.MAX_WBITS | 32  # This accepts the header of gzip or of zlib.
    has_header = data[:1] and data[0] & 0x0F == zlib.DEFLATED and not int.from_bytes(data[:2]) % 31
    if coding == "deflate" and not has_header:
        window = -zlib.MAX_WBITS
    body = b""
    with suppress(zlib.error):
        for _ in range(_MAX_GZIP_MEMBERS):
            if not data.strip(b"\0"):
                return body, ""
            stream = zlib.decompressobj(window)
            body += stream.decompress(data, MAX_FILE_BYTES + 1 - len(body))
            if len(body) > MAX_FILE_BYTES:
                return b"", TOO_LARGE
            if not stream.eof:
                break
            data = stream.unused_data
    return body, "its compressed data is damaged"


def is_text_type(headers: Message) -> bool:
    """Return whether a body's type is a kind of text, or is not stated."""
    media_type = headers.get_content_type()  # This is text/plain by default.
    is_api_type = media_type.startswith("application/vnd.") and headers.get_content_charset()
    return bool(is_api_type or re.fullmatch(_TEXT_TYPE, media_type))


def name_file(path: str, headers: Message) -> str:
    """Return the name for the body of the reply to a call with a path."""
    with suppress(LookupError, ValueError):
        if name := headers.get_filename():
            return name
    name = unquote(path.partition("?")[0].rpartition("/")[2]) or "reply"
    media_type = headers.get_content_type() if "content-type" in headers else _BINARY
    if media_type == _BINARY or mimetypes.guess_type(f"/{name}")[0] == media_type:
        return name
    has_suffix = re.search(r"\.[A-Za-z]\w{0,4}$", name) and not name.endswith((".php", ".aspx"))
    return name if has_suffix else name + (mimetypes.guess_extension(media_type) or "")


def guess_media_type(name: str) -> str:
    """Return the `Content-Type` for a file with a name."""
    media_type, compression = mimetypes.guess_type(f"/{name}")
    return media_type if media_type and not compression else _BINARY


def build_form(values: str, files: Sequence[tuple[str, ReplyFile]]) -> tuple[bytes, str]:
    """Return a multipart body and its `Content-Type`. The same call always gets the same body.

    Args:
        values: The form's other values, URL-encoded.
        files: Each file, with the name of its field.
    """
    head = 'Content-Disposition: form-data; name="{}"'.format
    parts = [
        f"{head(name)}\r\n\r\n{value}".encode()
        for name, value in parse_qsl(values, keep_blank_values=True)
    ]
    for field, file in files:  # Some services ignore the values that follow a file.
        name = re.sub(r'["\\]', lambda match: f"%{ord(match[0]):02X}", file.name)
        text = f'{head(field)}; filename="{name}"\r\nContent-Type: {guess_media_type(name)}\r\n\r\n'
        parts.append(text.encode() + file.data)
    boundary = sha256(b"".join(parts)).hexdigest()  # No part can contain its own hash.
    body = b"".join(f"--{boundary}\r\n".encode() + part + b"\r\n" for part in parts)
    return body + f"--{boundary}--\r\n".encode(), f"multipart/form-data; boundary={boundary}"
