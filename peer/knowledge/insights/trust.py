"""Decide which insights may reach an agent that did not ask for them (TRUST-1).

`filter_trustworthy` is the only such check for the local cluster's insights, and `filter_linked`
for those of linked clusters. The rules, in order:

1. `peer.trust.policy` allows its author and its contributors, of which none is discredited
   (LESSON-4). If the policy asks, the person behind a trusted peer has endorsed it. An agent's
   feedback is no endorsement, so it cannot be talked into granting trust. For an agent that reads
   linked insights, the reputation of a linked author can take the place of that (TRUST-5).
2. Its author is verified: the signing key is in the roster of the author's cluster, and is not
   compromised.
3. Its author is not discredited (`soma_protocol.reputation.is_discredited`).
4. The local peer, or its agent, has not disputed it. Nor has a long-lived agent's owner.
5. No more trusted peers dispute it than stand behind it. The author, or else the endorser, is one
   of those, so no single peer can suppress an insight for the others.
6. If it is a copy that no person stands behind, its sources pass these rules too, except any that
   its author disputes (KNOW-113).

Each peer's newest opinion counts. The opinions of discredited peers do not count, and neither do
agents' opinions of a declared rule, because an agent can be talked into disputing it (INJECT-6).

Sessions and tasks run with their user's rights, and take rules from insights. Unless they search,
they get neither a linked insight nor one whose author has read such insights (TRUST-7).

The prompt hook imports this module, so it must stay light.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Literal

from peer.home.agent_facts import is_agent_home, reads_linked_insights
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore, OpinionRecord
from peer.trust.audiences import may_declare_rules
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import filter_unmuted
from peer.trust.governance.remote_members import ForwardedAuthors, list_open_links
from peer.trust.policy import (
    OWN_PEERS,
    Action,
    Verdict,
    allows,
    build_classifier,
    decide,
    list_writers,
)
from soma_protocol import canonical
from soma_protocol.messages import Insight

HiddenReason = Literal["untrusted", "discredited", "outdated", "disputed", "unverified"]


def filter_trustworthy(
    peer: LocalPeer,
    nodes: Iterable[KnowledgeNode],
    action: Action = Action.SHOW_INSIGHT,
    *,
    scorer: ReputationScorer | None = None,
) -> list[KnowledgeNode]:
    """Return the local cluster's insights that may enter a prompt, in their original order.

    Visibility, scope and validity are separate checks. Pass a `scorer` to reuse its evidence.
    """
    scorer = scorer or ReputationScorer(peer.home, peer.address)
    return _drop_withheld_copies(peer, _admit_local(peer, nodes, scorer, action), scorer)


def _admit_local(
    peer: LocalPeer, nodes: Iterable[KnowledgeNode], scorer: ReputationScorer, action: Action
) -> list[KnowledgeNode]:
    insights = [node for node in nodes if not _is_linked(peer, node)]
    if not is_agent_home(peer.home):
        insights = [node for node in insights if not has_linked_input(node)]
    return _apply_rules(
        peer, scorer, action, insights, partial(_has_credible_writers, scorer, action)
    )


def _drop_withheld_copies(
    peer: LocalPeer, nodes: list[KnowledgeNode], scorer: ReputationScorer
) -> list[KnowledgeNode]:
    def find_withheld(sources: Sequence[KnowledgeNode]) -> dict[str, HiddenReason]:
        unmuted = filter_unmuted(peer.home, sources)
        admitted = _admit_local(peer, unmuted, scorer, Action.SHOW_INSIGHT)
        admitted += _admit_linked(peer, unmuted, scorer)
        return {source.id: "untrusted" for source in sources if source not in admitted}

    withheld = _inherit_objections(peer, nodes, find_withheld)
    return [node for node in nodes if node.id not in withheld]


def _inherit_objections(
    peer: LocalPeer,
    nodes: Sequence[KnowledgeNode],
    find_objections: Callable[[Sequence[KnowledgeNode]], dict[str, HiddenReason]],
) -> dict[str, HiddenReason]:
    """Return the objection to a source of each copy that fails rule 6, by the copy's id."""
    source_ids = peer.home.nodes.get_sources([node.id for node in nodes])
    if not source_ids:
        return {}
    sources = [*peer.home.nodes.get_many({*chain(*source_ids.values())}).values()]
    objections = find_objections(sources)
    approved_ids = list_approved_ids(peer, [node for node in nodes if node.id in source_ids])
    # An author who disputes a source has not meant to repeat it.
    opinions = peer.home[KnowledgeStore].list_opinions_on([*objections])
    disputes = {(entry.witness, entry.target) for entry in opinions if not entry.is_positive}
    authors = {node.id: node.author for node in nodes}
    return {
        copy_id: objections[source_id]
        for copy_id, ids in source_ids.items()
        for source_id in ids
        if source_id in objections and copy_id not in approved_ids
        if (authors[copy_id], source_id) not in disputes
    }


