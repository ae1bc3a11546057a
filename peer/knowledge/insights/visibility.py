"""Decide which stored items another peer may see.

`filter_visible` is the only visibility check. Every path that shows stored items to another peer,
or to an agent that works for one, goes through it: forwarding over links, automatic answers,
task offers and `recall` inside a task. The owner's commands
and agents are subject only to rule 6, through `filter_by_squads`. A person's `peer knowledge
search` is exempt from that too, and labels the items of other squads.

The rules, in order:

1. No reader sees a direct message, and only its own readers see a restricted item. An agent's turn
   has the senders of its request as further readers. A confined one sees only public insights.
2. No reader sees an item that awaits approval, or that its author retracted or erased.
3. A reader in another cluster does not see an item with the topic `local`, an
   insight of a repository, or an item that an agent wrote without the mark `is_exported`
   (`peer.bus.mail.exports`). Nor does it see an item that builds on one of those at any depth: an
   answer, correction, derived insight, endorsement, dispute or retraction.
4. A reader in another cluster does not see an item that a charter's `forward` rule holds back, an
   item of an agent that has stopped exporting, or one to which an agent has contributed.
5. An answer repeats the text of the items that it cites, so it is hidden if one of them is.
6. A squad's insight or question, and any item that builds on one, is hidden unless the local peer
   and every reader belong to that squad. This limits what agents get, but is not secrecy: every
   member of the cluster can read the item.

A message that a user addresses to another peer is not a stored item. The charter decides whether
it may be sent (`peer.trust.governance.charter_rules`).
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence

from peer.home.agent_facts import (
    exports_insights,
    is_agent_home,
    list_waiting_senders,
    load_turn_origin,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.nodes import KnowledgeNode
from peer.home.storage.paths import Identity
from peer.knowledge.insights.beliefs import Beliefs
from peer.knowledge.insights.trust import filter_for_agent
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.audiences import find_restriction, may_read_restricted
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import load_policy
from peer.trust.governance.squads import list_common_memberships, load_own_memberships
from peer.trust.policy import Action, allows, list_writers
from soma_protocol.messages import Answer, Item, Question, Retraction
from soma_protocol.page import RESTRICTED
from soma_protocol.relay import LOCAL_TOPIC, cluster_of


def filter_visible(
    peer: LocalPeer, readers: Collection[str], nodes: Iterable[KnowledgeNode]
) -> list[KnowledgeNode]:
    """Return the items that all of the readers may see, in their original order.

    Args:
        peer: The peer that stores the items.
        readers: The readers' full addresses. The rules for the peer's own cluster apply even if
            there are none.
        nodes: The candidate items.
    """
    knowledge = peer.home[KnowledgeStore]
    candidates = filter_by_squads(peer.home, list_common_memberships(peer, readers), nodes)
    answers = [node for node in candidates if node.kind == Answer.kind]
    citations = {answer.id: _list_citations(answer) for answer in answers}
    cited_ids = {item_id for cited in citations.values() for item_id in cited}
    items = [*candidates, *knowledge.get_many(cited_ids).values()]

    hidden = {node.id for node in items if node.is_direct} | _find_unreadable(peer, readers, items)
    hidden |= peer.home.messages.find_withheld({*cited_ids, *(node.id for node in candidates)})
    hidden |= _find_retracted(peer, items)
    if readers and not allows(peer, Action.RECEIVE_LOCAL, *readers):
        hidden |= _find_unexported(peer, items)
        # Its retracted source would not follow it.
        hidden |= knowledge.filter_stale_copies([node.id for node in items])
        hidden |= _find_blocked_by_charter(peer, items)
    return [
        node for node in candidates if hidden.isdisjoint((node.id, *citations.get(node.id, ())))
    ]


def _find_unreadable(
    peer: LocalPeer, readers: Collection[str], nodes: Sequence[KnowledgeNode]
) -> set[str]:
    """Return the ids of the restricted items that one of the readers may not see."""
    if not readers and load_turn_origin(peer.home).is_confined:
        return {node.id for node in nodes if not is_public_insight(node)}
    restrictions = {
        node.id: find_restriction(peer, node.id) for node in nodes if node.audience == RESTRICTED
    }
    if restrictions and is_agent_home(peer.home):
        readers = {*readers, *list_waiting_senders(peer.home)}
    readable = {
        restriction
        for restriction in set(restrictions.values())
        if restriction and all(may_read_restricted(peer, reader, restriction) for reader in readers)
    }
    return {item_id for item_id in restrictions if restrictions[item_id] not in readable}


def is_public_insight(node: KnowledgeNode) -> bool:
    """Return whether an item is an insight, or an opinion on one, that every member may read."""
    return node.is_public and node.kind not in (Question.kind, Answer.kind)


def filter_readable(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the items without the restricted ones that an agent could repeat to a sender."""
    hidden = _find_unreadable(peer, (), nodes)
    return [node for node in nodes if node.id not in hidden]


