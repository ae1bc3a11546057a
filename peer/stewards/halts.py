"""Halting, pausing, resuming: a steward's orders to whoever is in a scope."""

from __future__ import annotations

from peer.stewards.signing import Signing, newest_roster
from protocol import canonical, limits
from protocol.errors import NotFoundError
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import ORDER, ROSTER, Order, Roster, contains


def find_scope(signing: Signing, word: str | None) -> str:
    """The scope that a person means: none is the network, a bare name a member or a cluster.

    `*.eu` is the region eu, also where a member has that name.
    """
    cluster = signing.identity.cluster
    if word in (None, "*"):
        return "*"
    assert word is not None
    body = newest_roster(signing).body
    assert isinstance(body, Roster)
    name, at, rest = word.partition("@")
    if body.member(name) is not None and rest in ("", cluster):
        return f"{name}@{cluster}"
    region = word.removeprefix("*.")
    if not at and (cluster == region or cluster.endswith("." + region)):
        return region
    if not at and signing.known().newest(ROSTER, region) is not None:
        return region  # another cluster under this root
    raise NotFoundError(f"no peer, cluster or region {word} here; `peer peers` lists the peers")


def halt(signing: Signing, scope: str, because: str, ms: int | None = None) -> StewardDocument:
    """Order everybody within `scope` to stop acting and sending.

    `ms`: to pause, and go on by themselves when they have lived so long; None: until `resume`.
    """
    body = Order(
        network=signing.identity.network,
        order="halt" if ms is None else "pause",
        scope=scope,
        salt=canonical.b32(signing.entropy.draw(16)),
        at=signing.clock.wall_ms(),
        because=because,
        ms=ms,
    )
    return signing.sign(body)


def _is_resume(document: StewardDocument) -> bool:
    return isinstance(document.body, Order) and document.body.order == "resume"


def resume(signing: Signing, scope: str) -> list[StewardDocument]:
    """Lift every halt and pause in force whose scope lies within `scope`.

    NotFoundError where none does; WaitingError where more stewards have to sign.
    """
    halts = signing.known().ruling.halts
    lifts = sorted(digest for digest, halt in halts.items() if contains(scope, halt.scope))
    if not lifts:
        signing.put_back()
        if signing.identity.former and (orders := signing.documents(ORDER)):
            # Resumes first: where copying ends half-way, no lifted halt stands alone.
            signing.spread(sorted(orders, key=_is_resume, reverse=True))
        raise NotFoundError("nothing is halted there; `peer network show` lists what is")
    bodies = [
        Order(
            network=signing.identity.network,
            order="resume",
            scope=scope,
            salt=canonical.b32(signing.entropy.draw(16)),
            at=signing.clock.wall_ms(),
            lifts=tuple(lifts[start : start + limits.lifts_max]),
        )
        for start in range(0, len(lifts), limits.lifts_max)
    ]
    return signing.sign_all(bodies)
