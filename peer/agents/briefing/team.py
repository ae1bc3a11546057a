"""The team of a briefing."""

from peer.agents.teammates.query import list_team

__all__ = ["list_team"]
