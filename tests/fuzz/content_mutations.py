"""Byte-level and JSON-aware mutations of the content of one file.

Each mutation takes the bytes and a random generator and returns new bytes, or the same bytes if it
does not apply. None of them signs anything.
"""

from __future__ import annotations

import json
import unicodedata
from collections.abc import Callable
from random import Random
from typing import Any

from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError

Mutation = Callable[[bytes, Random], bytes]


def flip_bit(data: bytes, rng: Random) -> bytes:
    """Flip one random bit."""
    if not data:
        return b"\x01"
    offset = rng.randrange(len(data))
    return data[:offset] + bytes([data[offset] ^ (1 << rng.randrange(8))]) + data[offset + 1 :]


def change_bytes(data: bytes, rng: Random) -> bytes:
    """Overwrite up to eight bytes, often with JSON syntax characters."""
    changed = bytearray(data or b"x")
    for _ in range(rng.randint(1, 8)):
        offset = rng.randrange(len(changed))
        changed[offset] = rng.choice([rng.randrange(256), *b'{}[],:"\\0987truefalsn-eE. '])
    return bytes(changed)


def drop_suffix(data: bytes, rng: Random) -> bytes:
    """Truncate the data at a random position, as a torn write does."""
    return data[: rng.randrange(len(data) + 1)] if data else b""


def drop_prefix(data: bytes, rng: Random) -> bytes:
    """Remove a random number of leading bytes."""
    return data[rng.randrange(len(data) + 1) :]


def drop_middle(data: bytes, rng: Random) -> bytes:
    """Remove a random range of bytes."""
    low, high = sorted(rng.choices(range(len(data) + 1), k=2))
    return data[:low] + data[high:]


def repeat_part(data: bytes, rng: Random) -> bytes:
    """Duplicate a random range of bytes in place."""
    low, high = sorted(rng.choices(range(len(data) + 1), k=2))
    return data[:high] + data[low:]


def append_junk(data: bytes, rng: Random) -> bytes:
    """Append whitespace, garbage or a second copy of the data."""
    return data + rng.choice([b"\n", b" ", b"\0", b"{}", b"]", b"garbage", data, b"\r\n" * 3])


def prepend_junk(data: bytes, rng: Random) -> bytes:
    """Prepend a byte order mark or other junk."""
    marks = [b"\xef\xbb\xbf", b"\xff\xfe", b" ", b"\n", b"\0", b"[", b")]}'\n", b"/**/"]
    return rng.choice(marks) + data


def change_encoding(data: bytes, rng: Random) -> bytes:
    """Re-encode the text in an encoding other than plain UTF-8."""
    text = data.decode("utf-8", "replace")
    return text.encode(rng.choice(["utf-16", "utf-16-le", "utf-32", "utf-7", "utf-8-sig"]))


def insert_invalid_bytes(data: bytes, rng: Random) -> bytes:
    """Insert invalid UTF-8, a NUL or a terminal control sequence."""
    offset = rng.randrange(len(data) + 1)
    sequences = [
        b"\xff",
        b"\xc0\xaf",
        b"\xed\xa0\x80",
        b"\xf4\x90\x80\x80",
        b"\0",
        b"\x1b[2J",
        b"\r",
    ]
    return data[:offset] + rng.choice(sequences) + data[offset:]


def make_empty(data: bytes, rng: Random) -> bytes:
    """Return empty content, as a power cut can leave behind."""
    return b""


def fill_with_nuls(data: bytes, rng: Random) -> bytes:
    """Replace all of the data, or its tail, with NULs, as some file systems do after a crash."""
    offset = rng.choice([0, rng.randrange(len(data) + 1)])
    return data[:offset] + b"\0" * (len(data) - offset)


def randomize_bytes(data: bytes, rng: Random) -> bytes:
    """Replace the data with random bytes of the same length."""
    return rng.randbytes(len(data))


