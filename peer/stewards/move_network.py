"""Moving a cluster to another shared folder: stewards sign where it is, and everybody follows."""

from __future__ import annotations

from collections.abc import Iterable

from peer.stewards.admission import sign_next
from peer.stewards.confirmations import heads_of
from peer.stewards.create_network import copy_network
from peer.stewards.signing import Signing, newest_roster, roster_base
from peer.storage.filesystem import lies_in
from protocol.errors import ShareError, UsageError
from protocol.governance.documents import ROSTER, Roster
from protocol.records import record
from registry.share import Share


@record
class Move:
    """Where a cluster was and is, and whether that changed anything."""

    before: str
    now: str
    changed: bool


def move_network(signing: Signing, to: str) -> Move:
    """Sign that the shared folder is `to` from now on, once all is ready there; again is harmless.

    UsageError where `to` holds anything but this network, WaitingError where others sign it, too.
    """
    if not to.isprintable():
        raise UsageError(f"{to!r} cannot be shown to everybody; name a folder with a plain name")
    signing.known()  # it may have moved since this home looked
    before = signing.identity.share
    if to != before and lies_in(to, before):
        raise UsageError(f"{to} would be deleted with {before}; name a folder outside of it")
    copy_network(signing, to)
    _, changed = signing.settled(lambda: (None, _sign(signing, to)))
    if changed:
        signing.known()  # follows, and leaves word in every place
    else:
        signing.leave_word(signing.known())
    return Move(before, to, changed)


def _sign(signing: Signing, to: str) -> bool:
    current, draft = roster_base(signing, signing.known())
    assert isinstance(current.body, Roster)
    if to in (current.body.share, signing.identity.share):
        return False
    if draft.share == to:
        raise signing.still_waits(draft)
    sign_next(signing, current, draft, share=to)
    return True


def have_all_followed(signing: Signing) -> bool:
    """Whether it is certain that nobody looks into a former folder any more."""
    try:
        roster = newest_roster(signing).body
        assert isinstance(roster, Roster)
        bodies = (one.body for one in reversed(signing.documents(ROSTER)))
        earlier = (one for one in bodies if isinstance(one, Roster))
        return not (roster.share and not_here(signing.share, roster, earlier))
    except ShareError:
        return False


def not_here(share: Share, roster: Roster, earlier: Iterable[Roster]) -> list[str]:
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
        for name, heads in heads_of(share, roster, names).items()
        if not any(head.of == ROSTER and head.number >= since for head in heads)
    ]
