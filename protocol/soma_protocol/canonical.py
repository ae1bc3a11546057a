"""Canonical JSON, and the three spellings of bytes as text that the wire uses.

Canonical is RFC 8785 restricted to what every language spells alike: object keys are ASCII, there
are no floats, integers lie within ±(2^53−1), nesting is bounded. Under these restrictions orjson's
sorted output *is* the canonical form (a property test holds it against the `rfc8785` package).
`decode` accepts exactly the bytes that `encode` would write, so a value has one spelling, a hash
of the bytes is a hash of the value, and re-encoding part of a document gives what was signed.

No Unicode normalisation: two spellings of "é" are two texts. What this module does *not* do: it
does not limit sizes (whoever reads the file did) and does not know what a document means.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from typing import Any

import orjson

from soma_protocol import limits
from soma_protocol.errors import RuleError

# OPT_STRICT_INTEGER is the ±(2^53−1) check, in C. orjson would also write dates, dataclasses and
# subclasses; `_check` lets none of them through.
_DUMP_OPTIONS = orjson.OPT_SORT_KEYS | orjson.OPT_STRICT_INTEGER
_SCALAR_TYPES = frozenset((str, int, bool, type(None)))
_CONTAINER_TYPES = frozenset((dict, list, tuple))

_TO_URLSAFE = bytes.maketrans(b"+/", b"-_")
_FROM_URLSAFE = bytes.maketrans(b"-_", b"+/")

_BASE32_ALPHABET = (
    b"abcdefghijklmnopqrstuvwxyz234567" * 8
)  # a table for every byte, of which 0 to 31 occur
_BASE32_BLOCK_BYTES = 20  # bytes, of 32 letters


def _half_masks(group_size: int) -> tuple[int, int]:
    """The lower half of every so many letters of a block, then the upper one, as masks of bits."""
    half = group_size // 2
    lower = sum(((1 << 5 * half) - 1) << 8 * at for at in range(0, 32, group_size))
    return lower, lower << 5 * half


(_low32, _high32), (_low16, _high16), (_low8, _high8), (_low4, _high4), (_low2, _high2) = map(
    _half_masks, (32, 16, 8, 4, 2)
)


def encode(value: Any) -> bytes:
    """The canonical bytes of `value`; tuples are written as arrays.

    Raises ValueError for what has no canonical form: that is our own mistake, not a peer's.
    """
    try:
        _check_structure(value)
        return encode_unchecked(value)
    except (RuleError, TypeError) as fault:
        raise ValueError(f"no canonical JSON: {fault}") from fault


def encode_unchecked(value: Any) -> bytes:
    """`encode` of what `decode` returned, or of a part of it: nothing is left to be checked."""
    # A copy: what orjson returns holds on to the 8 KB and more that it was written into.
    return b"%b" % orjson.dumps(value, option=_DUMP_OPTIONS)


def decode(data: bytes) -> Any:
    """The value whose canonical bytes are exactly `data`; RuleError CANON-1 … CANON-6 otherwise."""
    try:
        value = orjson.loads(data)
    except ValueError as fault:
        raise RuleError("CANON-1", f"not JSON in UTF-8: {fault}") from fault
    _check_structure(
        value
    )  # before encoding again: orjson's encoder has a nesting limit of its own
    try:
        again = orjson.dumps(value, option=_DUMP_OPTIONS)
    except TypeError as fault:
        raise RuleError("CANON-3", "an integer lies outside ±(2^53-1)") from fault
    if again != data:
        raise RuleError("CANON-6", _describe_difference(data, again))
    return value


def _check_structure(value: Any) -> None:
    """Refuse floats, non-ASCII keys and deep nesting; level by level, so depth costs no stack."""
    level: list[Any] = [[value]]
    for _ in range(limits.depth_max + 1):
        below: list[Any] = []
        for node in level:
            members = node
            if type(node) is dict:
                if not "".join(node).isascii():
                    raise RuleError("CANON-4", "an object key is not ASCII")
                members = node.values()
            for member in members:
                kind = type(member)
                if kind not in _SCALAR_TYPES:
                    if kind not in _CONTAINER_TYPES:
                        raise _unsupported_type_error(kind)
                    below.append(member)
        if not below:
            return
        level = below
    raise RuleError("CANON-5", f"nested more than {limits.depth_max} deep")


def _unsupported_type_error(kind: type) -> Exception:
    if kind is float:  # orjson reads integers over 64 bits as floats, too
        return RuleError("CANON-2", "a number has a fraction, an exponent or over 64 bits")
    return TypeError(f"{kind.__name__} is not a JSON type")


def _describe_difference(data: bytes, expected: bytes) -> str:
    """Where two unequal spellings part; the shorter may be the beginning of the longer."""
    pairs = enumerate(zip(data, expected, strict=False))
    at = next((at for at, (ours, theirs) in pairs if ours != theirs), min(len(data), len(expected)))
    return f"not the canonical spelling from byte {at} on (order, spaces, escapes or a key twice)"


def encode_base64(data: bytes) -> str:
    """Unpadded base64url (RFC 4648 §5): keys and signatures."""
    return b2a_base64(data, newline=False).translate(_TO_URLSAFE).rstrip(b"=").decode("ascii")


def decode_base64(text: str, length: int) -> bytes:
    """The `length` bytes whose only spelling is `text`; RuleError CANON-7 otherwise."""
    if len(text) != (length * 8 + 5) // 6:
        raise RuleError("CANON-7", f"{len(text)} characters cannot be {length} bytes of base64url")
    try:
        data = a2b_base64(text.encode("ascii").translate(_FROM_URLSAFE) + b"=" * (-len(text) % 4))
    except ValueError as fault:
        raise RuleError("CANON-7", f"not base64url: {fault}") from fault
    if encode_base64(data) != text:  # foreign characters, or bits beyond the last byte
        raise RuleError("CANON-7", f"not the one base64url spelling of {length} bytes")
    return data


def encode_base32(data: bytes) -> str:
    """Unpadded lower-case base32 (RFC 4648 §6): ids and fingerprints."""
    if len(data) > _BASE32_BLOCK_BYTES:
        return encode_base32(data[:_BASE32_BLOCK_BYTES]) + encode_base32(data[_BASE32_BLOCK_BYTES:])
    # Five bits are a letter. All of them get a byte of their own in five steps: the upper half
    # moves up, then that of each half, and so on; several times the speed of the standard library.
    bits = int.from_bytes(data, "big") << 8 * (_BASE32_BLOCK_BYTES - len(data))
    bits = bits & _low32 | (bits & _high32) << 48
    bits = bits & _low16 | (bits & _high16) << 24
    bits = bits & _low8 | (bits & _high8) << 12
    bits = bits & _low4 | (bits & _high4) << 6
    bits = bits & _low2 | (bits & _high2) << 3
    text = bits.to_bytes(32, "big").translate(_BASE32_ALPHABET)
    return text[: (len(data) * 8 + 4) // 5].decode("ascii")


def sha256_hex(data: bytes) -> str:
    """SHA-256 as 64 lower-case hexadecimal digits."""
    from hashlib import sha256  # with OpenSSL, which whoever only looks at mail need not load

    return sha256(data).hexdigest()