def make_oversized(data: bytes, rng: Random) -> bytes:
    """Pad the data beyond the size limit of every document type."""
    return data + b" " * (limits.steward_bytes_max + 5_000)


def make_parser_bomb(data: bytes, rng: Random) -> bytes:
    """Return a small input that is expensive to parse, such as deeply nested JSON."""
    size = rng.choice([17, 500, 60_000])
    return rng.choice(
        [
            b"[" * size,
            b"[" * size + b"]" * size,
            b'{"a":' * size + b"1" + b"}" * size,
            b'{"items":[],"signatures":[],"signed":' + b"9" * size + b"}",
            b"1e999999",
            b"-0",
            b'"' + b"\\u0000" * (size // 8) + b'"',
            b"NaN",
            b"[" + b"0," * (size // 2) + b"0]",
        ]
    )


# ------------------------------------------------------------------------------- JSON mutations


def list_locations(value: Any) -> list[tuple[Any, Any]]:
    """Return (container, key) for every element nested in a JSON value."""
    locations: list[tuple[Any, Any]] = []
    pending = [value]
    while pending:
        node = pending.pop()
        children: list[tuple[Any, Any]] = []
        if isinstance(node, dict):
            children = list(node.items())
        elif isinstance(node, list):
            children = list(enumerate(node))
        locations += [(node, key) for key, _ in children]
        pending += [child for _, child in children]
    return locations


def make_json_mutation(change: Callable[[Any, Any, Random], None]) -> Mutation:
    """Build a mutation that changes one random element and re-encodes the JSON canonically."""

    def mutate(data: bytes, rng: Random) -> bytes:
        try:
            value = canonical.decode(data)
        except RuleError:
            return data
        locations = list_locations(value)
        if not locations:
            return data
        change(*rng.choice(locations), rng)
        try:
            return canonical.encode(value)
        except ValueError, TypeError, RuleError:
            return json.dumps(value, separators=(",", ":"), sort_keys=True).encode(
                "utf-8", "surrogatepass"
            )

    return mutate


def _change_value(container: Any, key: Any, rng: Random) -> None:
    old = container[key]
    if isinstance(old, bool):
        container[key] = not old
    elif isinstance(old, int):
        step = rng.choice([1, -1, 1_000, 2**53, -(2**53), 2**63, 10**400, -old])
        container[key] = old + step
    elif isinstance(old, str) and old:
        offset = rng.randrange(len(old))
        other = rng.choice(["a", "A", "b", "0", "_", "-", "@", ".", "/", "\0", "é", "\ud800"])
        shifted = old[1:] + old[0]
        container[key] = rng.choice(
            [old[:offset] + other + old[offset + 1 :], old + other, old[:offset], shifted]
        )
    elif isinstance(old, list):
        container[key] = rng.choice([old[:-1], old[::-1], old + old[:1], [], old * 70])
    else:
        container[key] = {}


def _change_type(container: Any, key: Any, rng: Random) -> None:
    others: list[Any] = [
        None,
        True,
        0,
        -1,
        1.5,
        "",
        "x",
        [],
        {},
        [container[key]],
        {"a": container[key]},
    ]
    container[key] = rng.choice([*others, float("nan"), float("inf"), 1e300, str(container[key])])


def _drop_field(container: Any, key: Any, rng: Random) -> None:
    del container[key]


def _add_field(container: Any, key: Any, rng: Random) -> None:
    value: Any = rng.choice([None, 1, "x", [], container[key]])
    if isinstance(container, dict):
        container[rng.choice(["future", "aaa", "ä", "items", "head", "prev", "lifts", "heads"])] = (
            value
        )
    else:
        container.insert(rng.randrange(len(container) + 1), value)


def _set_null(container: Any, key: Any, rng: Random) -> None:
    container[key] = None


def _nest_value(container: Any, key: Any, rng: Random) -> None:
    for _ in range(rng.choice([3, 16, 200])):
        container[key] = [container[key]]


def _swap_values(container: Any, key: Any, rng: Random) -> None:
    keys = list(container) if isinstance(container, dict) else list(range(len(container)))
    other = rng.choice(keys)
    container[key], container[other] = container[other], container[key]


def null_page_items(data: bytes, rng: Random) -> bytes:
    """Replace some items of a page with null, keeping its genuine signature."""
    try:
        value = canonical.decode(data)
        items = value["items"]
        for offset in rng.sample(range(len(items)), rng.randint(1, len(items))):
            items[offset] = None
        return canonical.encode(value)
    except RuleError, KeyError, TypeError, ValueError:
        return data


def encode_noncanonically(data: bytes, rng: Random) -> bytes:
    """Encode the same JSON value in a non-canonical form."""
    try:
        value = canonical.decode(data)
    except RuleError:
        return data
    variant = rng.randrange(5)
    if variant == 0:
        return json.dumps(value, sort_keys=True).encode()
    if variant == 1 and isinstance(value, dict):
        return json.dumps(dict(reversed(list(value.items()))), separators=(",", ":")).encode()
    if variant == 2:
        return json.dumps(value, separators=(",", ":"), sort_keys=True, indent=1).encode()
    text = data.decode()
    if variant == 3 and (letters := [index for index, char in enumerate(text) if char.isalpha()]):
        offset = rng.choice(letters)
        return (text[:offset] + f"\\u{ord(text[offset]):04x}" + text[offset + 1 :]).encode()
    form = rng.choice(["NFD", "NFKC", "NFKD"])
    changed = unicodedata.normalize(form, text)  # type: ignore[arg-type]
    return changed.encode() if changed != text else text.replace("0", "0.0", 1).encode()


def duplicate_key(data: bytes, rng: Random) -> bytes:
    """Repeat a JSON key, so that first-wins and last-wins parsers would disagree."""
    text = data.decode("utf-8", "replace")
    starts = [index for index, char in enumerate(text) if char == "{"]
    if not starts:
        return data
    offset = rng.choice(starts)
    end = text.find('":', offset)
    if end < 0:
        return data
    duplicate = text[offset + 1 : end] + '":' + rng.choice(["null", "1", '"x"', "[]", "{}"])
    first = rng.random() < 0.5
    if first:
        return (text[: offset + 1] + duplicate + "," + text[offset + 1 :]).encode(
            "utf-8", "surrogatepass"
        )
    close = text.find("}", offset)
    return (text[:close] + "," + duplicate + text[close:]).encode("utf-8", "surrogatepass")


BYTE_MUTATIONS: dict[str, Mutation] = {
    "one bit flipped": flip_bit,
    "bytes changed": change_bytes,
    "truncated": drop_suffix,
    "beginning lost": drop_prefix,
    "part lost": drop_middle,
    "part duplicated": repeat_part,
    "junk appended": append_junk,
    "junk or BOM prepended": prepend_junk,
    "another encoding": change_encoding,
    "invalid UTF-8, NUL, ESC inside": insert_invalid_bytes,
    "emptied": make_empty,
    "NULs": fill_with_nuls,
    "random bytes": randomize_bytes,
    "oversized": make_oversized,
    "bomb: depth, digits, NaN": make_parser_bomb,
}

JSON_MUTATIONS: dict[str, Mutation] = {
    "JSON: a value changed": make_json_mutation(_change_value),
    "JSON: a type changed": make_json_mutation(_change_type),
    "JSON: a field dropped": make_json_mutation(_drop_field),
    "JSON: a field added": make_json_mutation(_add_field),
    "JSON: a value set to null": make_json_mutation(_set_null),
    "JSON: nested deeper": make_json_mutation(_nest_value),
    "JSON: two values swapped": make_json_mutation(_swap_values),
    "JSON: non-canonical encoding": encode_noncanonically,
    "JSON: a key duplicated": duplicate_key,
    "page items set to null": null_page_items,
}
