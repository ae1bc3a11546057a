"""Mutations that give a document a wrong, misplaced, malformed or missing signature."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.signing import Signer, pre_auth_encode

_GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493
SMALL_ORDER_POINTS = (
    bytes(32),
    b"\x01" + bytes(31),
    b"\xec" + b"\xff" * 30 + b"\x7f",
    bytes(31) + b"\x80",
    b"\xee" + b"\xff" * 30 + b"\x7f",
)

INSIDER = "core"  # The member that forges other members' documents.

Forgery = Callable[[dict[str, Any], Random, "AttackerKeys"], None]


class AttackerKeys:
    """An attacker's material: an unknown key, a member's key, a revoked key and documents."""

    def __init__(
        self, stranger: Signer, insider: Signer, compromised: Signer, documents: list[bytes]
    ):
        self.stranger = stranger
        self.insider = insider
        self.compromised = compromised
        self.documents = documents


def apply_forgery(forgery: Forgery, data: bytes, rng: Random, keys: AttackerKeys) -> bytes:
    """Apply a signature forgery to a document; return the data unchanged if it does not apply."""
    try:
        value = canonical.decode(data)
        value["signed"]["type"], value["signatures"][0]["key"]
        forgery(value, rng, keys)
        return canonical.encode(value)
    except RuleError, KeyError, TypeError, IndexError, ValueError, AttributeError:
        return data


def _sign_envelope(value: dict[str, Any], signer: Signer, key: str) -> None:
    message = pre_auth_encode(value["signed"]["type"], canonical.encode(value["signed"]))
    value["signatures"] = [{"key": key, "sig": canonical.encode_base64(signer.sign(message))}]


def _bump_number(value: dict[str, Any], rng: Random) -> None:
    """Usually increase a signed number, so that accepting the forgery would have an effect."""
    signed = value["signed"]
    numbers = [name for name, old in signed.items() if type(old) is int]
    if numbers and rng.random() < 0.7:
        signed[rng.choice(numbers)] += rng.choice([1, 1, 5, 1_000])


def _sign_as_stranger(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    _bump_number(value, rng)
    if "key" in value["signed"]:
        value["signed"]["key"] = keys.stranger.key
    _sign_envelope(value, keys.stranger, keys.stranger.key)


def _sign_as_stranger_with_owner_key(
    value: dict[str, Any], rng: Random, keys: AttackerKeys
) -> None:
    _bump_number(value, rng)
    _sign_envelope(value, keys.stranger, value["signatures"][0]["key"])


def _sign_as_insider(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Sign another member's or a steward's document with a member's key."""
    signed = value["signed"]
    owner = signed.get("author") if "reader" not in signed else signed["reader"]
    if INSIDER in (str(owner).partition("@")[0], signed.get("name")):
        raise ValueError  # Signing its own document would not be a forgery.
    _bump_number(value, rng)
    if "key" in value["signed"]:
        value["signed"]["key"] = keys.insider.key
    _sign_envelope(value, keys.insider, keys.insider.key)


def _sign_with_compromised_key(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Sign with a key that a steward has marked as compromised."""
    _bump_number(value, rng)
    if "key" in value["signed"]:
        value["signed"]["key"] = keys.compromised.key
    _sign_envelope(value, keys.compromised, keys.compromised.key)


def _change_document_type(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    type_names = (
        "page",
        "heartbeat",
        "receipt",
        "card",
        "root",
        "charter",
        "roster",
        "order",
        "head",
        "delegation",
        "revocation",
        "decision",
        "ballot",
        "request",
    )
    value["signed"]["type"] = f"soma/{rng.choice(type_names)}/{rng.choice([1, 1, 2])}"
    if rng.random() < 0.5:
        _sign_envelope(value, keys.insider, keys.insider.key)


def _copy_other_signature(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Attach the genuine signature of a different document."""
    other = canonical.decode(rng.choice(keys.documents))
    value["signatures"] = other["signatures"]


def _copy_other_head(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    other = canonical.decode(rng.choice(keys.documents))
    value["head"] = other.get("head", other["signed"].get("heads", [None])[0])


def _remove_signatures(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    value["signatures"] = rng.choice([[], None, {}, [{}], [None], "", [{"key": "", "sig": ""}]])


def _duplicate_signature(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    signature = value["signatures"][0]
    extra = {"key": keys.stranger.key, "sig": signature["sig"]}
    both = rng.choice([[signature, signature], [signature, extra], [extra, signature]])
    value["signatures"] = both


def _make_signature_malleable(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Add the group order to S, which a lax Ed25519 library still accepts."""
    signature = canonical.decode_base64(value["signatures"][0]["sig"], 64)
    s = int.from_bytes(signature[32:], "little") + _GROUP_ORDER
    value["signatures"][0]["sig"] = canonical.encode_base64(
        signature[:32] + s.to_bytes(32, "little")
    )


def _use_small_order_point(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Use a small-order key, for which one signature can verify for every message."""
    point = rng.choice(SMALL_ORDER_POINTS)
    key = canonical.encode_base64(point)
    sig = canonical.encode_base64(rng.choice(SMALL_ORDER_POINTS) + bytes(32))
    if "key" in value["signed"] and rng.random() < 0.7:
        value["signed"]["key"] = key
    value["signatures"] = [{"key": key, "sig": sig}]


def _reencode_base64(value: dict[str, Any], rng: Random, keys: AttackerKeys) -> None:
    """Write the same key or signature in non-canonical base64."""
    entry = value["signatures"][0]
    field = rng.choice(["key", "sig"])
    text = entry[field]
    last = chr(ord(text[-1]) + 1) if text[-1].isalnum() else "B"
    entry[field] = rng.choice([text + "=", text + "==", text[:-1] + last, " " + text, text + "A"])


FORGERIES: dict[str, Forgery] = {
    "signed by a stranger": _sign_as_stranger,
    "signed by a stranger as its owner": _sign_as_stranger_with_owner_key,
    "signed by another member": _sign_as_insider,
    "signed by a compromised key": _sign_with_compromised_key,
    "signature of another document": _copy_other_signature,
    "head of another document": _copy_other_head,
    "type changed": _change_document_type,
    "no signature": _remove_signatures,
    "two signatures": _duplicate_signature,
    "malleable signature": _make_signature_malleable,
    "key or R of small order": _use_small_order_point,
    "non-canonical base64": _reencode_base64,
}
