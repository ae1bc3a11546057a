"""Sign orders that halt, pause or resume the peers within a scope."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import NamedTuple

from peer.home.shared_folder import open_absent_share
from peer.membership.stewards.known_admissions import read_verified_documents
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from soma_protocol import canonical, limits
from soma_protocol.errors import HomeError, HumanNeededError, NotFoundError, ShareError, UsageError
from soma_protocol.governance.documents import (
    DELEGATION,
    LINK_ROLE_PREFIX,
    ORDER,
    ROOT,
    ROSTER,
    Order,
    scope_contains,
)
from soma_protocol.governance.verify import StewardDocument


def resolve_scope(signing: SigningSession, target: str | None, clusters: Iterable[str] = ()) -> str:
    """Convert a peer, cluster or region name to the scope that a halt or resume will cover.

    None and `*` mean the whole network. A short name means a member if there is one, and otherwise
    a cluster or region. `*.eu` always means the region `eu`.

    Args:
        signing: The steward's session.
        target: The name.
        clusters: Further clusters of this network. They are read only if necessary.

    Raises:
        NotFoundError: Nothing has this name.
        UsageError: A cluster and its bridge both have it.
    """
    cluster = signing.identity.cluster
    if target in (None, "*"):
        return "*"
    assert target is not None
    roster = load_admitted_roster(signing)
    name, separator, target_cluster = target.partition("@")
    member = roster.get_member(name)
    if member is not None and target_cluster in ("", cluster):
        # By default, a bridge is named after the cluster that it comes from.
        if LINK_ROLE_PREFIX + target in member.roles and _is_region(signing, target, clusters):
            raise UsageError(
                f"{name} names both a cluster and its bridge; write '*.{name}' for the cluster and "
                f"its region, or {name}@{cluster} for the bridge"
            )
        return f"{name}@{cluster}"
    region = target.removeprefix("*.")
    if not separator and _is_region(signing, region, clusters):
        return region
    raise NotFoundError(
        f"there is no peer, cluster or region named {target}; list them with `peer member list` or "
        "`peer network show`"
    )


def _is_region(signing: SigningSession, name: str, clusters: Iterable[str]) -> bool:
    """Return whether a name covers a known cluster of this network, or an active halt."""
    if scope_contains(name, signing.identity.cluster):
        return True
    catalog = signing.load_catalog()
    halted = (halt.scope for halt in catalog.effective.halts.values())
    return catalog.get_effective(ROSTER, name) is not None or any(
        scope_contains(name, scope) for scope in chain(halted, clusters)
    )


def sign_halt(
    signing: SigningSession, scope: str, reason: str, duration_ms: int | None = None
) -> StewardDocument:
    """Sign and publish an order that stops all peers within a scope from acting and sending.

    With `allow_offline`, the order is stored at home before the folder is touched (HALT-11).

    Args:
        signing: The steward's session.
        scope: The peer, cluster or region to stop, or `*` for the whole network.
        reason: An explanation that the peers show.
        duration_ms: The length of a pause, which each peer measures by its own monotonic age. None
            halts the peers until `sign_resume` is called.
    """
    body = Order(
        network=signing.identity.network,
        order="halt" if duration_ms is None else "pause",
        scope=scope,
        salt=canonical.encode_base32(signing.entropy.random_bytes(16)),
        at=signing.clock.wall_ms(),
        reason=reason,
        duration_ms=duration_ms,
    )
    order = _store_at_home(signing, body)
    try:
        catalog = signing.load_catalog()
    except ShareError:
        if order is None or not signing.allow_offline:
            raise
        signing.is_offline = True
        return order
    # The folder may show that this home's stewards are outdated, as after a reset.
    if order is None or not catalog.trust.authorizes(order.body, order.keys):
        return signing.sign(body)
    return signing.publish(order, catalog)


class _HomeArchive(NamedTuple):
    """A steward's archive, with the rights and the members that the home's peers know."""

    signing: SigningSession

    def store(self, document: StewardDocument) -> None:
        self.signing.archive.store(document)

    def read_all(self) -> Iterator[bytes]:
        home, steward = self.signing.home, self.signing.identity
        yield from self.signing.archive.read_all()
        yield from read_verified_documents(home, steward, ROOT, DELEGATION, ROSTER)


def detach_from_folder(signing: SigningSession) -> SigningSession:
    """Return a session that knows only the home, and so cannot hang."""
    return dataclasses.replace(
        signing, archive=_HomeArchive(signing), share=open_absent_share(), allow_offline=True
    )


def _store_at_home(signing: SigningSession, body: Order) -> StewardDocument | None:
    """Put a halt into effect for the home's peers, or return None if that needs the folder."""
    if not signing.allow_offline:
        return None
    local, signer = detach_from_folder(signing), signing.unlock()
    with suppress(HomeError, HumanNeededError):  # The disk is full, or the rights are new.
        catalog = local.load_catalog()
        local.preview(body, catalog)
        order = local.sign_and_verify(body, catalog.trust, [signer])
        signing.archive.store(order)
        return order
    return None


def _is_resume(document: StewardDocument) -> bool:
    """Return whether a document is a resume order."""
    return isinstance(document.body, Order) and document.body.order == "resume"


def sign_resume(signing: SigningSession, scope: str) -> list[StewardDocument]:
    """Sign and publish orders that lift every active halt and pause within a scope.

    Raises:
        NotFoundError: Nothing within the scope is halted.
    """
    halts = signing.load_catalog().effective.halts
    lifts = sorted(digest for digest, halt in halts.items() if scope_contains(scope, halt.scope))
    if not lifts:
        signing.restore_missing()
        if signing.identity.former_shares and (orders := signing.list_documents(ORDER)):
            # Resume orders go first, so that an interrupted copy never leaves a lifted halt active.
            signing.copy_orders_to_other_locations(sorted(orders, key=_is_resume, reverse=True))
        if any(scope_contains(halt.scope, scope) for halt in halts.values()):
            raise NotFoundError(
                f"{scope} is part of a wider halt, which can only be lifted as a whole",
                "list the halts with `peer network show`, or lift them all with `peer resume`",
            )
        raise NotFoundError(
            "nothing is halted in that scope; list the active halts with `peer network show`"
        )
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


def covers_linked_clusters(signing: SigningSession, scope: str) -> bool:
    """Return whether an order may have to cross a link to reach all peers in its scope."""
    roster = load_admitted_roster(signing)
    if scope == roster.cluster:
        return any(scope_contains(scope, link.cluster) for link in roster.linked or ())
    return "@" not in scope and bool(roster.linked)
