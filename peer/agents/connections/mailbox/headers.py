"""Read the values of mail headers: encoded words, parameters, addresses and message IDs.

Each function takes linear time. The parsers of the `email` package take quadratic time or recurse
on hostile values, and have returned a display name as the address (CVE-2023-27043).
"""

from __future__ import annotations

import binascii
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from peer.agents.connections.mailbox.cleaning import clean_line
from peer.platform.encoding import decode_bytes

MAX_ADDRESS_CHARS = 254  # RFC 5321, section 4.5.3.1.
MESSAGE_ID = re.compile(r"<[!-;=?-~]{1,900}>")  # With a header's name, it fits a line of a mail.
_ENCODED_WORD = re.compile(r"=\?([^?\s]{1,60})\?([bBqQ])\?([^?]*)\?=")
_PARAMETER = re.compile(
    r'[;\s]([\w-]{1,40})(?:\*([0-9]{1,3}))?(\*)?\s*=\s*(?:"((?:[^"\\]|\\.)*)"?|([^;]*))'
)
_QUOTED_PAIR = re.compile(r'\\(["\\])')
_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|<[^<>]*>|[^"<>(),:;]+|.', re.DOTALL)
_COMMENT_MARK = re.compile(r"\\.|[()]")
# `%` and `!` are left out, because some servers relay such an address to another domain.
_ATOM = r"[a-z0-9#$&'*+/=?^_`{|}~-]+"
_LABEL = r"[a-z0-9_][a-z0-9_-]*"
_ADDRESS = re.compile(rf"{_ATOM}(?:\.{_ATOM})*@{_LABEL}(?:\.{_LABEL})*")
_NOT_BASE64 = bytes(
    set(range(256)) - set(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/")
)
_MIN_BASE64_BLOCK_BYTES = 50  # On average. This limits the work for a flood of padding.


class AddressEntry(NamedTuple):
    """An entry of an address list.

    Attributes:
        name: The display name, or "".
        address: The address in lower case, or "" if it is invalid.
        text: The entry as it was written.
    """

    name: str
    address: str
    text: str


def decode_base64(data: bytes) -> bytes:
    """Decode base64 that may have stray characters, wrong padding, or padding between blocks."""
    blocks = []
    for block in data.split(b"=", 10 + len(data) // _MIN_BASE64_BLOCK_BYTES):
        digits = block.translate(None, _NOT_BASE64)
        blocks.append(
            binascii.a2b_base64((digits[:-1] if len(digits) % 4 == 1 else digits) + b"==")
        )
    return b"".join(blocks)


def decode_words(value: str) -> str:
    """Return a header's value as one line, with its encoded words (RFC 2047) decoded."""
    pieces: list[str] = []
    pending, charset, position = b"", "", 0
    for word in _ENCODED_WORD.finditer(value):
        gap = value[position : word.start()]
        word_charset = word[1].partition("*")[0].lower()
        # A character may be split between two words.
        if gap.strip() or word_charset != charset:
            pieces += [decode_bytes(pending, charset).text, gap if gap.strip() else ""]
            pending = b""
        data = word[3].encode(errors="replace")
        pending += decode_base64(data) if word[2] in "bB" else binascii.a2b_qp(data, header=True)
        charset, position = word_charset, word.end()
    return clean_line("".join([*pieces, decode_bytes(pending, charset).text, value[position:]]))


def parse_parameters(value: str) -> dict[str, str]:
    """Return the parameters of a MIME header by lower-case name, decoded as in RFC 2231."""
    parameters: dict[str, str] = {}
    sections: dict[str, dict[int, tuple[bool, str]]] = {}
    for match in _PARAMETER.finditer(value):
        name, number, star, quoted, bare = match.groups()
        text = bare.strip() if quoted is None else _QUOTED_PAIR.sub(r"\1", quoted)
        if number or star:
            sections.setdefault(name.lower(), {})[int(number or 0)] = (bool(star), text)
        else:
            parameters.setdefault(name.lower(), text)
    for name, numbered in sections.items():
        charset, data = "", b""
        for index, (_, (is_encoded, text)) in enumerate(sorted(numbered.items())):
            content = text
            if index == 0 and is_encoded and text.count("'") >= 2:
                charset, _, content = text.split("'", 2)
            encoded = content.encode(errors="replace")
            data += unquote_to_bytes(encoded) if is_encoded else encoded
        parameters[name] = decode_bytes(data, charset).text
    return parameters


def split_tokens(value: str) -> Iterator[str]:
    """Yield the quoted strings, comments, angle addresses, separators and text of a value."""
    position = 0
    has_closing_quote = True
    while match := _TOKEN.match(value, position):
        end = match.end()
        if match[0] == "(":
            end = _find_comment_end(value, position)
        elif match[0] == '"' and has_closing_quote:
            # No later quote is closed either, and searching again for each would be quadratic.
            has_closing_quote = False
            value = value[:end] + value[end:].replace('"', "'")
        yield value[position:end]
        position = end


def split_addresses(value: str) -> list[AddressEntry]:
    """Return the entries of an address list, including the members of its groups."""
    entries: list[list[str]] = [[]]
    for token in split_tokens(value):
        if token in (",", ";"):
            entries.append([])
        elif token == ":" and not any("@" in earlier for earlier in entries[-1]):
            entries[-1] = []
        elif token == ":":
            entries.append([])
        else:
            entries[-1].append(token)
    return [_parse_entry(tokens) for tokens in entries if "".join(tokens).strip()]


def normalize_address(text: str) -> str:
    """Return a bare address in lower-case ASCII, or "" if mail cannot be sent to it."""
    local_part, _, domain = text.strip().rpartition("@")
    if len(text) > MAX_ADDRESS_CHARS or not local_part.isascii() or "=?" in local_part:
        return ""
    domain = domain.lower()
    if not domain.isascii():
        with suppress(UnicodeError):
            encoded = domain.encode("idna")
            # The codec maps some letters, such as ß, to those of another domain.
            if encoded.decode("idna") == domain:
                domain = encoded.decode()
    address = f"{local_part.lower()}@{domain}"
    return address if _ADDRESS.fullmatch(address) else ""


def _find_comment_end(value: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(value, start):
        depth += {"(": 1, ")": -1}.get(mark[0], 0)
        if depth == 0:
            return mark.end()
    return len(value)


def _parse_entry(tokens: list[str]) -> AddressEntry:
    text = "".join(tokens).strip()
    comments = [token[1:].removesuffix(")") for token in tokens if token[0] == "("]
    words = [token for token in tokens if token[0] != "("]
    bracketed = [word for word in words if word[0] == "<" and word[-1] == ">"]
    if not bracketed:
        address = normalize_address("".join(words))
        return AddressEntry(decode_words(" ".join(comments)), address, text)
    index = words.index(bracketed[0])
    name = "".join(_QUOTED_PAIR.sub(r"\1", word.strip('"')) for word in words[:index])
    is_last = not "".join(words[index + 1 :]).strip()
    address = normalize_address(bracketed[0][1:-1]) if is_last else ""
    return AddressEntry(decode_words(name), address, text)
