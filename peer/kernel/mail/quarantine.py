"""Describe quarantined files and items, suggest a remedy, and release them.

Quarantined bytes broke a rule, so nothing in them is trusted: their fields are reported only as
claims. This module does not read the shared folder.
"""

from __future__ import annotations

from typing import Any

from peer.kernel.storage import Home
from peer.kernel.storage.mail.quarantine import ROSTER_DEPENDENT_RULES, QuarantineEntry
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, RuleError
from soma_protocol.names import to_short_name
from soma_registry import layout

MAX_EXCERPT_BYTES = 60
_UPGRADE_RULES = ("ENV-7", "ENV-3")
_CONTENTLESS_RULES = ("PAGE-13", "LAYOUT-9", "ENV-1")


def get_entry(home: Home, entry_id: int) -> QuarantineEntry:
    """Return a quarantine entry, or raise `NotFoundError`."""
    entry = home.quarantine.get(entry_id) if entry_id < 2**63 else None
    if entry is None:
        raise NotFoundError(
            f"quarantine entry {entry_id} does not exist; see `peer message quarantine list`"
        )
    return entry


def release_entry(home: Home, entry_id: int) -> tuple[QuarantineEntry, bool]:
    """Remove an entry from quarantine, so that the next tick tries it again.

    Returns:
        The entry, and whether it was a stored message that is now queued for processing.
    """
    with home.transaction():
        entry = get_entry(home, entry_id)
        requeued = entry.item is not None and home.received.requeue_quarantined(entry.item)
        home.quarantine.delete(entry_id)
    return entry, requeued


def get_claimed_author(entry: QuarantineEntry) -> str:
    """Return the unverified author of a quarantined entry, according to its path or its content."""
    if entry.author is not None:
        return entry.author
    return "a steward" if _is_steward_file(entry.file) else "an unknown author"


def describe_content(entry: QuarantineEntry) -> str:
    """Describe in one line what the quarantined bytes appear to be."""
    if entry.size == 0:
        return "no content was stored" if entry.rule in _CONTENTLESS_RULES else "an empty file"
    if not entry.data:
        return f"{entry.size} bytes, discarded to make room in the quarantine"
    if not entry.data.strip(b"\0"):
        return "only NUL bytes, as some drives leave after a power cut"
    if entry.rule == "CRYPT-5" and entry.data.startswith(b"SOMA"):
        return "an encrypted file that this peer cannot decrypt"
    try:
        value = canonical.decode(entry.data)
    except RuleError:
        ellipsis = "…" if len(entry.data) > MAX_EXCERPT_BYTES else ""
        start = entry.data[:MAX_EXCERPT_BYTES].decode("utf-8", "backslashreplace")
        return f"bytes that begin with {start}{ellipsis}"
    return _describe_json(value)


def _describe_json(value: Any) -> str:
    if not isinstance(value, dict):
        return f"JSON, but not an object: {type(value).__name__}"
    if kind := _format_scalar(value.get("kind")):
        return f"an item of kind {kind}"
    signed = value.get("signed")
    if not isinstance(signed, dict) or not (document_type := _format_scalar(signed.get("type"))):
        return f"JSON, but not a signed document, with {_describe_fields(value)}"
    names = ("author", "reader", "name", "audience", "seq", "version", "scope", "cluster")
    claims = [f"{name} {text}" for name in names if (text := _format_scalar(signed.get(name)))]
    return f"claims to be {document_type}" + (f": {', '.join(claims)}" if claims else "")


def _format_scalar(value: object) -> str:
    """Return a string or integer truncated for display, or an empty string for other types."""
    text = str(value) if isinstance(value, str | int) and not isinstance(value, bool) else ""
    return text if len(text) <= 140 else text[:140] + "…"


def _describe_fields(value: dict[str, Any]) -> str:
    names = ", ".join(sorted(value)[:5])
    return f"the fields {names}"[:MAX_EXCERPT_BYTES] if names else "no fields"


def suggest_remedy(entry: QuarantineEntry, local_address: str) -> str:
    """Return advice for the user on how to deal with a quarantined entry.

    Args:
        entry: The quarantined file or item.
        local_address: The local peer's full address.
    """
    name = to_short_name(get_claimed_author(entry), local_address.partition("@")[2])
    return _suggest_by_rule(entry, name) or _suggest_by_location(entry, name, local_address)


def _suggest_by_rule(entry: QuarantineEntry, name: str) -> str | None:
    retry = f"`peer message quarantine retry {entry.row_id}`"
    if entry.item is not None:
        return f"find the cause of the handler's failure with `peer doctor`, then run {retry}"
    if entry.rule.startswith("ITEM-"):
        return (
            f"{name} wrote an invalid item; ask its owner to upgrade (the rest of the page was "
            "accepted)"
        )
    if entry.rule in ROSTER_DEPENDENT_RULES:
        return (
            f"if this is {name}'s new key, ask a steward to run `peer member admit {name}`, then "
            f"run {retry}"
        )
    if entry.rule in _UPGRADE_RULES:
        return f"a newer version may support this format; upgrade soma-network, then run {retry}"
    return None


def _suggest_by_location(entry: QuarantineEntry, name: str, local_address: str) -> str:
    local_inbox = layout.inbox_folder(local_address.partition("@")[0])
    if entry.author == local_address:
        return "no action needed: the file was in your own folder and has been removed or rewritten"
    if _is_steward_file(entry.file):
        return f"the file has no effect; check who can write to {entry.file.split('/')[0]}/"
    if entry.rule in _CONTENTLESS_RULES and not entry.file.startswith(f"{local_inbox}/"):
        command = f"`peer tick --as {name}` on its machine"
        return f"only {name} or another user with write access can remove the file: run {command}"
    recovery = (
        "will resend the genuine page" if entry.file.endswith(".page") else "will rewrite the file"
    )
    return (
        f"no action needed: {name} {recovery}; if this recurs, check who can write to that folder"
    )


def _is_steward_file(file: str) -> bool:
    return file.startswith((f"{layout.CHARTER}/", f"{layout.ORDERS}/"))
