"""Apply the setting `memory.inject` to turns."""

from __future__ import annotations

from peer.agents.turns.hooks import TurnHooks
from peer.home.local_peer import LocalPeer
from peer.knowledge.settings import MEMORY


class MemoryTurnHooks(TurnHooks):
    """The part of the memory settings in turns."""

    def allows_insights(self, peer: LocalPeer) -> bool:
        """Return whether the user wants insights in prompts."""
        return peer.settings[MEMORY].inject != "no"
