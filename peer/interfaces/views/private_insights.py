"""Suggest sharing the private insights of a user's agents with the colleagues that miss them."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.interfaces.views.models import make_action_item
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust import audiences
from peer.trust.governance.squads import list_own_squads, list_squad_members
from peer.trust.policy import build_classifier
from soma_protocol.messages import Restriction


def list_unshared_insights(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each of a machine's squads about which its user has not decided."""
    classifier = build_classifier(peer)
    colleagues = {
        squad: [
            name
            for name in list_squad_members(peer, squad)
            if classifier.is_other_users_machine(name)
        ]
        for squad in list_own_squads(peer)
    }
    if not (any(colleagues.values()) and classifier.roster):
        return
    members = classifier.roster.members
    agents = [
        peer.full_address(each.name) for each in members if classifier.is_owners_agent(each.name)
    ]
    count = peer.home[KnowledgeStore].count_restricted_insights(agents)
    for squad, names in colleagues.items() if count else ():
        if audiences.get_sharing_version(peer, Restriction(owner=peer.address, squad=squad)):
            continue
        own = Restriction(owner=peer.address)
        if missing := [
            name
            for name in names
            if not audiences.may_read_restricted(peer, peer.full_address(name), own)
        ]:
            insights = format_count(count, "private insight")
            yield make_action_item(
                peer,
                "private_insights",
                squad,
                f"{', '.join(missing)} cannot read {insights} of your agents",
                f"`peer knowledge share --squad {squad} --everywhere`; with --end, you decline",
                severity="info",
            )
