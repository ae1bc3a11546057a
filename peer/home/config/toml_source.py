"""Read a TOML file that a person has written, and word its errors.

Every error has the form `FILE, line N: KEY: PROBLEM; FIX`. No error quotes a value, because it may
be a secret. `peer.home.config.toml_model` checks the parsed values with a pydantic model. This
module does not import pydantic, since every command reads `settings.toml` through it.
"""

from __future__ import annotations

import re
import tomllib
import unicodedata
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from peer.home.config.toml_lines import KeyPath, find_line, find_unparsed_line, scan_tokens
from peer.platform.encoding import decode_bytes
from soma_protocol.errors import UsageError

MAX_TOML_BYTES = 1 << 20
MAX_TOML_DEPTH = 32  # The levels of tables, lists and dotted keys.
BACKSLASH_REMEDY = r"put a Windows path in single quotes, as in 'C:\Users\ann'"
_BACKSLASH = "a backslash in double quotes starts an escape", BACKSLASH_REMEDY
_TOO_DEEP = f"it is nested too deeply, over {MAX_TOML_DEPTH} levels", "remove some levels"
_NULL = "the value contains a null character", "remove it"
_UNCLOSED_TEXT = "a text has no closing quote", 'add it, or put a text of several lines in """'
_UNCLOSED_LIST = "a list or table lacks a comma or its closing bracket", "add it"
_DECIMAL_COMMA = "a number has a comma", "write it as 2.50 or 1000, with a decimal point only"
_MIXED_LIST = (
    "the key is defined twice",
    "define the key once: as a list in brackets, or with [[tables]], but not both",
)
_UNQUOTED = (
    "the value is missing, or is a text without quotes",
    'write a text as "6h", a number as 2.50, and a choice as true or false',
)
# A pattern for tomllib's message, one for the line, and the problem with its fix.
_CAUSES = (
    ("", r"^\s*(```|~~~)", ("it has the fence of a Markdown block", "remove both such lines")),
    ("", "^(<{7}|={7}|>{7})", ("it has the marker of a merge conflict", "keep one version")),
    ("immutable namespace", "", _MIXED_LIST),
    ("^Cannot |^Duplicate ", "", ("the key or table is defined twice", "keep one of them")),
    ("^Unescaped|^Invalid hex|^Escaped", "", _BACKSLASH),
    ("", r"=\s*[-+]?[\d.]+,\d+\s*(?:[,}#]|$)", _DECIMAL_COMMA),
    ("^Unclosed", "", _UNCLOSED_LIST),
    ("^Invalid value", "", _UNQUOTED),
    ("^Expected newline", r"^[^=]*=\s*[-+\d]", _UNQUOTED),
)
_NULL_ESCAPE = r"\\(?:x00|u0000|U00000000)"
_CURLY_QUOTE = "[\u2018-\u201f\xab\xbb\u2039\u203a\uff02]"
# These escapes are valid, but they turn a path such as "C:\temp\new" into control characters. A
# text may have tabs and line breaks, so those count only after the start of a path.
_ESCAPE_IN_PATH = (
    r"\\[bf]|\\[re][a-z]"
    r"""|^"+(?:[A-Za-z]:|\.\.?|~|\0[\w.-]+)\\[tn][a-z]"""
    r"|\b[A-Za-z]:(?:\\n[\w.-]+)*\\t[a-z]"
)


class FieldError(UsageError, ValueError):
    """A value in a file is invalid. As a `ValueError`, it can leave a pydantic validator.

    Attributes:
        location: The keys and indices that lead from the checked value to the mistake.
    """

    def __init__(self, problem: str, remedy: str = "", location: KeyPath = ()) -> None:
        super().__init__(problem, remedy)
        self.location = location


