"""`peer knowledge share`: let a squad read restricted insights."""

from __future__ import annotations

from typing import Annotated

from peer.bus.mail.publication import flush_feed, queue_publication
from peer.bus.mail.reachability import refresh_if_reachable
from peer.bus.mail.restricted import find_blocking_rule
from peer.bus.mail.send import check_may_send
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel, format_count
from peer.interfaces.operation import Note, Result, operation
from peer.interfaces.parameters import Param
from peer.knowledge.insights.scope import check_own_squad, describe_repository, resolve_repository
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust import audiences
from peer.trust.governance.squads import list_squad_members
from soma_protocol.errors import UsageError
from soma_protocol.messages import Insight, Restriction, Sharing
from soma_protocol.page import ALL
from soma_protocol.records import record


@record
class SharedLessons(JsonModel):
    """The readers of a repository's lessons.

    Attributes:
        repository: The repository's identifier, or None for the lessons that apply everywhere.
        squads: The squads that read them, in addition to the user's own peers.
        lessons: The number of the user's lessons and imported notes that this peer has.
    """

    repository: str | None
    squads: tuple[str, ...]
    lessons: int


@operation(
    "knowledge share",
    examples=[
        "peer knowledge share",
        "peer knowledge share --squad dev --everywhere",
        "peer knowledge share --squad dev --end",
    ],
)
def share_lessons(
    peer: LocalPeer,
    *,
    squad: Annotated[str | None, Param(metavar="SQUAD")] = None,
    end: bool = False,
    repository: Annotated[str | None, Param("--repo", "DIR|URL")] = None,
    everywhere: bool = False,
) -> Result[SharedLessons]:
    """Let a squad read your lessons and your agents' private insights.

    This discloses earlier and later ones, from all of your machines. Those of agents need
    --everywhere.

    Note: Only your machines and their agents can otherwise read what your sessions and tasks learn,
    the notes that you import, and your agents' insights if any of them has a connection or a
    folder. Without --squad, the command shows how many there are and who can read them.

    Args:
        peer: A machine of the user.
        squad: One of your squads.
        end: Stop or decline sharing. The squad keeps what it has received, unless you erase it.
        repository: The repository, if it is not the current one.
        everywhere: Share the lessons that apply to all repositories instead.

    Raises:
        UsageError: There is no repository, or the peer is not in the squad.
        HumanNeededError: The peer is halted or not admitted.
    """
    repository = resolve_repository(peer, repository, everywhere=everywhere)
    if repository is None and not everywhere:
        raise UsageError("this is not a repository; use --repo DIR, or --everywhere")
    if end and not squad:
        raise UsageError("no squad given; name it with --squad")
    own = Restriction(owner=peer.address, repository=repository)
    if squad:
        refresh_if_reachable(peer)
        is_shared = squad in audiences.list_reading_squads(peer, own)
        squad = squad if end and is_shared else check_own_squad(peer, squad)
        _sign_decision(peer, repository, squad, end=end)
    count = sum(
        restriction.repository == repository
        and audiences.have_same_user(peer, restriction.owner, peer.address)
        for node in peer.home[KnowledgeStore].list_restricted_insights()
        if (restriction := node.item.head.restriction)
    )
    place = describe_repository(repository)
    readers = audiences.describe_readers(peer, own, "it" if count == 1 else "them")
    former = audiences.list_former_squads(peer, own)
    if former:
        readers = audiences.describe_readers(peer, own, "new ones")
    lines = [f"{format_count(count, 'lesson')} for {place}", f"  {readers}"]
    lines += [f"  squad {name} keeps any that it got before the sharing ended" for name in former]
    lines.append(Note("not counted: what you published with `peer knowledge add`"))
    warnings = []
    if squad and end:
        lines = [f"Squad {squad} gets no further lessons for {place}"]
        lines.append("  it keeps any that it has")
    elif squad:
        members = ", ".join(list_squad_members(peer, squad))
        earlier = format_count(count, "earlier lesson")
        lines = [f"Shared {earlier} for {place}, and all later ones, with squad {squad}: {members}"]
        lines.append(Note("to stop, repeat this command with --end"))
        if rule := find_blocking_rule(peer, Insight.kind, ALL, by_user=False):
            warnings.append(f"agents' lessons stay with your machines for now ({rule})")
    squads = tuple(audiences.list_reading_squads(peer, own))
    return Result(SharedLessons(repository, squads, count), lines, warnings)


def _sign_decision(peer: LocalPeer, repository: str | None, squad: str, *, end: bool) -> None:
    check_may_send(peer)
    restriction = Restriction(owner=peer.address, repository=repository, squad=squad)
    with peer.home.transaction():
        version = audiences.get_sharing_version(peer, restriction)
        if version % 2 == end or not version:
            body = Sharing(version=version + 1 if version % 2 == end else 2)
            queue_publication(peer, body, is_automatic=False, restriction=restriction)
    flush_feed(peer)
