"""The MCP tool with which an agent rates another peer's insight or retracts its own.

A rating is feedback, which readers cap and derive no trust from. Withdrawing an insight is
permanent, so it is refused in a turn that another peer's message started (TRUST-4).
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.bus.mail.send import Sent
from peer.coding.sessions.runtime.registry import is_woken
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.knowledge.insights.feedback import VERDICTS, find_insight
from soma_protocol.errors import UsageError


def rate_insight(peer: Peer, id: str, verdict: str, reason: str = "") -> Iterator[str]:
    """Rate an insight. `verdict`: helped, outdated (was true), wrong, retract (yours)."""
    rating = next((known for known in VERDICTS if known == verdict), None)
    if rating is None and verdict != "retract":
        raise UsageError(
            f"invalid verdict {verdict[:40]!r}; choose from helped, outdated, wrong, retract"
        )
    short_id = id[:ID_CHARS]
    if rating is None:
        insight = find_insight(peer.local, id)
        if insight.author != peer.local.address:
            raise UsageError(
                f"{short_id} was written by another peer; use the verdict `outdated` or `wrong`"
            )
        check_may_withdraw(peer)
        outcome = peer.retract(insight.id, reason=reason)
        state = outcome.state if isinstance(outcome, Sent) else "cancelled"
    else:
        state = peer.rate(id, rating, reason=reason).state
    yield f"{short_id}  {verdict}: {state}"


def check_may_withdraw(peer: Peer) -> None:
    """Raise `UsageError` if a message woke the calling session, so that no user is watching."""
    if is_woken(peer.local):
        raise UsageError(
            "insights cannot be retracted or superseded in a turn that a message started; ask "
            "your user first"
        )