def _has_credible_writers(scorer: ReputationScorer, action: Action, node: KnowledgeNode) -> bool:
    writers = list_writers(node)
    is_discredited = any(map(scorer.is_discredited, writers))
    is_accepted = scorer.classifier.accepts(*writers, item_id=node.id)
    is_allowed = (
        scorer.classifier.allows(action, *writers)
        or (
            action is Action.SHOW_INSIGHT
            and scorer.classifier.classify_received(node.id) in OWN_PEERS  # INBOX-5.
            and all(scorer.classifier.allows(action, writer) for writer in writers[1:])
        )
    )
    return is_allowed and is_accepted and not is_discredited


def explain_withheld(
    peer: LocalPeer, insights: Sequence[KnowledgeNode], scorer: ReputationScorer
) -> dict[str, HiddenReason]:
    """Return the reason for each insight that the rules keep out of briefings, by its id.

    For a user's peer, these are the briefings of an own agent that reads linked insights and has
    not rated them.
    """
    explain = partial(_explain_own_objections, peer, scorer)
    return _inherit_objections(peer, insights, explain) | explain(insights)


def _explain_own_objections(
    peer: LocalPeer, scorer: ReputationScorer, insights: Sequence[KnowledgeNode]
) -> dict[str, HiddenReason]:
    action = Action.SHOW_INSIGHT
    linked = {node.author for node in insights if _is_linked(peer, node)}
    admitted = _find_admitted_authors(scorer, linked)

    def is_trusted(node: KnowledgeNode) -> bool:
        return node.author in admitted or _has_credible_writers(scorer, action, node)

    return _find_objections(peer, scorer, action, insights, is_trusted, for_turn=True)


def filter_linked(
    peer: LocalPeer, nodes: Iterable[KnowledgeNode], scorer: ReputationScorer
) -> list[KnowledgeNode]:
    """Return the linked clusters' insights that may enter a briefing or search, in their order.

    An agent that reads linked insights gets those of an open link and those that a person endorsed,
    and any other agent gets none. A session or a task gets the endorsed ones.
    """
    return _drop_withheld_copies(peer, _admit_linked(peer, nodes, scorer), scorer)


def _admit_linked(
    peer: LocalPeer, nodes: Iterable[KnowledgeNode], scorer: ReputationScorer
) -> list[KnowledgeNode]:
    is_agent = is_agent_home(peer.home)
    if is_agent and not reads_linked_insights(peer.home):
        return []
    insights = [node for node in nodes if _is_linked(peer, node)]
    authors = {node.author for node in insights if is_agent}
    admitted = _find_admitted_authors(scorer, authors)

    def is_admitted(node: KnowledgeNode) -> bool:
        return node.kind == Insight.kind and node.author in admitted

    return _apply_rules(peer, scorer, Action.SHOW_INSIGHT, insights, is_admitted)


