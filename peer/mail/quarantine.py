"""What was refused, in words: who is said to have written it, what it looks like, what to do.

Rules: everything here is about bytes that broke a rule, so nothing in them is believed; what they
say of themselves is passed on as their claim. Nothing here reads the shared folder.
"""

from __future__ import annotations

from typing import Any

from peer.storage.quarantine import ROSTER_DEPENDENT_RULES, QuarantineEntry
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.names import to_short_name
from soma_registry import layout

MAX_EXCERPT_BYTES = 60
_UPGRADE_RULES = ("ENV-7", "ENV-3")
_CONTENTLESS_RULES = ("PAGE-13", "LAYOUT-9", "ENV-1")


def get_claimed_author(entry: QuarantineEntry) -> str:
    """Whom the place of the file, or the item, names as its author. A claim, not a fact."""
    if entry.author is not None:
        return entry.author
    return "a steward" if _is_steward_file(entry.file) else "nobody knows whom"


def describe_content(entry: QuarantineEntry) -> str:
    """What the bytes claim to be, or what can be seen of them, on one line."""
    if entry.size == 0:
        return "nothing was kept of it" if entry.rule in _CONTENTLESS_RULES else "an empty file"
    if not entry.data:
        return f"{entry.size} bytes, which made room for newer ones"
    if not entry.data.strip(b"\0"):
        return "only NULs, as some drives leave it after a power cut"
    try:
        value = canonical.decode(entry.data)
    except RuleError:
        more = "…" if len(entry.data) > MAX_EXCERPT_BYTES else ""
        start = entry.data[:MAX_EXCERPT_BYTES].decode("utf-8", "backslashreplace")
        return f"bytes that begin with {start}{more}"
    return _describe_json(value)


def _describe_json(value: Any) -> str:
    if not isinstance(value, dict):
        return f"JSON, but no document: {type(value).__name__}"
    if kind := _format_scalar(value.get("kind")):
        return f"an item of the kind {kind}"
    signed = value.get("signed")
    if not isinstance(signed, dict) or not (type_ := _format_scalar(signed.get("type"))):
        return f"JSON, but no signed document, with {_describe_fields(value)}"
    names = ("author", "reader", "name", "audience", "seq", "n", "version", "scope", "cluster")
    said = [f"{name} {word}" for name in names if (word := _format_scalar(signed.get(name)))]
    return f"says that it is {type_}" + (f": {', '.join(said)}" if said else "")


def _format_scalar(value: object) -> str:
    """A word or number of a claim, short enough to be shown."""
    text = str(value) if isinstance(value, str | int) and not isinstance(value, bool) else ""
    return text if len(text) <= 140 else text[:140] + "…"


def _describe_fields(value: dict[str, Any]) -> str:
    names = ", ".join(sorted(value)[:5])
    return f"the members {names}"[:MAX_EXCERPT_BYTES] if names else "no members"


def suggest_remedy(entry: QuarantineEntry, local_address: str) -> str:
    """What the person whose peer this is (`me`, its full address) should do now."""
    name = to_short_name(get_claimed_author(entry), local_address.partition("@")[2])
    return _suggest_by_rule(entry, name) or _suggest_by_location(entry, name, local_address)


def _suggest_by_rule(entry: QuarantineEntry, name: str) -> str | None:
    again = f"`peer quarantine retry {entry.row_id}`"
    if entry.item is not None:
        return f"see what its handler needs (`peer doctor`), then {again} acts on it again"
    if entry.rule.startswith("ITEM-"):
        return f"{name} wrote it so: ask for an upgrade there; the rest of its page was taken"
    if entry.rule in ROSTER_DEPENDENT_RULES:
        return f"is this {name}'s new key? then a steward runs `peer admit {name}`, and you {again}"
    if entry.rule in _UPGRADE_RULES:
        return f"a newer version may know it: upgrade soma-network, then {again}"
    return None


def _suggest_by_location(entry: QuarantineEntry, name: str, local_address: str) -> str:
    mine = layout.inbox_folder(local_address.partition("@")[0])
    if entry.author == local_address:
        return "nothing: it lay where only you write, and is gone or written anew"
    if _is_steward_file(entry.file):
        return f"nothing is in force by it; see who can write to {entry.file.split('/')[0]}/"
    if entry.rule in _CONTENTLESS_RULES and not entry.file.startswith(f"{mine}/"):
        clear = f"`peer tick --as {name}` on its machine"
        return f"only {name}, or who may write there, can clear it away: {clear}"
    what = "offers its true page again" if entry.file.endswith(".page") else "writes a new one"
    return f"nothing: {name} {what}; should it recur, see who can write there"


def _is_steward_file(file: str) -> bool:
    return file.startswith((f"{layout.CHARTER}/", f"{layout.ORDERS}/"))
