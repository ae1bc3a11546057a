"""Show the problems and the risks of polled repositories."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.coding.forge.schedule import list_poll_times
from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.hooks import (
    ViewHooks,
)


class ForgeViewHooks(ViewHooks):
    """The polled repositories."""

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterable[ActionItem]:
        """Return a warning for each repository whose polls have stopped."""
        if not list_poll_times(peer.home.db):
            return ()
        from peer.coding.forge.views import list_stale_poll_items

        return list_stale_poll_items(peer)

    def describe_exposure(self) -> Sequence[str]:
        """Name the access with which a person can still instruct the user's agents."""
        return ["any write access to repositories that you watch, which can instruct your agents"]
