"""Restore an agent's directory after the process of its turn has died."""

from __future__ import annotations

from contextlib import suppress

from peer.agents.turns.hooks import TurnHooks
from peer.kernel.base.local_peer import LocalPeer


class EngineTurnHooks(TurnHooks):
    """The part of engines in turns, apart from running them."""

    def clean_up(self, peer: LocalPeer) -> None:
        """Remove the sandbox's placeholders, and put back the links that the turn has replaced."""
        from peer.extensions.engines.turns.protection import restore_directory

        assert peer.folder is not None
        with suppress(OSError):  # The next turn of an engine tries again, and reports it.
            restore_directory(peer.folder)
