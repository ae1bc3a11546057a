"""The MCP tools with which an agent's turn takes part in votes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from peer.extensions.collective.api import Votes
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.toolbox import Toolbox
from peer.interfaces.mcp.turn_tools import open_turn


def add_tools(toolbox: Toolbox) -> None:
    """Add `propose` and `vote` to the tools of a turn."""
    toolbox.add(propose, vote, before="finish")


def propose(peer: Peer, key: str, value: str, reason: str = "") -> Iterator[str]:
    """Put a decision on how the team works to its vote. This counts as your yes.

    key: one lower-case word for the subject, such as release-day. value: the decision, one line.
    """
    proposal_id = Votes(open_turn(peer).peer).propose(key, value, reason=reason).ids[0]
    yield f"Published as {proposal_id[:ID_CHARS]}. End your turn; the result will wake you."


def vote(peer: Peer, id: str, ballot: Literal["yes", "no"]) -> Iterator[str]:
    """Cast a final ballot on a proposal."""
    Votes(open_turn(peer).peer).vote(id, ballot == "yes")
    yield "Recorded."
