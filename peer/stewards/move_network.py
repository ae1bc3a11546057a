"""Moving a cluster to another shared folder: stewards sign where it is, and everybody follows."""

from __future__ import annotations

from collections.abc import Iterable

from peer.stewards.admission import sign_next_roster
from peer.stewards.confirmations import read_member_heads
from peer.stewards.create_network import prepare_new_location
from peer.stewards.signing import SigningSession, get_roster_and_draft, load_current_roster
from peer.storage.drive_type import is_inside
from soma_protocol.errors import ShareError, UsageError
from soma_protocol.governance.documents import ROSTER, Roster
from soma_protocol.records import record
from soma_registry.interface import Share


@record
class MoveResult:
    """Where a cluster was and is, and whether that changed anything."""

    before: str
    now: str
    changed: bool


def move_network(signing: SigningSession, destination: str) -> MoveResult:
    """Sign that the shared folder is `to` from now on, once all is ready there; again is harmless.

    UsageError where `to` holds anything but this network, WaitingError where others sign it, too.
    """
    if not destination.isprintable():
        raise UsageError(
            f"{destination!r} cannot be shown to everybody; name a folder with a plain name"
        )
    signing.load_catalog()  # it may have moved since this home looked
    before = signing.identity.share
    if destination != before and is_inside(destination, before):
        raise UsageError(
            f"{destination} would be deleted with {before}; name a folder outside of it"
        )
    prepare_new_location(signing, destination)
    _, changed = signing.retry_on_conflict(lambda: (None, _sign_new_location(signing, destination)))
    if changed:
        signing.load_catalog()  # follows, and leaves word in every place
    else:
        signing.announce_move(signing.load_catalog())
    return MoveResult(before, destination, changed)


def _sign_new_location(signing: SigningSession, destination: str) -> bool:
    current, draft = get_roster_and_draft(signing, signing.load_catalog())
    assert isinstance(current.body, Roster)
    if destination in (current.body.share, signing.identity.share):
        return False
    if draft.share == destination:
        raise signing.make_waiting_error(draft)
    sign_next_roster(signing, current, draft, share=destination)
    return True


def have_all_followed(signing: SigningSession) -> bool:
    """Whether it is certain that nobody looks into a former folder any more."""
    try:
        roster = load_current_roster(signing).body
        assert isinstance(roster, Roster)
        bodies = (one.body for one in reversed(signing.list_documents(ROSTER)))
        earlier = (one for one in bodies if isinstance(one, Roster))
        return not (roster.share and list_unmoved_members(signing.share, roster, earlier))
    except ShareError:
        return False


def list_unmoved_members(share: Share, roster: Roster, earlier: Iterable[Roster]) -> list[str]:
    """The bare names of members who have not followed a move; `earlier`: rosters, newest first.

    A heartbeat that knows nothing of the move is left from the last time that the team was here.
    """
    since = roster.version
    for one in earlier:
        if one.cluster == roster.cluster and one.version == since - 1:
            if one.share != roster.share:
                break
            since = one.version
    names = [one.name for one in roster.members if one.active]
    return [
        name
        for name, heads in read_member_heads(share, roster, names).items()
        if not any(head.of == ROSTER and head.number >= since for head in heads)
    ]
