"""The extension point `item_receivers`: the functions that apply items of extensions' kinds."""

from __future__ import annotations

from collections.abc import Callable

from peer.home.extension_points import ExtensionPoint
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Item

# A receiver gets a valid item and its audience, inside the transaction that marks the item as
# processed. It returns the problem to report if it refuses the item.
ITEM_RECEIVERS = ExtensionPoint[Callable[[LocalPeer, Item, str], str | None]]("item_receivers")
