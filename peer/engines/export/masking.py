"""Remove secrets and local paths from the text of a conversation.

Tool output is never exported, but an agent may repeat a password from it. Assignments anywhere in
the session's file therefore count as secrets too, besides every value in files such as `.env`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import chain

from peer.engines.export.reader import FilePart, read_lines
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from peer.home.secrets import (
    SecretDetector,
    is_distinctive,
    mask_home_directory,
)
from soma_protocol.errors import SomaError

MAX_SECRETS = 5_000
MASKED_SECRETS = Omission("secret", "passwords and keys", "masked")

# It starts with a literal, which makes the search of a large file many times faster.
_RECORDED_ASSIGNMENT = re.compile(
    rb"=(?:(?<=KEY=)|(?<=TOKEN=)|(?<=SECRET=)|(?<=PASSWORD=)|(?<=PASS=))"
    rb"""(?:\\*["'])?(?!\$)([^\s\\"'`<>()\[\]{},;]{8,500}+)(?![(\[])"""
)
# These search lower-case text. The same syntax is common in code, so a value must mix letters and
# digits, and must not look like an expression.
_LITERAL_VALUE = rb"(?![$_]|\w+\.[a-z_])([^\s\\\"'`<>()\[\]{},;]{8,500}+)(?![(\[])"
_RECORDED_SETTINGS = (
    *(
        re.compile(name + rb"""(?:\\*["'])? {0,20}[=:] {0,20}(?:\\*["'])?""" + _LITERAL_VALUE)
        for name in (b"password", b"secret(?:_?key)?", b"token", b"api[_-]?key")
    ),
    re.compile(rb"://[\w.-]{0,100}:(?![$%])([^\s\\\"/<>{}]{8,500})@"),
)


def create_mask(
    peer: LocalPeer, top: str, session_files: Iterable[FilePart] = ()
) -> Callable[[str], str]:
    """Return a function that removes secrets, and makes paths relative to a working tree.

    Raises:
        SomaError: The session's files have more than `MAX_SECRETS`.
        OSError: One of them cannot be read.
    """
    values = set()
    for value in filter(is_distinctive, chain(*map(_list_recorded_values, session_files))):
        values.add(value)
        if len(values) > MAX_SECRETS:
            raise SomaError("it has too many secrets to mask")
    detector = SecretDetector(peer, [top], values=values, includes_settings=True)
    tops = "|".join(map(re.escape, (os.path.realpath(top), os.path.abspath(top))))
    top_pattern = re.compile(rf"(?:{tops})(?:([/\\])(?=[\w.])|(?![\w-]|\.\w))")

    def mask(text: str) -> str:
        text = top_pattern.sub(lambda match: "" if match[1] else ".", detector.mask(text))
        return mask_home_directory(text).encode(errors="replace").decode()

    return mask


def _list_recorded_values(part: FilePart) -> Iterator[str]:
    """Yield values that the session saw, whose file may be elsewhere or may have changed."""
    for line in read_lines(part):
        for value in _RECORDED_ASSIGNMENT.findall(line):
            yield value.decode(errors="replace")
        lowered = line.lower()
        for pattern in _RECORDED_SETTINGS:
            for match in pattern.finditer(lowered):
                if re.search(rb"\d", match[1]) and re.search(rb"[a-z]", match[1]):
                    yield line[match.start(1) : match.end(1)].decode(errors="replace")
