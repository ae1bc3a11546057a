"""Clean up after the engines of an agent's turn."""

from __future__ import annotations

import os
from contextlib import suppress

from peer.agents.turns.hooks import TurnHooks
from peer.engines.file_names import CONVERSATIONS
from peer.home.local_peer import LocalPeer


class EngineTurnHooks(TurnHooks):
    """The part of engines in turns, apart from running them."""

    def follow_turn(self, peer: LocalPeer, host: LocalPeer) -> None:
        """Delete the conversations that no turn can resume."""
        if peer.folder and os.path.isdir(os.path.join(peer.folder, CONVERSATIONS)):
            from peer.agents.runner.engine.conversations import delete_finished_conversations

            delete_finished_conversations(peer)

    def clean_up(self, peer: LocalPeer) -> None:
        """Put away the turn's conversation, and make its directory safe to use again."""
        from peer.agents.runner.engine.conversations import collect_outside_files
        from peer.agents.runner.engine.protection import restore_directory

        assert peer.folder is not None
        collect_outside_files(peer)
        with suppress(OSError):  # The next turn of an engine tries again, and reports it.
            restore_directory(peer.folder)
