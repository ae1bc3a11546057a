"""Halting, pausing, resuming: a steward's orders to whoever is in a scope."""

from __future__ import annotations

from peer.stewards.signing import SigningSession, load_current_roster
from soma_protocol import canonical, limits
from soma_protocol.errors import NotFoundError
from soma_protocol.governance.documents import ORDER, ROSTER, Order, Roster, scope_contains
from soma_protocol.governance.verify import StewardDocument


def resolve_scope(signing: SigningSession, target: str | None) -> str:
    """The scope that a person means: none is the network, a bare name a member or a cluster.

    `*.eu` is the region eu, also where a member has that name.
    """
    cluster = signing.identity.cluster
    if target in (None, "*"):
        return "*"
    assert target is not None
    body = load_current_roster(signing).body
    assert isinstance(body, Roster)
    name, at, rest = target.partition("@")
    if body.get_member(name) is not None and rest in ("", cluster):
        return f"{name}@{cluster}"
    region = target.removeprefix("*.")
    if not at and (cluster == region or cluster.endswith("." + region)):
        return region
    if not at and signing.load_catalog().get_effective(ROSTER, region) is not None:
        return region  # another cluster under this root
    raise NotFoundError(f"no peer, cluster or region {target} here; `peer peers` lists the peers")


def sign_halt(
    signing: SigningSession, scope: str, reason: str, duration_ms: int | None = None
) -> StewardDocument:
    """Order everybody within `scope` to stop acting and sending.

    `ms`: to pause, and go on by themselves when they have lived so long; None: until `resume`.
    """
    body = Order(
        network=signing.identity.network,
        order="halt" if duration_ms is None else "pause",
        scope=scope,
        salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
        at=signing.clock.wall_ms(),
        because=reason,
        ms=duration_ms,
    )
    return signing.sign(body)


def _is_resume(document: StewardDocument) -> bool:
    return isinstance(document.body, Order) and document.body.order == "resume"


def sign_resume(signing: SigningSession, scope: str) -> list[StewardDocument]:
    """Lift every halt and pause in force whose scope lies within `scope`.

    NotFoundError where none does; WaitingError where more stewards have to sign.
    """
    halts = signing.load_catalog().effective.halts
    lifts = sorted(digest for digest, halt in halts.items() if scope_contains(scope, halt.scope))
    if not lifts:
        signing.restore_missing()
        if signing.identity.former and (orders := signing.list_documents(ORDER)):
            # Resumes first: where copying ends half-way, no lifted halt stands alone.
            signing.copy_orders_to_other_locations(sorted(orders, key=_is_resume, reverse=True))
        raise NotFoundError("nothing is halted there; `peer network show` lists what is")
    bodies = [
        Order(
            network=signing.identity.network,
            order="resume",
            scope=scope,
            salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
            at=signing.clock.wall_ms(),
            lifts=tuple(lifts[start : start + limits.lifts_max]),
        )
        for start in range(0, len(lifts), limits.lifts_max)
    ]
    return signing.sign_all(bodies)