def filter_searchable(peer: LocalPeer, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the items that a calling agent may find: those that are readable and trusted."""
    return filter_for_agent(peer, filter_readable(peer, list(nodes)))


def filter_by_squads(
    home: Home, squads: Collection[str], nodes: Iterable[KnowledgeNode]
) -> list[KnowledgeNode]:
    """Return the items that a member of exactly these squads may see (SQUAD-7), in order."""
    candidates = list(nodes)
    required = home.nodes.find_squads([node.id for node in candidates])
    return [node for node in candidates if required.get(node.id, set()).issubset(squads)]


def build_owner_beliefs(
    home: Home, identity: Identity, now_ms: int, agent_peer: LocalPeer | None = None
) -> Beliefs:
    """Build a peer's own view of its knowledge, without the items of other squads.

    Args:
        home: The peer's home.
        identity: Its identity.
        now_ms: The wall-clock time.
        agent_peer: The open peer if the view is for an agent, which sees no untrusted items.
    """
    squads = load_own_memberships(home, identity) if home.nodes.has_squad_items() else ()

    def select_visible(nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        visible = filter_by_squads(home, squads, nodes)
        return filter_searchable(agent_peer, visible) if agent_peer and visible else visible

    return Beliefs(home, identity.address, now_ms, select_visible, is_owner=True)


def list_reply_readers(item: Item) -> set[str]:
    """Return the addresses of the peers that may read a reply to an item.

    These are the item's author and, if it is a question passed on for another peer, the original
    asker.
    """
    readers = {item.head.author}
    if isinstance(item.body, Question) and item.body.asker is not None:
        readers.add(item.body.asker)
    return readers


def is_external(peer: LocalPeer, address: str) -> bool:
    """Return whether a full address is outside the peer's cluster."""
    return cluster_of(address) != peer.identity.cluster


def load_export_choices(peer: LocalPeer) -> dict[str, bool]:
    """Return whether each of the cluster's present and former agents exports, by full address.

    An agent without a known heartbeat counts as exporting, so the mark on each item decides alone.
    """
    roster = get_authorization(peer).roster
    choices = {member.name: True for member in (roster.members if roster else ()) if member.host}
    for neighbour in peer.home.neighbours.all().values():
        if neighbour.agent:
            choices[neighbour.name] = json.loads(neighbour.agent).get("exports_insights", True)
    if is_agent_home(peer.home):
        choices[peer.name] = exports_insights(peer.home)
    return {peer.full_address(name): choice for name, choice in choices.items()}


def must_stay(peer: LocalPeer, ids: Collection[str]) -> bool:
    """Return whether rule 3 keeps any of the stored items with these ids in the cluster."""
    return bool(_find_unexported(peer, [*peer.home.nodes.get_many(ids).values()]))


def _find_unexported(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> set[str]:
    """Return the ids of the items that rule 3 hides, and of those that agents must keep now."""
    choices = load_export_choices(peer)
    cluster = peer.identity.cluster
    ids = [node.id for node in nodes]
    hidden = peer.home[KnowledgeStore].filter_local(ids, LOCAL_TOPIC, cluster, choices)
    for node in nodes if choices else ():
        author, *others = list_writers(node)
        # The mark speaks only for the author, and not for an agent whose task wrote the item.
        if not choices.get(author, True) or any(writer in choices for writer in others):
            hidden.add(node.id)
    return hidden


def _list_citations(answer: KnowledgeNode) -> tuple[str, ...]:
    body = answer.item.body
    return body.insights if isinstance(body, Answer) else ()


def _find_retracted(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> set[str]:
    """Return the ids of the items that their own authors retracted."""
    # A retraction cannot itself be retracted (KNOW-6).
    authors = {node.id: node.author for node in nodes if node.kind != Retraction.kind}
    retractions = peer.home.nodes.get_incoming_links(authors, ("retracts",))
    return {
        item_id
        for item_id, links in retractions.items()
        if any(link.author == authors[item_id] for link in links)
    }


def _find_blocked_by_charter(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> set[str]:
    """Return the ids of the items that a charter keeps in the cluster."""
    pairs = {(node.author, node.kind) for node in nodes}
    blocked = {pair for pair in pairs if is_blocked_by_charter(peer, *pair)}
    return {node.id for node in nodes if (node.author, node.kind) in blocked}


def is_blocked_by_charter(peer: LocalPeer, author: str, kind: str) -> bool:
    """Return whether this peer's charters, or the author's, keep a kind of item in the cluster.

    The verdict `approve` blocks an item too, because no steward is asked about stored items.
    """
    policies = [get_authorization(peer).policy]
    if author != peer.address and not is_external(peer, author):
        policies.append(load_policy(peer.home, peer.identity.network, author))
    return any(
        not policy.has_network_charter or policy.evaluate("forward", kind).verdict != "allowed"
        for policy in policies
    )
