"""Show the problems and the risks of polled repositories."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peer.extensions.forge.schedule import list_poll_times
from peer.interfaces.formatting import output
from peer.interfaces.views.hooks import (
    Exposure,
    ViewHooks,
)
from peer.interfaces.views.models import ActionItem
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import Home


class ForgeViewHooks(ViewHooks):
    """The polled repositories."""

    def list_action_items(self, peer: LocalPeer, *, summarize: bool) -> Iterable[ActionItem]:
        """Return a warning for each repository whose polls have stopped."""
        if not list_poll_times(peer.home.db):
            return ()
        from peer.extensions.forge.views import list_stale_poll_items

        return list_stale_poll_items(peer)

    def extend_exposure(self, homes: Sequence[Home], address: str, exposure: Exposure) -> None:
        """Add the repositories in which write access lets a person instruct the user's agents."""
        if urls := sorted({url for home in homes for url in list_poll_times(home.db)}):
            lines = exposure.access_lines
            lines.append(
                "its owner can still instruct your agents while they have write access to:"
            )
            lines += (f"  {output.sanitize_line(url)}" for url in urls)
