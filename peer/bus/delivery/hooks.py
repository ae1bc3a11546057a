"""The places at which delivery consults extensions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from peer.home.extension_points import ExtensionPoint, list_hooks
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Item

# The names under which usage is reported, or the handling of received messages.
Disclosure = Literal["usage names", "progress"]
# A receiver gets a valid item and its audience, inside the transaction that marks the item as
# processed. It returns the problem to report if it refuses the item.
ITEM_RECEIVERS = ExtensionPoint[Callable[[LocalPeer, Item, str], str | None]]("item_receivers")


class DeliveryHooks:
    """An extension's influence on the timing and content of heartbeats, receipts and pushes."""

    def get_lifecycle(self, peer: LocalPeer) -> str:
        """Return the state of the extension's agents: `busy`, `warm`, `paused` or `idle`."""
        return "idle"

    def get_short_tick_interval_ms(self, peer: LocalPeer) -> int | None:
        """Return the interval at which this process ticks, if it is below the announced one."""
        return None

    def defers_removals(self, peer: LocalPeer) -> bool:
        """Return whether attachments are so frequent that removing them waits for another push."""
        return False

    def withholds(self, peer: LocalPeer, subject: Disclosure) -> bool:
        """Return whether the user's settings keep something from the other members."""
        return False


def may_disclose(peer: LocalPeer, subject: Disclosure) -> bool:
    """Return whether no extension's settings keep something from the other members."""
    return not any(hooks.withholds(peer, subject) for hooks in list_hooks(DeliveryHooks))
