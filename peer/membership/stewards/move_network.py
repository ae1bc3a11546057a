"""Move a cluster to another shared folder by signing a root with the new location.

The roster repeats the location to show which peers have followed.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.git_remote.access import check_move_destination
from peer.membership.stewards.admission import build_next_roster
from peer.membership.stewards.confirmations import read_member_heads
from peer.membership.stewards.create_network import prepare_new_location
from peer.membership.stewards.delegation import RootChange, build_next_root
from peer.membership.stewards.signing import (
    SigningSession,
    get_roster_and_draft,
    load_admitted_roster,
)
from peer.platform.drives import is_inside
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.governance.documents import ROSTER, Root, Roster
from soma_protocol.records import record
from soma_registry.interface import Share


@record
class MoveResult:
    """The outcome of moving a cluster's shared folder.

    Attributes:
        changed: Whether the move was signed now.
    """

    old_location: str
    new_location: str
    changed: bool


def move_network(signing: SigningSession, destination: str) -> MoveResult:
    """Prepare a new shared folder and sign a root that tells all peers to use it. Idempotent.

    Raises:
        UsageError: The destination contains anything but this network, or is inside the current
            folder.
        HumanNeededError: This steward has no root key.
    """
    if not destination.isprintable():
        raise UsageError(
            f"{destination!r} contains unprintable characters; choose a folder with a plain name"
        )
    # Loading the catalog also follows a move that this home has missed.
    signing.require_root_role(signing.load_catalog().trust, "move the network")
    previous = signing.identity.share
    if destination != previous and is_inside(destination, previous):
        raise UsageError(
            f"{destination} is inside {previous} and would be deleted with it; choose a folder "
            "outside it"
        )
    check_move_destination(destination, signing.identity, signing.home)
    prepare_new_location(signing, destination)
    _, changed = signing.retry_on_conflict(lambda: (None, _sign_new_location(signing, destination)))
    if changed:
        signing.load_catalog()  # This follows the move and announces it in every location.
    else:
        signing.announce_move(signing.load_catalog())
    return MoveResult(previous, destination, changed)


def _sign_new_location(signing: SigningSession, destination: str) -> bool:
    """Sign the root and roster that lack the new location; return whether there were any."""
    catalog = signing.load_catalog()
    cluster = signing.identity.cluster
    current, draft = get_roster_and_draft(signing, catalog)
    assert isinstance(current.body, Roster)
    is_in_root = catalog.trust.root.get_location(cluster) == destination
    is_in_roster = current.body.share == destination
    if destination == signing.identity.share and not (is_in_root or is_in_roster):
        return False
    bodies: list[Root | Roster] = []
    if not is_in_root:
        trust, change = catalog.trust, RootChange(locations={cluster: destination})
        now_ms = signing.clock.wall_ms()
        bodies.append(build_next_root(trust.root, trust.hash, trust.network, change, now_ms))
    if not is_in_roster:
        bodies.append(build_next_roster(signing, current, draft, share=destination))
    return bool(signing.sign_all(bodies))


def have_all_followed(signing: SigningSession) -> bool:
    """Return whether every active member is known to use the cluster's current shared folder."""
    try:
        roster = load_admitted_roster(signing)
        bodies = (entry.body for entry in reversed(signing.list_documents(ROSTER)))
        earlier = (entry for entry in bodies if isinstance(entry, Roster))
        return not (roster.share and list_unmoved_members(signing.share, roster, earlier))
    except ShareError:
        return False


def list_unmoved_members(share: Share, roster: Roster, earlier: Iterable[Roster]) -> list[str]:
    """Return the short names of the active members that have not followed the latest move.

    A heartbeat that does not list a roster from the move onwards is left over from an earlier use
    of the same folder, and does not count.

    Args:
        share: The current shared folder.
        roster: The effective roster.
        earlier: The earlier rosters, newest first. The two around the move are never pruned.
    """
    moved_in_version = roster.version
    for previous in earlier:
        if previous.cluster == roster.cluster and previous.version < moved_in_version:
            if previous.share != roster.share:
                break
            moved_in_version = previous.version
    names = [member.name for member in roster.members if member.active]
    return [
        name
        for name, heads in read_member_heads(share, roster, names).items()
        if not any(
            head.document_type == ROSTER and head.number >= moved_in_version for head in heads
        )
    ]
