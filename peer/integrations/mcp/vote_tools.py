"""The MCP tools with which a session proposes values and votes.

A ballot is final, and a proposal starts a turn of every agent. `peer connect` therefore
pre-approves neither tool.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.api.peer import Peer
from peer.core.text import one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.formatting.output import ID_CHARS
from peer.integrations.mcp.mail_tools import format_sent
from peer.integrations.mcp.runner import MAX_ITEMS
from peer.voting.electorate import get_votable_keys
from soma_protocol.errors import UsageError

_MAX_REASON_CHARS = 500


def propose(peer: Peer, key: str, value: str, reason: str = "") -> Iterator[str]:
    """Start a vote on the value of a key that the stewards made votable."""
    yield from format_sent(peer.propose(key, value, reason=reason))


def vote(peer: Peer, id: str = "", ballot: str = "") -> Iterator[str]:
    """Cast a final `ballot`, yes or no, on a proposal. Without `id`, list proposals and keys."""
    if not id:
        yield from _format_proposals(peer)
    elif ballot not in ("yes", "no"):
        raise UsageError(f"invalid ballot {ballot[:40]!r}; use yes or no")
    else:
        yield from format_sent(peer.vote(id, ballot == "yes"))


def _format_proposals(peer: Peer) -> Iterator[str]:
    yield f"Votable keys: {', '.join(get_votable_keys(peer.local)) or 'none'}"
    proposals = sorted(peer.proposals(), key=lambda proposal: proposal.state != "open")
    yield UNTRUSTED_NOTICE if proposals else "No proposals"
    for proposal in proposals[:MAX_ITEMS]:
        has_voted = peer.name in (*proposal.yes, *proposal.no)
        yield (
            f"{proposal.id[:ID_CHARS]}  {proposal.state}, from {proposal.sender}: "
            f"{len(proposal.yes)} yes, {len(proposal.no)} no"
            + ("; you have voted" if has_voted else "")
        )
        if region := proposal.region:
            yield f"Region {region.cluster}: {region.yes} of {region.voters} clusters voted yes"
        reason = one_line(proposal.reason, _MAX_REASON_CHARS)
        yield quote_untrusted(f"{proposal.key} = {proposal.value}\n{reason}".rstrip())
