"""`peer resume`: lift halts."""

from __future__ import annotations

from peer.home.text import Row, format_count
from peer.interfaces.operation import Result, operation
from peer.membership.stewards.halts import covers_linked_clusters, resolve_scope, sign_resume
from peer.membership.stewards.signing import SigningSession


@operation("resume", callers=("form",), signs=True, examples=["peer resume", "peer resume core"])
def resume(signing: SigningSession, scope: str | None = None) -> Result[Row]:
    """Lift all halts within SCOPE, or all halts in the network if it is omitted."""
    scope = resolve_scope(signing, scope)
    orders = sign_resume(signing, scope)
    lifted = sum(len(getattr(order.body, "lifts", ())) for order in orders)
    is_linked = covers_linked_clusters(signing, scope)
    when = "once the order reaches them" if is_linked else "at their next tick"
    digests = [order.hash for order in orders]
    return Result(
        {"order": "resume", "scope": scope, "lifted": lifted, "digests": digests},
        [f"{format_count(lifted, 'halt')} lifted; peers resume {when}"],
    )
