"""The types of item bodies: those of `soma_protocol.messages`, and those that extensions add.

An extension's type is imported when the first item of its kind is read. An item of a kind that
nothing defines has no body, but is stored and acknowledged like any other.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

from peer.home.extension_points import ExtensionPoint, list_manifests
from soma_protocol import canonical, wire
from soma_protocol.cache import memoized
from soma_protocol.messages import (
    BODY_TYPES_BY_KIND,
    Body,
    Item,
    ItemHead,
    id_of_hash,
    item_hash,
    parse_body,
)
from soma_protocol.records import replace

if TYPE_CHECKING:
    from soma_protocol.page import Page

_ITEM_KINDS = ExtensionPoint[type[Body]]("item_kinds")


def list_item_kinds() -> list[str]:
    """Return all known kinds, without importing their types."""
    return [*BODY_TYPES_BY_KIND, *_ITEM_KINDS.list_names()]


@lru_cache(maxsize=256)  # Bounded, because other peers choose the kinds.
def _load_extension_type(kind: str) -> type[Body] | None:
    return _ITEM_KINDS.load(kind)


def find_body_type(kind: str) -> type[Body] | None:
    """Return the type of a kind's bodies, or None if the kind is unknown."""
    return BODY_TYPES_BY_KIND.get(kind) or _load_extension_type(kind)


def parse_extension_body(item: Item) -> Item:
    """Validate the body of a verified item, if an extension defines its kind."""
    kind = item.head.kind
    return item if kind in BODY_TYPES_BY_KIND else parse_body(item, find_body_type(kind))


def parse_extension_bodies(page: Page) -> Page:
    """Apply `parse_extension_body` to each valid item of a verified page."""
    items = (parse_extension_body(item) if isinstance(item, Item) else item for item in page.items)
    return replace(page, items=tuple(items))


def load_stored_item(data: bytes, understood: bool) -> Item:
    """Parse an item that this home has already validated, without loading pydantic.

    Args:
        data: The item's canonical bytes.
        understood: Whether its body was valid. If not, the result has no body.
    """
    return _load_stored_item(data, understood)


@memoized
def _load_stored_item(data: bytes, understood: bool) -> Item:
    value = canonical.decode(data)
    head = wire.trusted(ItemHead, value)
    body_type = find_body_type(head.kind) if understood else None
    body = None if body_type is None else wire.trusted(body_type, value["body"])
    digest = item_hash(data)
    return Item(id_of_hash(digest), head, body, data, digest)


def find_refusal(action: str, kind: str) -> str | None:
    """Return why a user cannot `send`, `cancel` or `erase` an item of an extension's kind, or None.

    A manifest's `item_refusals` gives the end of the error message for an action and the start of
    a kind, as `ACTION KIND`.
    """
    for manifest in list_manifests():
        for prefix, refusal in manifest.item_refusals.items():
            if f"{action} {kind}".startswith(prefix):
                return refusal
    return None
