"""Canonical JSON, and the base64, base32 and hex encodings of the wire format.

Canonical JSON is RFC 8785, restricted to values that every language serializes identically: ASCII
object keys, no floats, integers within ±(2^53−1) and bounded nesting. Under these restrictions
orjson's sorted output is the canonical form, which a property test checks against the `rfc8785`
package.

`decode` accepts exactly the bytes that `encode` would write. A value therefore has one encoding and
one hash, and re-encoding part of a document reproduces the signed bytes. Unicode is not normalized,
so the two encodings of "é" are different texts. Callers enforce size limits.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from typing import Any

import orjson

from soma_protocol import limits
from soma_protocol.errors import RuleError

# OPT_STRICT_INTEGER checks the integer range in C. orjson would also serialize dates, dataclasses
# and subclasses, which `_check_structure` rejects.
_DUMP_OPTIONS = orjson.OPT_SORT_KEYS | orjson.OPT_STRICT_INTEGER
_SCALAR_TYPES = frozenset((str, int, bool, type(None)))
_CONTAINER_TYPES = frozenset((dict, list, tuple))

_TO_URLSAFE = bytes.maketrans(b"+/", b"-_")
_FROM_URLSAFE = bytes.maketrans(b"-_", b"+/")

# `bytes.translate` needs 256 entries, although only the values 0 to 31 occur.
_BASE32_ALPHABET = b"abcdefghijklmnopqrstuvwxyz234567" * 8
_BASE32_BLOCK_BYTES = 20  # One block encodes to 32 characters.


def _half_masks(group_size: int) -> tuple[int, int]:
    """Return bit masks for the lower and upper half of each group of base32 digits."""
    half = group_size // 2
    lower = sum(((1 << 5 * half) - 1) << 8 * start for start in range(0, 32, group_size))
    return lower, lower << 5 * half


(_low32, _high32), (_low16, _high16), (_low8, _high8), (_low4, _high4), (_low2, _high2) = map(
    _half_masks, (32, 16, 8, 4, 2)
)


def encode(value: Any) -> bytes:
    """Serialize a value as canonical JSON. Tuples become arrays.

    Raises:
        ValueError: The value has no canonical form, which indicates a bug in the caller.
    """
    try:
        _check_structure(value)
        return encode_unchecked(value)
    except (RuleError, TypeError) as error:
        raise ValueError(f"cannot encode as canonical JSON: {error}") from error


def encode_unchecked(value: Any) -> bytes:
    """Serialize a value that `decode` returned, or a part of it, without validating it again."""
    # Copy the result, because orjson's own keeps a buffer of at least 8 KB alive.
    return b"%b" % orjson.dumps(value, option=_DUMP_OPTIONS)


def decode(data: bytes) -> Any:
    """Parse canonical JSON, rejecting any other encoding of the same value.

    Raises:
        RuleError: The bytes are not canonical JSON (CANON-1 to CANON-6).
    """
    try:
        value = orjson.loads(data)
    except ValueError as error:
        raise RuleError("CANON-1", f"not valid UTF-8 JSON: {error}") from error
    # Check before re-encoding, because orjson's encoder has its own nesting limit.
    _check_structure(value)
    try:
        reencoded = orjson.dumps(value, option=_DUMP_OPTIONS)
    except TypeError as error:
        raise RuleError("CANON-3", "an integer is outside the range ±(2^53-1)") from error
    if reencoded != data:
        raise RuleError("CANON-6", _describe_difference(data, reencoded))
    return value


def _check_structure(value: Any) -> None:
    """Reject floats, non-ASCII keys and deep nesting, breadth first so as to use no stack."""
    level: list[Any] = [[value]]
    for _ in range(limits.depth_max + 1):
        next_level: list[Any] = []
        for node in level:
            children = node
            if type(node) is dict:
                if not "".join(node).isascii():
                    raise RuleError("CANON-4", "an object key is not ASCII")
                children = node.values()
            for child in children:
                child_type = type(child)
                if child_type not in _SCALAR_TYPES:
                    if child_type not in _CONTAINER_TYPES:
                        raise _unsupported_type_error(child_type)
                    next_level.append(child)
        if not next_level:
            return
        level = next_level
    raise RuleError("CANON-5", f"JSON is nested more than {limits.depth_max} levels deep")


def _unsupported_type_error(value_type: type) -> Exception:
    if value_type is float:  # orjson also parses integers over 64 bits as floats.
        return RuleError("CANON-2", "a number has a fraction, an exponent or over 64 bits")
    return TypeError(f"{value_type.__name__} is not a JSON type")


def _describe_difference(data: bytes, expected: bytes) -> str:
    """Describe the first byte at which the input differs from its canonical form."""
    pairs = enumerate(zip(data, expected, strict=False))
    offset = next(
        (offset for offset, (actual_byte, expected_byte) in pairs if actual_byte != expected_byte),
        min(len(data), len(expected)),
    )
    return f"not canonical JSON from byte {offset} (key order, spaces, escapes or a duplicate key)"


def encode_base64(data: bytes) -> str:
    """Encode bytes as unpadded base64url (RFC 4648 §5), the format of keys and signatures."""
    return b2a_base64(data, newline=False).translate(_TO_URLSAFE).rstrip(b"=").decode("ascii")


def decode_base64(text: str, length: int | None = None) -> bytes:
    """Decode unpadded base64url, into exactly `length` bytes if that is given.

    Raises:
        RuleError: The text is not the canonical encoding of that many bytes (CANON-7).
    """
    if length is None:
        length = len(text) * 3 // 4
    if len(text) != (length * 8 + 5) // 6:
        raise RuleError("CANON-7", f"{len(text)} base64url characters cannot encode {length} bytes")
    try:
        data = a2b_base64(text.encode("ascii").translate(_FROM_URLSAFE) + b"=" * (-len(text) % 4))
    except ValueError as error:
        raise RuleError("CANON-7", f"invalid base64url: {error}") from error
    if encode_base64(data) != text:  # This catches invalid characters and nonzero trailing bits.
        raise RuleError("CANON-7", f"not the canonical base64url encoding of {length} bytes")
    return data


def encode_base32(data: bytes) -> str:
    """Encode bytes as unpadded lower-case base32 (RFC 4648 §6), the format of ids."""
    if len(data) > _BASE32_BLOCK_BYTES:
        return encode_base32(data[:_BASE32_BLOCK_BYTES]) + encode_base32(data[_BASE32_BLOCK_BYTES:])
    # Spread the 5-bit digits to one byte each by shifting the upper half of ever smaller groups.
    # This is several times faster than the standard library.
    bits = int.from_bytes(data, "big") << 8 * (_BASE32_BLOCK_BYTES - len(data))
    bits = bits & _low32 | (bits & _high32) << 48
    bits = bits & _low16 | (bits & _high16) << 24
    bits = bits & _low8 | (bits & _high8) << 12
    bits = bits & _low4 | (bits & _high4) << 6
    bits = bits & _low2 | (bits & _high2) << 3
    text = bits.to_bytes(32, "big").translate(_BASE32_ALPHABET)
    return text[: (len(data) * 8 + 4) // 5].decode("ascii")


def sha256_hex(data: bytes) -> str:
    """Return the SHA-256 hash of the data as 64 lower-case hexadecimal digits."""
    from hashlib import sha256  # Deferred: it loads OpenSSL, which `peer inbox` does not need.

    return sha256(data).hexdigest()