def filter_for_person(peer: LocalPeer, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the insights that pass all rules but the first, for a text that no model gets."""
    scorer = ReputationScorer(peer.home, peer.address)
    return _apply_rules(peer, scorer, Action.SHOW_INSIGHT, nodes, lambda node: True)


def admits_linked_author(peer: LocalPeer, author: str) -> bool:
    """Return whether the local user or agent may get a linked author's unendorsed text."""
    if not is_agent_home(peer.home):
        return True
    scorer = ReputationScorer(peer.home, peer.address)
    is_open = reads_linked_insights(peer.home) and bool(_find_admitted_authors(scorer, [author]))
    return is_open and not scorer.is_discredited(author)


def _find_admitted_authors(scorer: ReputationScorer, authors: Collection[str]) -> set[str]:
    """Return the linked authors whose link requires no endorsement (LINK-32).

    That is the link to the author's own cluster if there is or was one, whichever way its items
    took, so a third cluster cannot undo a steward's decision. Otherwise it is one that they crossed
    last.
    """
    classifier = scorer.classifier
    roster = classifier.roster
    if roster is None or not authors:
        return set()
    open_links = list_open_links(scorer.home, roster)
    admitted = set()
    for author in authors:
        cluster = author.partition("@")[2]
        is_direct = roster.get_linked_root(cluster) or cluster in (roster.unlinked or ())
        routes = [cluster] if is_direct else scorer.home[KnowledgeStore].list_sources(author)
        is_open = not open_links.isdisjoint(routes)
        if is_open and classifier.allows(Action.SHOW_REPUTABLE_INSIGHT, author):
            admitted.add(author)
    return admitted


def record_linked_input(peer: LocalPeer, briefed: Iterable[KnowledgeNode]) -> None:
    """Mark an agent's later insights if linked text can reach its turn. Requires a transaction.

    Any trusted agent that reads it can pass it on, in mail or in a search's results. The mark is
    permanent, because the agent's notes can keep the text (TRUST-7).

    Args:
        peer: The agent.
        briefed: The insights of its briefing, whose authors may have repeated such text.
    """
    roster = get_authorization(peer).roster
    is_linked = bool(roster and roster.linked) or peer.home.nodes.has_forwarded_items()
    if (is_linked and _has_reader_in_team(peer)) or any(map(has_linked_input, briefed)):
        peer.home.state.put(state_keys.HAS_LINKED_INPUT, 1)


def _has_reader_in_team(peer: LocalPeer) -> bool:
    """Return whether an agent, or one that it trusts, reads linked insights."""
    return reads_linked_insights(peer.home) or any(
        json.loads(neighbour.agent).get("reads_linked_insights")
        for name, neighbour in peer.home.neighbours.all().items()
        if neighbour.agent and allows(peer, Action.SHOW_TEXT, name)
    )


def _is_linked(peer: LocalPeer, node: KnowledgeNode) -> bool:
    return node.author.partition("@")[2] != peer.identity.cluster


def has_linked_input(node: KnowledgeNode) -> bool:
    """Return whether an insight's author could have read a linked cluster's text."""
    return bool(canonical.decode(node.data).get("body", {}).get("has_linked_input"))


def _apply_rules(
    peer: LocalPeer,
    scorer: ReputationScorer,
    action: Action,
    insights: Sequence[KnowledgeNode],
    has_trusted_author: Callable[[KnowledgeNode], bool],
) -> list[KnowledgeNode]:
    objections = _find_objections(
        peer, scorer, action, insights, has_trusted_author, for_turn=is_agent_home(peer.home)
    )
    return [insight for insight in insights if insight.id not in objections]


def _find_objections(
    peer: LocalPeer,
    scorer: ReputationScorer,
    action: Action,
    insights: Sequence[KnowledgeNode],
    has_trusted_author: Callable[[KnowledgeNode], bool],
    *,
    for_turn: bool,
) -> dict[str, HiddenReason]:
    """Return the first rule that each insight fails, by its id. The others are left out."""
    if not insights:
        return {}
    insight_ids = [insight.id for insight in insights]
    opinions_by_id: dict[str, dict[str, OpinionRecord]] = defaultdict(dict)
    for opinion in scorer.filter_credible(peer.home[KnowledgeStore].list_opinions_on(insight_ids)):
        opinions_by_id[opinion.target][opinion.witness] = opinion
    keys = peer.home.nodes.get_signing_keys(insight_ids)
    forwarded_keys = peer.home.nodes.get_forwarded_keys(insight_ids)
    classifier = scorer.classifier
    remote_authors = ForwardedAuthors(peer.home, classifier.roster, peer.clock.wall_ms())

    def is_decisive(dispute: OpinionRecord) -> bool:
        if dispute.witness == peer.address and for_turn == is_agent_home(peer.home):
            return True  # The reader's own.
        is_by_person = for_turn and not dispute.is_feedback
        return is_by_person and may_declare_rules(peer, dispute.witness, peer.address)

    def find_objection(insight: KnowledgeNode) -> HiddenReason | None:
        writers = list_writers(insight)
        if decide(action, map(classifier.classify, writers)) == Verdict.DENY:
            return "untrusted"
        # An endorsement says that an insight is true, and not that it may leave the team.
        if classifier.is_kept_from_outlet(*writers, item_id=insight.id):
            return "untrusted"
        if scorer.is_discredited(insight.author):
            return "discredited"
        opinions = opinions_by_id[insight.id]
        if opinions and is_declared_rule(insight) and scorer.is_credible(insight.author):
            opinions = {name: entry for name, entry in opinions.items() if not entry.is_feedback}
        disputes = [opinion for opinion in opinions.values() if not opinion.is_positive]
        endorsements = [opinion for opinion in opinions.values() if opinion.is_positive]
        is_author_trusted = has_trusted_author(insight)
        if not is_author_trusted and all(opinion.is_feedback for opinion in endorsements):
            return "untrusted"
        if len(disputes) > len(endorsements) + is_author_trusted or any(map(is_decisive, disputes)):
            return "outdated" if all(entry.is_outdated for entry in disputes) else "disputed"
        if insight.id in forwarded_keys:
            is_verified = not remote_authors.is_unverified(insight.id, insight.author)
        else:
            is_verified = classifier.is_valid_signer(insight.author, keys.get(insight.id))
            is_verified = is_verified or classifier.classify_received(insight.id) in OWN_PEERS
        return None if is_verified else "unverified"

    return {node.id: objection for node in insights if (objection := find_objection(node))}


def list_approved_ids(
    peer: LocalPeer, nodes: Sequence[KnowledgeNode], reader: str = ""
) -> set[str]:
    """Return the ids of those trustworthy insights that a trusted person stands behind (INJECT-4).

    The person shared, imported or endorsed this very item. Its triggers, its source and the items
    that it supersedes confer nothing.

    Args:
        peer: The local peer.
        nodes: The insights.
        reader: For conventions, the full address of the peer for which an agent works. Only
            the user of that peer then counts (READER-5).
    """

    def counts(address: str) -> bool:
        return not reader or may_declare_rules(peer, address, reader)

    scorer = ReputationScorer(peer.home, peer.address)
    authors = set(filter(counts, filter(scorer.is_credible, {node.author for node in nodes})))
    approved = {node.id for node in nodes if node.author in authors and _is_by_person(node)}
    opinions = peer.home[KnowledgeStore].list_opinions_on({node.id for node in nodes} - approved)
    newest = {(entry.target, entry.witness): entry for entry in scorer.filter_credible(opinions)}
    return approved | {
        entry.target
        for entry in newest.values()
        if entry.is_positive and not entry.is_feedback and counts(entry.witness)
    }


def is_declared_rule(node: KnowledgeNode) -> bool:
    """Return whether an insight's author imported it or pinned it as a convention in person."""
    body = node.item.body
    if not (isinstance(body, Insight) and _is_by_person(node)):
        return False
    return bool(body.source or (body.triggers and body.triggers.always))


def _is_by_person(node: KnowledgeNode) -> bool:
    head, body = node.item.head, node.item.body
    if not head.is_by_user or not isinstance(body, Insight):
        return False
    return not (body.task or body.contributors or (body.source and body.source.is_agent_memory))


def filter_for_agent(peer: LocalPeer, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the items that an agent's search may find, in their original order (SESS-7).

    These are the trustworthy ones, the admitted linked ones, and all that trusted peers wrote, even
    if they are disputed. A copy is found only if its sources are (KNOW-113).
    """

    def find_withheld(sources: Sequence[KnowledgeNode]) -> dict[str, HiddenReason]:
        admitted = _admit_to_search(peer, filter_unmuted(peer.home, sources))
        return {source.id: "untrusted" for source in sources if source not in admitted}

    items = _admit_to_search(peer, list(nodes))
    withheld = _inherit_objections(peer, items, find_withheld)
    return [node for node in items if node.id not in withheld]


def _admit_to_search(peer: LocalPeer, items: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
    classifier = build_classifier(peer)
    others = [
        node
        for node in items
        if not classifier.allows(Action.SHOW_TEXT, *list_writers(node), item_id=node.id)
    ]
    scorer = ReputationScorer(peer.home, peer.address)
    admitted = filter_trustworthy(peer, others, scorer=scorer) + filter_linked(peer, others, scorer)
    hidden = {node.id for node in others} - {node.id for node in admitted}
    return [node for node in items if node.id not in hidden]
