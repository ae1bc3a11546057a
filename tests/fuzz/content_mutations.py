"""Mutations of the bytes of one file: blind ones, and ones that know JSON.

Each takes the bytes and chance and returns other bytes (the same ones where nothing could be
changed). None of them can sign.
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
    """One bit."""
    if not data:
        return b"\x01"
    at = rng.randrange(len(data))
    return data[:at] + bytes([data[at] ^ (1 << rng.randrange(8))]) + data[at + 1 :]


def change_bytes(data: bytes, rng: Random) -> bytes:
    """A few bytes, some of them to others that a document is made of."""
    changed = bytearray(data or b"x")
    for _ in range(rng.randint(1, 8)):
        at = rng.randrange(len(changed))
        changed[at] = rng.choice([rng.randrange(256), *b'{}[],:"\\0987truefalsn-eE. '])
    return bytes(changed)


def drop_suffix(data: bytes, rng: Random) -> bytes:
    """A beginning, as a torn write leaves it."""
    return data[: rng.randrange(len(data) + 1)] if data else b""


def drop_prefix(data: bytes, rng: Random) -> bytes:
    """An end."""
    return data[rng.randrange(len(data) + 1) :]


def drop_middle(data: bytes, rng: Random) -> bytes:
    """A part is missing."""
    low, high = sorted(rng.choices(range(len(data) + 1), k=2))
    return data[:low] + data[high:]


def repeat_part(data: bytes, rng: Random) -> bytes:
    """A part stands there twice."""
    low, high = sorted(rng.choices(range(len(data) + 1), k=2))
    return data[:high] + data[low:]


def append_junk(data: bytes, rng: Random) -> bytes:
    """Something behind the end."""
    return data + rng.choice([b"\n", b" ", b"\0", b"{}", b"]", b"garbage", data, b"\r\n" * 3])


def prepend_junk(data: bytes, rng: Random) -> bytes:
    """Something before the beginning, byte order marks among it."""
    marks = [b"\xef\xbb\xbf", b"\xff\xfe", b" ", b"\n", b"\0", b"[", b")]}'\n", b"/**/"]
    return rng.choice(marks) + data


def change_encoding(data: bytes, rng: Random) -> bytes:
    """The same text in another encoding."""
    text = data.decode("utf-8", "replace")
    return text.encode(rng.choice(["utf-16", "utf-16-le", "utf-32", "utf-7", "utf-8-sig"]))


def insert_invalid_bytes(data: bytes, rng: Random) -> bytes:
    """Bytes that are no UTF-8, or that do something to a terminal or a C string."""
    at = rng.randrange(len(data) + 1)
    odd = [b"\xff", b"\xc0\xaf", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", b"\0", b"\x1b[2J", b"\r"]
    return data[:at] + rng.choice(odd) + data[at:]


def make_empty(data: bytes, rng: Random) -> bytes:
    """Nothing, as after a power cut."""
    return b""


def fill_with_nuls(data: bytes, rng: Random) -> bytes:
    """Only NULs, or NULs from somewhere on, as some file systems leave it."""
    at = rng.choice([0, rng.randrange(len(data) + 1)])
    return data[:at] + b"\0" * (len(data) - at)


def randomize_bytes(data: bytes, rng: Random) -> bytes:
    """Random bytes of the same length."""
    return rng.randbytes(len(data))


def make_oversized(data: bytes, rng: Random) -> bytes:
    """Larger than any document may be."""
    return data + b" " * (limits.steward_bytes_max + 5_000)


def make_parser_bomb(data: bytes, rng: Random) -> bytes:
    """Small to store, expensive to think about."""
    deep = rng.choice([17, 500, 60_000])
    return rng.choice(
        [
            b"[" * deep,
            b"[" * deep + b"]" * deep,
            b'{"a":' * deep + b"1" + b"}" * deep,
            b'{"items":[],"signatures":[],"signed":' + b"9" * deep + b"}",
            b"1e999999",
            b"-0",
            b'"' + b"\\u0000" * (deep // 8) + b'"',
            b"NaN",
            b"[" + b"0," * (deep // 2) + b"0]",
        ]
    )


# ------------------------------------------------------------------------------- what knows JSON


def _list_locations(value: Any) -> list[tuple[Any, Any]]:
    """(container, key) of everything in a JSON value."""
    found: list[tuple[Any, Any]] = []
    left = [value]
    while left:
        one = left.pop()
        inside: list[tuple[Any, Any]] = []
        if isinstance(one, dict):
            inside = list(one.items())
        elif isinstance(one, list):
            inside = list(enumerate(one))
        found += [(one, key) for key, _ in inside]
        left += [child for _, child in inside]
    return found


def make_json_mutation(change: Callable[[Any, Any, Random], None]) -> Mutation:
    """A mutation that changes one place of the value, and writes it as canonically as it can."""

    def mangle(data: bytes, rng: Random) -> bytes:
        try:
            value = canonical.decode(data)
        except RuleError:
            return data
        places = _list_locations(value)
        if not places:
            return data
        change(*rng.choice(places), rng)
        try:
            return canonical.encode(value)
        except (ValueError, TypeError, RuleError):
            return json.dumps(value, separators=(",", ":"), sort_keys=True).encode(
                "utf-8", "surrogatepass"
            )

    return mangle


def _change_value(container: Any, key: Any, rng: Random) -> None:
    old = container[key]
    if isinstance(old, bool):
        container[key] = not old
    elif isinstance(old, int):
        step = rng.choice([1, -1, 1_000, 2**53, -(2**53), 2**63, 10**400, -old])
        container[key] = old + step
    elif isinstance(old, str) and old:
        at = rng.randrange(len(old))
        other = rng.choice(["a", "A", "b", "0", "_", "-", "@", ".", "/", "\0", "é", "\ud800"])
        shifted = old[1:] + old[0]
        container[key] = rng.choice(
            [old[:at] + other + old[at + 1 :], old + other, old[:at], shifted]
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
    value = rng.choice([None, 1, "x", [], container[key]])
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
    """Items struck out of a page (`null`), under its true signature."""
    try:
        value = canonical.decode(data)
        items = value["items"]
        for at in rng.sample(range(len(items)), rng.randint(1, len(items))):
            items[at] = None
        return canonical.encode(value)
    except (RuleError, KeyError, TypeError, ValueError):
        return data


def encode_noncanonically(data: bytes, rng: Random) -> bytes:
    """The same value in a spelling that is not the canonical one."""
    try:
        value = canonical.decode(data)
    except RuleError:
        return data
    how = rng.randrange(5)
    if how == 0:
        return json.dumps(value, sort_keys=True).encode()
    if how == 1 and isinstance(value, dict):
        return json.dumps(dict(reversed(list(value.items()))), separators=(",", ":")).encode()
    if how == 2:
        return json.dumps(value, separators=(",", ":"), sort_keys=True, indent=1).encode()
    text = data.decode()
    if how == 3:
        at = rng.choice([n for n, char in enumerate(text) if char.isalpha()])
        return (text[:at] + f"\\u{ord(text[at]):04x}" + text[at + 1 :]).encode()
    form = rng.choice(["NFD", "NFKC", "NFKD"])
    changed = unicodedata.normalize(form, text)  # type: ignore[arg-type]
    return changed.encode() if changed != text else text.replace("0", "0.0", 1).encode()


def duplicate_key(data: bytes, rng: Random) -> bytes:
    """One key twice: readers that take the first and those that take the last would differ."""
    text = data.decode("utf-8", "replace")
    starts = [n for n, char in enumerate(text) if char == "{"]
    if not starts:
        return data
    at = rng.choice(starts)
    end = text.find('":', at)
    if end < 0:
        return data
    again = text[at + 1 : end] + '":' + rng.choice(["null", "1", '"x"', "[]", "{}"])
    first = rng.random() < 0.5
    if first:
        return (text[: at + 1] + again + "," + text[at + 1 :]).encode("utf-8", "surrogatepass")
    close = text.find("}", at)
    return (text[:close] + "," + again + text[close:]).encode("utf-8", "surrogatepass")


BYTE_MUTATIONS: dict[str, Mutation] = {
    "one bit flipped": flip_bit,
    "bytes changed": change_bytes,
    "truncated": drop_suffix,
    "beginning lost": drop_prefix,
    "part lost": drop_middle,
    "part doubled": repeat_part,
    "something behind it": append_junk,
    "something before it, BOM": prepend_junk,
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
    "JSON: a member dropped": make_json_mutation(_drop_field),
    "JSON: a member added": make_json_mutation(_add_field),
    "JSON: null in its place": make_json_mutation(_set_null),
    "JSON: nested deeper": make_json_mutation(_nest_value),
    "JSON: two members exchanged": make_json_mutation(_swap_values),
    "JSON: spelled otherwise": encode_noncanonically,
    "JSON: a key twice": duplicate_key,
    "items struck out": null_page_items,
}
