"""How far others may be relied on, and who knows about something: for people and programs.

Not here: the rules (`soma_protocol.reputation`, `soma_protocol.expertise`) and the evidence
(`peer.reputation.scores`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from peer.core.context import Context
from peer.core.text import JsonModel
from peer.core.validation import check_utf8
from peer.governance.authorization import Authorization, get_authorization
from peer.health import liveness
from peer.knowledge.beliefs import MAX_NODES_PER_TOPIC, RECENT_DAYS, Beliefs
from peer.knowledge.muting import is_muted, list_muted
from peer.reputation import scores
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.expertise import UNRATED_SCORE
from soma_protocol.governance.documents import Member
from soma_protocol.messages import Answer
from soma_protocol.names import to_short_name
from soma_protocol.records import record
from soma_protocol.relay import linked_clusters

LOCAL_PEER_STATE = "me"


@record
class EvidenceSummary(JsonModel):
    """A piece of evidence: `by` a name, about the item or key `of`, so many days ago.

    `left` is what still counts of it, 0 where it counts nothing; `why_not` then says why.
    """

    kind: str
    good: bool
    by: str
    item: str | None
    of: str
    age_days: int
    counts: bool
    left: float
    why_not: str


@record
class ReputationSummary(JsonModel):
    """How far this peer relies on another one, from its own experience alone.

    `reputation` and `at_least` (the 5 % lower bound) are from 0 to 1, 0.5 and 0.05 of a stranger;
    `good` and `bad` are experiences that have not faded; `of_others` counts opinions of others,
    which count nothing. `carries`: the clusters from which it may bring knowledge, and answers for
    what it brings. `evidence` is there where one peer was asked for.
    """

    name: str
    member: bool
    reputation: float
    at_least: float
    good: float
    bad: float
    of_others: int
    carries: tuple[str, ...] = ()
    evidence: tuple[EvidenceSummary, ...] = ()


@record
class Expert(JsonModel):
    """Somebody who contributed to a topic.

    `score` is the 5 % lower bound, 0 to 1, and 0.05 of somebody whom nobody has judged yet.
    `endorsed` and `accepted` count what others say of its insights and answers, `disputed` what
    they say against them; `asked` how often this peer asked it in the last week. `state` is that
    of `peers`, or "me".
    """

    name: str
    score: float
    contributions: int
    endorsed: int
    accepted: int
    disputed: int
    asked: int
    state: str


def load_beliefs(peer: Context) -> Beliefs:
    """What is known in the home of a peer, now."""
    return Beliefs(peer.home, peer.address, peer.clock.wall_ms())


def list_reputations(peer: Context) -> list[ReputationSummary]:
    """All other members, those relied on most first, and after them names that were members."""
    known = load_beliefs(peer).evidence
    found = known.list_reputations()
    members = map(peer.full_address, get_authorization(peer).other_members)
    addresses = dict.fromkeys([*members, *sorted(found)])
    rows = [_summarize_reputation(peer, known, one) for one in addresses if one != peer.address]
    return sorted(rows, key=lambda row: (-row.reputation, row.name))


def describe_reputation(peer: Context, name: str) -> ReputationSummary:
    """One peer, with every piece of evidence.

    NotFoundError where nobody is called so, UsageError for this peer itself.
    """
    check_utf8(name, "the name")
    address = peer.full_address(name)
    if address == peer.address:
        raise UsageError(f"{name} is this peer itself; name another one")
    known = load_beliefs(peer).evidence
    found = known.list_evidence(address)
    if not found and _find_active_member(peer, address) is None:
        raise NotFoundError(f"no peer {name} here; `peer reputation` lists them")
    every = tuple(_summarize_evidence(peer, one) for one in found)
    return replace(_summarize_reputation(peer, known, address), evidence=every)


def _find_active_member(peer: Context, address: str) -> Member | None:
    """The member with a full address, who has a key to act with; None for others."""
    holds = get_authorization(peer)
    return holds.find_member(peer.short_name(address)) if holds.admits(address) else None


def _summarize_reputation(
    peer: Context, scorer: scores.ReputationScorer, address: str
) -> ReputationSummary:
    found = scorer.get_reputation(address)
    member = _find_active_member(peer, address)
    return ReputationSummary(
        name=to_short_name(address, peer.identity.cluster),
        member=member is not None,
        reputation=round(found.expectation, 3),
        at_least=round(found.lower_bound, 3),
        good=round(found.good, 3),
        bad=round(found.bad, 3),
        of_others=scorer.count_third_party_opinions(address),
        carries=linked_clusters(member.roles if member else ()),
    )


def _summarize_evidence(peer: Context, entry: scores.Evidence) -> EvidenceSummary:
    return EvidenceSummary(
        kind=entry.kind,
        good=entry.good,
        by=to_short_name(entry.witness, peer.identity.cluster),
        item=entry.item,
        of=entry.subject,
        age_days=entry.age_days,
        counts=entry.counts,
        left=round(entry.remaining_weight, 3),
        why_not=entry.ignored_reason,
    )


def list_experts(peer: Context, topics: Sequence[str]) -> list[Expert]:
    """Who contributed to these topics: the best first, of equals who did last, and how they are."""
    known = load_beliefs(peer)
    home = peer.home
    topics = [topic for topic in topics if topic not in list_muted(home)]
    scores = known.score_expertise(topics)
    asked = home.knowledge.count_recent_questions(peer.address, known.day - RECENT_DAYS)
    told = _count_contributions(peer, topics)
    states = _get_liveness_states(peer, get_authorization(peer))
    found = [
        Expert(
            name=to_short_name(address, peer.identity.cluster),
            score=round(scores.get(address, UNRATED_SCORE), 3),
            contributions=one["contributions"],
            endorsed=one["endorsed"],
            accepted=one["accepted"],
            disputed=one["disputed"],
            asked=asked.get(address, 0),
            state=states.get(address, "unknown"),
        )
        for address, one in sorted(told.items(), key=lambda one: (-one[1]["newest"], one[0]))
        if not is_muted(home, address)
    ]
    return sorted(found, key=lambda one: -one.score)


def _count_contributions(peer: Context, topics: Sequence[str]) -> dict[str, Counter[str]]:
    """What each author (full address) contributed; `newest` grows with what came later."""
    found: dict[str, Counter[str]] = {}
    knowledge = peer.home.knowledge
    for node in knowledge.list_by_topics(topics, MAX_NODES_PER_TOPIC) if topics else ():
        one = found.setdefault(node.author, Counter())
        one["contributions"] += 1
        one["newest"] = max(one["newest"], node.row_id)
    judged = {
        (one.witness, one.target, one.link): one
        for topic in topics
        for one in knowledge.list_opinions_on_topic(topic, MAX_NODES_PER_TOPIC)
    }
    for said in judged.values():
        good = "accepted" if said.kind == Answer.kind else "endorsed"
        found.setdefault(said.author, Counter())[good if said.is_positive else "disputed"] += 1
    return found


def _get_liveness_states(peer: Context, auth: Authorization) -> dict[str, str]:
    rows = liveness.build_liveness_table(peer, auth)
    return {peer.full_address(row["name"]): row["state"] for row in rows} | {
        peer.address: LOCAL_PEER_STATE
    }
