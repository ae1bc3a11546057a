"""Who belongs to other clusters, by what their own stewards signed.

A member who carries shows in its folder who belongs to the other cluster, and to those from which
it brought mail (`peer.links.mail`). Whoever gets mail from one of them looks there, and after that
once a day. Shown is a chain of signed documents (`protocol.governance.chain`), so it does not
matter who shows it. None is forgotten: an older one, or one of another root, could take its place.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.governance.in_force import authorization, ruling, without_void_keys
from peer.storage.correspondents import MEMBERS, MEMBERS_AT, SHOWN
from peer.storage.state import SHOWN_BY
from protocol import limits
from protocol.errors import RuleError, ShareError
from protocol.governance.documents import DELEGATION, REVOCATION, ROSTER, contains
from registry import peer_folder
from registry.share import digest

if TYPE_CHECKING:
    from peer.core.context import Context
    from protocol.governance.documents import Member, Roster

clusters_max = 1_000  # are kept, beside those that my own stewards name: others can invent any


def member_abroad(peer: Context, address: str) -> Member | None:
    """The member of another cluster who has this full address, where that is proved."""
    name, _, cluster = address.partition("@")
    roster = roster_abroad(peer, cluster)
    return None if roster is None else roster.member(name)


def roster_abroad(peer: Context, cluster: str) -> Roster | None:
    """The members of another cluster, where they are proved."""
    return _opened(peer, cluster, peer.home.state.data(MEMBERS + cluster))


def _opened(peer: Context, cluster: str, data: bytes | None) -> Roster | None:
    from protocol.governance.chain import open_chain  # few clusters are linked

    own = authorization(peer).roster
    if own is None or data is None:
        return None
    try:
        roster, trust = open_chain(data, cluster, own, peer.clock.wall_ms())
    except RuleError:
        return None
    return without_void_keys(trust, roster)


def look_at_members(peer: Context) -> None:
    """Read once a day what is shown of every cluster that is known here."""
    state = peer.home.state
    for cluster in list(state.flags(SHOWN_BY)):
        by, _, looked = (state.text(SHOWN_BY + cluster) or "").partition(" ")
        if looked != str(state.days_lived):
            with peer.home.transaction(durable=False):
                state.put(SHOWN_BY + cluster, f"{by} {state.days_lived}")
            look_at(peer, cluster, by)


def look_at(peer: Context, cluster: str, by: str) -> None:
    """Keep what the member `by` shows of another cluster, where that is proved and no step back."""
    if cluster == peer.identity.cluster:
        return
    state, name = peer.home.state, peer.bare(by)
    try:
        data = peer_folder.fetch_members(peer.share, name, cluster)
    except ShareError:
        return
    known_ms = state.number(MEMBERS_AT + cluster)
    if data != state.data(MEMBERS + cluster):
        roster = _opened(peer, cluster, data)
        if roster is None or not _is_better(peer, cluster, data, known_ms):
            return
        known_ms = max(known_ms, min(roster.at, peer.clock.wall_ms()))
    with peer.home.db.part():
        state.put_all({MEMBERS + cluster: data, MEMBERS_AT + cluster: known_ms})
        state.put(SHOWN_BY + cluster, f"{name} {state.days_lived}")


def _is_better(peer: Context, cluster: str, data: bytes, known_ms: int) -> bool:
    """Whether it says more than what is kept: nobody can go back to members who are none now."""
    from protocol.governance.chain import follows

    own, kept = authorization(peer).roster, peer.home.state.data(MEMBERS + cluster)
    if own is None:
        return False
    if kept is None:
        return bool(own.root_of(cluster)) or len(peer.home.state.flags(MEMBERS)) < clusters_max
    return follows(data, kept, own, peer.clock.wall_ms(), known_ms)


def show_members(peer: Context, other: Context, direct: tuple[str, ...]) -> None:
    """Show my cluster who belongs to that of my identity `other`, and to those behind it.

    `direct` are the clusters from which I carry. Once a day also where nothing is new: somebody may
    have deleted it.
    """
    from protocol.governance.chain import form_chain

    source, today = other.identity.cluster, peer.home.state.days_lived
    beyond = {*other.home.state.flags(MEMBERS)} - {*direct, peer.identity.cluster}
    documents = _documents(other)
    for cluster in (source, *sorted(beyond)):
        rest = None if cluster == source else other.home.state.data(MEMBERS + cluster)
        data = form_chain(source, documents, rest)
        shown = f"{digest(data).hex()} {today} {peer.identity.share}"
        if len(data) <= limits.steward_bytes_max and (
            peer.home.state.text(SHOWN + cluster) != shown
        ):
            peer_folder.place_members(peer.share, peer.name, cluster, data)
            with peer.home.transaction(durable=False):
                peer.home.state.put(SHOWN + cluster, shown)


def _documents(peer: Context) -> list[bytes]:
    """All by which the members' list of my cluster holds, the first root first."""
    from protocol.governance.chain import overlaps

    cluster, documents = peer.identity.cluster, peer.home.documents
    found = ruling(peer.home, peer.identity.network, peer.clock.wall_ms())
    newest = [
        digest
        for (type_, scope), digest in found.newest.items()
        if type_ in (DELEGATION, ROSTER) and contains(scope, cluster)
    ]
    revoked = [one for one in documents.all(REVOCATION) if overlaps(one.scope, cluster)]
    # Who revoked may be a steward no more: then a former delegation shows that it had the right.
    former = [
        one
        for one in documents.all(DELEGATION)
        if revoked and one.digest not in newest and overlaps(one.scope, cluster)
    ]
    held = [*map(documents.get, (*found.roots, *newest)), *former, *revoked]
    return [one.data for one in held if one is not None]
