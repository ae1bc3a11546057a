"""Encrypt some fields of a signed document whose other fields must stay readable.

The fields form a JSON object, which is padded with spaces to whole KiB, encrypted like a file and
signed as base64url. In a heartbeat, that applies to every field outside `PUBLIC_FIELDS`, so a new
field is private by default. `soma_protocol.governance.texts` covers steward documents.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.file_encryption import (
    FileKey,
    build_context,
    decrypt_file,
    encrypt_file,
    plaintext_size,
    read_key_id,
)
from soma_protocol.peer_documents import Heartbeat, select_extra_fields
from soma_protocol.records import field_names, replace

PADDING_BYTES: Final = 1_024
_HEADER_CHARS = 140  # Whole groups of base64 that cover the longest header of an encrypted file.
_ENVELOPE_BYTES = len('{"signatures":[{"key":"","sig":""}],"signed":}') + 43 + 86
_MAX_CACHED_CHARS = 8_192
# Valid values of the required fields, with which the private ones can be validated on their own.
_PLACEHOLDERS = {
    "network": "0" * 64,
    "author": "peer@cluster",
    "key": "A" * 43,
    "epoch": "a" * 26,
    "lifecycle": "idle",
    **dict.fromkeys(("seq", "tick", "at", "next_tick_ms"), 1),
}
# Liveness, delivery, halts and revocations must work without a key.
PUBLIC_FIELDS: Final = frozenset(
    (
        *("network", "author", "key", "epoch", "seq", "tick", "at", "next_tick_ms", "lifecycle"),
        *("type", "earlier_epochs", "halted", "software", "resident"),
        *("feed", "pending_recipients", "heads", "terms", "encrypted", "wrapped_keys"),
    )
)
PRIVATE_FIELDS: Final = tuple(name for name in field_names(Heartbeat) if name not in PUBLIC_FIELDS)


def read_field_key_id(text: str) -> bytes:
    """Return the id of an encrypted field's key; raise RuleError if its header is malformed."""
    return read_key_id(canonical.decode_base64(text[:_HEADER_CHARS]))


def encrypt_fields(key: FileKey, context: bytes, fields: dict[str, Any]) -> str:
    """Pad and encrypt a JSON object, and return it as base64url.

    Args:
        key: The key.
        context: The result of `build_context`.
        fields: The object.
    """
    plaintext = canonical.encode(fields)
    padding = b" " * (-len(plaintext) % PADDING_BYTES)
    return canonical.encode_base64(encrypt_file(key, context, plaintext + padding))


def decrypt_fields(key: FileKey, context: bytes, text: str) -> dict[str, Any]:
    """Invert `encrypt_fields`, without validating the values.

    Args:
        key: The key that `read_field_key_id` names.
        context: The result of `build_context`.
        text: The encrypted field.

    Raises:
        RuleError: The field is damaged, belongs elsewhere or does not hold a canonical object.
    """
    fields = canonical.decode(
        decrypt_file(key, context, canonical.decode_base64(text)).rstrip(b" ")
    )
    if not isinstance(fields, dict):
        raise RuleError("FIELD-1", "the encrypted field does not hold a JSON object")
    return fields


def build_heartbeat_context(network: str, author: str) -> bytes:
    """Return the context of the encrypted field in the heartbeats of a full address."""
    name, _, cluster = author.partition("@")
    return build_context(network, cluster, f"peers/{name}/heartbeat.json")


def dump_private_fields(heartbeat: Heartbeat) -> dict[str, Any]:
    """Return the fields of an unencrypted heartbeat that only members may read, as JSON."""
    return {
        name: value for name, value in wire.dump(heartbeat).items() if name not in PUBLIC_FIELDS
    }


def measure_free_bytes(heartbeat: Heartbeat, *, is_encrypted: bool) -> int:
    """Return by how much the private fields of an unsigned heartbeat may grow (SESS-21)."""
    room = limits.document_bytes_max - _ENVELOPE_BYTES
    fields = wire.dump(heartbeat)
    if not is_encrypted:
        return room - len(canonical.encode_unchecked(fields))
    private = {name: fields.pop(name) for name in fields.keys() - PUBLIC_FIELDS}
    room -= len(canonical.encode_unchecked(fields | {"encrypted": ""}))
    room = plaintext_size(max(room, 0) * 3 // 4)
    return room - room % PADDING_BYTES - len(canonical.encode_unchecked(private))


def encrypt_heartbeat(heartbeat: Heartbeat, key: FileKey | None) -> Heartbeat:
    """Move a heartbeat's private fields into `encrypted`, or drop them if there is no key."""
    changes: dict[str, Any] = dict.fromkeys((*PRIVATE_FIELDS, "encrypted"))
    if key is not None:
        context = build_heartbeat_context(heartbeat.network, heartbeat.author)
        changes["encrypted"] = encrypt_fields(key, context, dump_private_fields(heartbeat))
    return replace(heartbeat, **changes)


def read_heartbeat_key_id(heartbeat: Heartbeat) -> bytes:
    """Return the id of the key that a heartbeat of an encrypted network needs, or b"" if none.

    Call `validate_extra_fields` first, because unknown fields are allowed in plain text.

    Raises:
        RuleError: The heartbeat has a private field in plain text, or a malformed encrypted one.
    """
    for name in PRIVATE_FIELDS:
        if (value := getattr(heartbeat, name)) is not None:
            shown = min(value) if name == "extra_fields" else name
            raise RuleError("HB-9", f"the heartbeat's `{shown}` is not encrypted")
    return b"" if heartbeat.encrypted is None else read_field_key_id(heartbeat.encrypted)


def decrypt_heartbeat(heartbeat: Heartbeat, key: FileKey) -> Heartbeat:
    """Return a verified heartbeat with its private fields. They cannot override a public one.

    Raises:
        RuleError: The encrypted field is damaged, or its content does not match the schema.
    """
    text = heartbeat.encrypted or ""
    read = _read_cached_fields if len(text) <= _MAX_CACHED_CHARS else _read_private_fields
    return replace(
        heartbeat, encrypted=None, **read(key, heartbeat.network, heartbeat.author, text)
    )


def _read_private_fields(key: FileKey, network: str, author: str, text: str) -> dict[str, Any]:
    fields = decrypt_fields(key, build_heartbeat_context(network, author), text)
    private = {name: fields[name] for name in PRIVATE_FIELDS if name in fields}
    validated = wire.validate(
        Heartbeat, canonical.encode_unchecked(private | _PLACEHOLDERS), "HB-1"
    )
    values = {name: getattr(validated, name) for name in private}
    return values | {"extra_fields": select_extra_fields(fields)}


# An idle member repeats a few ciphertexts, and reading one costs a third of verifying a heartbeat.
_read_cached_fields = lru_cache(maxsize=512)(_read_private_fields)