def read_source(path: str, max_bytes: int = MAX_TOML_BYTES) -> str:
    """Return the text of a file, or raise `UsageError` if it is unreadable or too large."""
    try:
        with open(path, "rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        reason = error.strerror or error
        raise UsageError(f"cannot read {path} ({reason})", "correct the path") from error
    check_size(path, len(data), max_bytes)
    return decode_source(path, data)


def check_size(path: str, size_bytes: int, max_bytes: int = MAX_TOML_BYTES) -> None:
    """Raise `UsageError` if a file exceeds its limit."""
    if size_bytes > max_bytes:
        limit = f"{max_bytes >> 20} MiB" if max_bytes >> 20 else f"{max_bytes >> 10} KiB"
        raise UsageError(f"{path} is larger than {limit}", "move long texts into other files")


def decode_source(path: str, data: bytes) -> str:
    """Return a file's text with LF as its line ending, or raise as `decode_verbatim` does."""
    return decode_verbatim(path, data).replace("\r\n", "\n")


def decode_verbatim(path: str, data: bytes) -> str:
    """Return a file's text with its own line endings, and without a byte order mark.

    Raises:
        UsageError: The encoding is uncertain. A guess could change a path or a rule.
    """
    decoded = decode_bytes(data)
    if decoded.remark or decoded.is_binary:
        line = re.split("[\0\ufffd]", data.decode(errors="replace"), maxsplit=1)[0].count("\n") + 1
        raise UsageError(f"{path}, line {line}: the text is not UTF-8", "save the file as UTF-8")
    return decoded.text


def parse_toml(path: str, source: str, *, allows_controls: bool = False) -> dict[str, Any]:
    """Parse TOML text, or raise `UsageError` with the file's path, the line and the cause.

    Args:
        path: The file.
        source: Its text.
        allows_controls: Whether to accept the control characters that are probably mistakes. Text
            that is already in effect needs this, because it can no longer be corrected.
    """
    try:
        values = tomllib.loads(source)
    except tomllib.TOMLDecodeError as error:
        # An unclosed string or list is noticed only at the end of the file.
        line = error.lineno if error.pos < len(error.doc) else find_unparsed_line(source)
        problem, remedy = _explain_syntax_error(error)
        raise UsageError(f"{path}, line {line}: invalid TOML: {problem}", remedy) from error
    except (RecursionError, ValueError) as error:
        is_deep = isinstance(error, RecursionError)
        problem, remedy = _TOO_DEEP if is_deep else ("a number is too large", "shorten it")
        raise UsageError(f"{path}, line {find_unparsed_line(source)}: {problem}", remedy) from error
    with locate_errors(path, source):
        _check_depth(values, ())
    for token in scan_tokens(source) if "\\" in source and not allows_controls else ():
        escapes = token.text.replace("\\\\", "\0") if token.text[0] == '"' else ""
        for pattern, (problem, remedy) in ((_ESCAPE_IN_PATH, _BACKSLASH), (_NULL_ESCAPE, _NULL)):
            if re.search(pattern, escapes):
                raise UsageError(f"{path}, line {token.line + 1}: {problem}", remedy)
    return values


def format_place(path: str, source: str, *location: str | int) -> str:
    """Return the file and the line of a key, as every error about a TOML file begins."""
    return f"{path}, line {find_line(source, location)}"


@contextmanager
def locate_errors(path: str, source: str, *location: str | int) -> Iterator[None]:
    """Add the file, the line and the key to each `UsageError` of the block.

    Args:
        path: The file.
        source: Its text, or "" for values from elsewhere, whose errors get only the key.
        location: The keys and indices of the checked value. A `FieldError` adds its own.
    """
    try:
        yield
    except UsageError as error:
        location += error.location if isinstance(error, FieldError) else ()
        place = f"{path}, line {find_line(source, location)}" if source else ""
        key = ".".join(part for part in location if isinstance(part, str))[:80]
        key = key if key.isprintable() else ascii(key)
        raise UsageError(
            ": ".join(filter(None, [place, key, error.problem])), error.remedy
        ) from error


@contextmanager
def locate_field(*location: str | int) -> Iterator[None]:
    """Turn each `UsageError` of the block into a `FieldError` at or below a location."""
    try:
        yield
    except UsageError as error:
        location += error.location if isinstance(error, FieldError) else ()
        raise FieldError(error.problem, error.remedy, location) from error


def suggest_key(key: str, known: Sequence[str]) -> str:
    """Return the fix for an unknown key."""
    from difflib import get_close_matches  # noqa: PLC0415 - every command loads this module

    similar = get_close_matches(key[:80].lower(), known, 1)
    return f"did you mean {similar[0]}?" if similar else f"use {', '.join(known)}"


def find_stray_character(text: str) -> tuple[str, str] | None:
    """Return the problem and the fix if a text has a curly quote or an invisible character."""
    for char in text:
        if re.match(_CURLY_QUOTE, char):
            return f"it has a curly quote ({char})", 'use straight quotes (")'
        if not char.isprintable() and char not in "\t\n":
            kind = unicodedata.name(char, "control character").lower()
            remedy = "type a plain space in its place" if char.isspace() else "remove it"
            return f"it has an invisible {kind} (U+{ord(char):04X})", remedy
    return None


def _check_depth(value: Any, location: KeyPath) -> None:
    if len(location) > MAX_TOML_DEPTH:
        raise FieldError(*_TOO_DEEP, location)
    if isinstance(value, dict | list):
        for key, child in value.items() if isinstance(value, dict) else enumerate(value):
            _check_depth(child, (*location, key))


def _explain_syntax_error(error: tomllib.TOMLDecodeError) -> tuple[str, str]:
    """Return the cause and the fix of an error, for which tomllib names only the symptom."""
    before = error.doc[: error.pos].rpartition("\n")[2][-200:]
    after = error.doc[error.pos :].partition("\n")[0][:200]
    is_unclosed = not after and re.match("Illegal|Unterminated|Found|Expected \"'", error.msg)
    if after.startswith("\r"):
        return "a line ends with a lone carriage return", "save the file with LF or CRLF endings"
    if stray := find_stray_character(before if is_unclosed else after[:1]):
        return stray
    if is_unclosed:
        return _BACKSLASH if before.endswith('\\"') else _UNCLOSED_TEXT
    if error.pos == len(error.doc) and not before:
        return _UNCLOSED_LIST
    for message, line, explanation in _CAUSES:
        if re.search(message, error.msg) and re.search(line, before + after):
            return explanation
    return error.msg[:1].lower() + error.msg[1:], "correct that line"
