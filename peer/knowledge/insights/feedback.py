"""Turn an agent's reports on the insights that it used into endorsements and disputes (TRUST-2).

Feedback is an opinion that is marked as automatic. A peer never gives it on its own insights, and
its verdict on an insight can only move on, from `helped` to `outdated` to `wrong`. `wrong` retracts
the earlier ones. `outdated` does not, so the author keeps its credit. Feedback never replaces the
opinion of a person. Readers limit its weight (`peer.knowledge.reputation.evidence`) and derive no
trust from it (`peer.knowledge.insights.trust`).
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Literal

from peer.bus.delivery import pushes
from peer.bus.mail.knowledge_bodies import DEFAULT_REASON
from peer.bus.mail.publication import queue_publication
from peer.bus.mail.replies import refuse_private_reply
from peer.bus.mail.send import Sent, report_duplicate, send_items
from peer.bus.mail.sender import was_sent_by_earlier_turn
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.storage.nodes import KnowledgeNode
from peer.home.text import one_line
from peer.knowledge.insights.beliefs import ID_CHARS, RATED_KINDS
from peer.knowledge.storage.graph import KnowledgeStore, OpinionRecord
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.messages import Answer, Dispute, Endorsement, Retraction
from soma_protocol.page import ALL
from soma_registry.batch import get_batching

MAX_REPORTED_IDS = 10  # Per verdict and call.
MAX_REASON_CHARS = 300
MIN_ID_CHARS = 4

Verdict = Literal["helped", "outdated", "wrong"]
VERDICTS: tuple[Verdict, ...] = ("helped", "outdated", "wrong")


def record_feedback(
    peer: LocalPeer, helped: Iterable[str], wrong: Iterable[str], outdated: Iterable[str] = ()
) -> list[str]:
    """Publish an agent's feedback, skipping whatever cannot be published.

    Call it outside a transaction. It never raises because of an id, a halt or the charter.

    Args:
        peer: The agent's peer.
        helped: The ids, or id prefixes, of the insights that helped, or one text that lists them.
        wrong: The same for the insights that were wrong. It takes precedence over the others.
        outdated: The same for those whose facts have changed.

    Returns:
        The full ids of the insights on which an opinion was sent.
    """
    reports: tuple[tuple[Verdict, Iterable[str]], ...] = (
        ("wrong", wrong),
        ("helped", helped),
        ("outdated", outdated),
    )
    rated_ids: list[str] = []
    for verdict, prefixes in reports:
        for prefix in split_ids(prefixes):
            with suppress(SomaError):
                rated_ids += _rate_insights(peer, prefix, verdict, reason="", may_wait=True)
    return rated_ids


def split_ids(ids: Iterable[str]) -> list[str]:
    """Return the distinct ids in a text or a list of texts, however an agent punctuated them."""
    text = ids if isinstance(ids, str) else " ".join(ids)
    words = re.findall(rf"\b[a-z0-9]{{{MIN_ID_CHARS},}}\b", text)
    return list(dict.fromkeys(words))[:MAX_REPORTED_IDS]


def send_feedback(peer: LocalPeer, prefix: str, verdict: Verdict, reason: str = "") -> Sent:
    """Publish an agent's verdict on one insight. A verdict on a direct answer goes to its author.

    Args:
        peer: The agent's peer.
        prefix: The insight's id or a prefix of it.
        verdict: Whether the insight helped, is outdated or was wrong.
        reason: Why it is outdated or wrong.

    Raises:
        NotFoundError: No insight has that id.
        UsageError: The insight is the peer's own, a private reply, or already rated.
        HumanNeededError: The peer is halted, or the charter forbids the opinion.
    """
    return next(iter(_rate_insights(peer, prefix, verdict, reason).values()))


def _rate_insights(
    peer: LocalPeer, prefix: str, verdict: Verdict, reason: str, *, may_wait: bool = False
) -> dict[str, Sent]:
    """Rate the insights with an id prefix and return the results by id. Raise if none was rated."""
    insights = _find_insights(peer, prefix) if verdict != "helped" else [find_insight(peer, prefix)]
    sent_by_id = {}
    for insight in insights:
        try:
            sent_by_id[insight.id] = _rate_insight(
                peer, insight, verdict, reason, may_wait=may_wait
            )
        except UsageError:
            if insight is insights[-1] and not sent_by_id:
                raise
    return sent_by_id


def _rate_insight(
    peer: LocalPeer, insight: KnowledgeNode, verdict: Verdict, reason: str, *, may_wait: bool
) -> Sent:
    refuse_private_reply(peer.home, insight)
    if insight.author == peer.address:
        raise UsageError(
            f"{insight.id[:8]} was written by this peer; to correct it, share an insight that "
            "supersedes it"
        )
    earlier = _list_own_opinions(peer, insight.id)
    may_replace = all(
        opinion.is_feedback and VERDICTS.index(opinion.verdict) < VERDICTS.index(verdict)
        for opinion in earlier
    )
    audience = insight.author if insight.is_direct else ALL
    if earlier and not may_replace:
        if was_sent_by_earlier_turn(peer, earlier[-1].opinion):
            return report_duplicate(peer, [audience], [earlier[-1].opinion])
        raise UsageError(f"this peer has already rated {insight.id[:8]}; nothing more is needed")
    body: Endorsement | Dispute = Endorsement()
    if verdict != "helped":
        # A secret that is cut short would no longer be recognised.
        summary = one_line(mask_secrets(reason, peer), MAX_REASON_CHARS)
        if verdict == "outdated":
            body = Dispute(reason=summary, is_outdated=True)
        else:
            body = Dispute(reason=summary or DEFAULT_REASON)
    thread = insight.item.head.thread or insight.id
    is_routine = may_wait and (audience, thread) == (ALL, insight.id) and not earlier
    if is_routine and get_batching(peer.share).is_rate_limited and get_authorization(peer).may_act:
        with peer.home.transaction():
            item_id = queue_publication(peer, body, is_automatic=True, re=insight.id)
            pushes.defer_item(peer, item_id)
        return Sent((item_id,), (ALL,), "queued")
    # The insight's own depth is ignored, or its author could use it to become immune to feedback.
    sent = send_items(peer, [audience], [body], re=insight.id, thread=thread, depth=1)
    if verdict == "wrong":
        _retract_opinions(peer, audience, earlier)
    return sent


def withdraw_feedback(peer: LocalPeer, insight_id: str) -> None:
    """Retract this peer's feedback and `outdated` ratings, once its user has judged an insight."""
    insight = peer.home.nodes.get(insight_id)
    if insight is not None:
        feedback = [
            entry
            for entry in _list_own_opinions(peer, insight_id)
            if entry.is_feedback or entry.is_outdated
        ]
        _retract_opinions(peer, insight.author if insight.is_direct else ALL, feedback)


def find_insight(peer: LocalPeer, prefix: str) -> KnowledgeNode:
    """Return the published insight or answer, or the direct answer, with an id prefix.

    Raises:
        NotFoundError: No such insight matches, or several do.
    """
    insight, *others = _find_insights(peer, prefix)
    if others:
        raise NotFoundError(f"{prefix} identifies several insights; give more characters of the id")
    return insight


def _find_insights(peer: LocalPeer, prefix: str) -> list[KnowledgeNode]:
    """Return the insights with an id prefix. A prefix shorter than `ID_CHARS` must be unique.

    An author can make two ids agree in that many characters, which must not prevent a dispute.
    """
    matches = (
        peer.home[KnowledgeStore].find_by_prefix(prefix) if len(prefix) >= MIN_ID_CHARS else []
    )
    insights = [
        node
        for node in matches
        if node.kind in RATED_KINDS and (not node.is_direct or node.kind == Answer.kind)
    ]
    if not insights or (len(insights) > 1 and len(prefix) < ID_CHARS):
        raise NotFoundError(
            f"{prefix[:60]!r} does not identify an insight or answer; use the id that was shown "
            "with it"
        )
    return insights


def _list_own_opinions(peer: LocalPeer, insight_id: str) -> list[OpinionRecord]:
    opinions = peer.home[KnowledgeStore].list_opinions_on([insight_id])
    return [opinion for opinion in opinions if opinion.witness == peer.address]


def _retract_opinions(peer: LocalPeer, audience: str, opinions: list[OpinionRecord]) -> None:
    for opinion in opinions:
        send_items(peer, [audience], [Retraction()], re=opinion.opinion, depth=1)
