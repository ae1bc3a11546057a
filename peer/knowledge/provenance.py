"""What is known, for people and programs: claims of a topic, and why one is believed.

Names of the own cluster are bare, others full addresses. Texts were written by others: data, never
instructions. Not here: what may be believed (`peer.knowledge.beliefs`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from peer.core.text import Row, format_timestamp
from peer.knowledge import models
from peer.knowledge.beliefs import CLAIM_KINDS, MAX_NODES_PER_TOPIC, Beliefs
from peer.knowledge.muting import is_muted, list_muted
from peer.storage.knowledge import KnowledgeNode
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.knowledge import OPINION_EDGES, Belief, EdgeKind, IncomingEdge
from soma_protocol.messages import Answer, Insight, Question
from soma_protocol.opinion import discount_stance
from soma_protocol.records import record

MIN_ID_PREFIX_CHARS = 4
MAX_LISTED_ITEMS = 50  # words of others, and items that followed; of the rest a row says how many
MAX_SOURCES = 100  # of one belief, followed through what it was concluded from


@record
class Claim(models.KnowledgeItem):
    """Something that somebody claims, and what speaks for and against it.

    `belief`, `disbelief` and `uncertainty` add up to 1. Each one that it is `disputed_by` has
    `from`, `id` and `because`. Whoever is `inconsistent` said both, which counts nothing.
    """

    evidence: tuple[str, ...]
    belief: float
    disbelief: float
    uncertainty: float
    valid_from: str | None
    valid_until: str | None
    supported_by: tuple[str, ...]
    disputed_by: tuple[Row, ...]
    inconsistent: tuple[str, ...]


@record
class ClaimExplanation(Claim):
    """The same with each word for and against it, and what it rests on, was replaced by, led to.

    `more` says how many of each are left out. `carried`: where peers of this home brought it, or
    may still bring it, each with `to`, and `until` and `because` of what waits.
    """

    words: tuple[Row, ...]
    rests_on: tuple[Row, ...]
    replaced_by: tuple[Row, ...]
    led_to: tuple[Row, ...]
    more: Row
    carried: tuple[Row, ...] = ()


class Provenance:
    """What one home knows."""

    def __init__(self, beliefs: Beliefs) -> None:
        self._beliefs = beliefs
        self._knowledge = beliefs.home.knowledge

    def count_topics(self) -> dict[str, int]:
        """Every topic with the number of insights on it, those with most first."""
        hidden = list_muted(self._beliefs.home)
        return {
            topic: many for topic, many in self._knowledge.count_by_topic() if topic not in hidden
        }

    def list_claims(self, topics: Sequence[str], max_rows: int) -> list[Claim]:
        """What is claimed about one of these topics: what holds and has most standing first."""
        hits = [
            hit
            for hit in self._beliefs.list_topic_insights(topics, MAX_NODES_PER_TOPIC)
            if not is_muted(self._beliefs.home, hit.node.author, hit.topics)
        ]
        return self._build_claims([(hit.node, hit.belief, hit.topics) for hit in hits[:max_rows]])

    def list_newest_claims(self, topics: Sequence[str], max_rows: int) -> list[Claim]:
        """The newest insights and answers; with topics those on them, and to questions on them."""
        if topics:
            nodes = self._knowledge.list_by_topics(topics, max_rows)
            asked = self._knowledge.list_by_topics(topics, max_rows, kinds=(Question.kind,))
            said = self._knowledge.get_incoming_links([node.id for node in asked])
            answers = {one.id for several in said.values() for one in several}
            found = self._knowledge.get_many(answers).values()
            nodes += [node for node in found if node.kind == Answer.kind]
            nodes = _interleave_by_author(nodes)[:max_rows]
        else:
            nodes = self._knowledge.list_by_author(None, CLAIM_KINDS, max_rows)
        beliefs = self._beliefs.compute_beliefs(nodes)
        named = self._knowledge.get_topics([node.row_id for node in nodes])
        return self._build_claims(
            [(node, beliefs[node.id], named.get(node.row_id, ())) for node in nodes]
        )

    def list_opinions(self, claim_id: str) -> list[tuple[str, EdgeKind, str]]:
        """(who, supports or refutes, by which item) of everybody who has an opinion of a claim."""
        said = self._knowledge.get_incoming_links([claim_id]).get(claim_id, [])
        return [
            (self._shorten(one.author), one.link, one.id)
            for one in said
            if one.link in ("supports", "refutes")
        ]

    def list_references(self, claim_id: str) -> list[tuple[str, str, str | None]]:
        """(link, id, text of it if it is a question) of what a claim says of others."""
        node = self._knowledge.get(claim_id)
        found = []
        for link, target in self._knowledge.get_outgoing_links(0 if node is None else node.row_id):
            other = self._knowledge.get(target)
            asked = other is not None and other.kind == Question.kind
            found.append((link, target, _get_text(other) if asked else None))
        return found

    def explain_claim(self, prefix: str) -> ClaimExplanation:
        """Where a belief comes from: each word for and against it, and what it rests on.

        NotFoundError for what is not known, UsageError where several fit, or where it is no claim.
        """
        node = self.find_by_prefix(prefix)
        if node.kind not in CLAIM_KINDS:
            target = next((id_ for _, id_ in self._knowledge.get_outgoing_links(node.row_id)), None)
            hint = f"; `peer why {target[:8]}` explains what it is about" if target else ""
            raise UsageError(f"{node.id[:8]} is a {node.kind}, which claims nothing{hint}")
        belief = self._beliefs.compute_beliefs([node])[node.id]
        said = self._knowledge.get_incoming_links([node.id]).get(node.id, [])
        topics = self._knowledge.get_topics([node.row_id]).get(node.row_id, [])
        seen = {node.id}
        replaced = [one.id for one in said if one.link == "supersedes"]
        led_to = [one.id for one in said if one.link == "derived-from"]
        words, more = self._list_statements(node, belief, said)
        return ClaimExplanation(
            **self._build_claim_fields(node, belief, topics, said),
            words=tuple(words),
            rests_on=tuple(self._trace_sources(node, seen)),
            replaced_by=tuple(map(self._summarize, replaced[:MAX_LISTED_ITEMS])),
            led_to=tuple(map(self._summarize, led_to[:MAX_LISTED_ITEMS])),
            more={
                "words": more,
                "replaced_by": max(len(replaced) - MAX_LISTED_ITEMS, 0),
                "led_to": max(len(led_to) - MAX_LISTED_ITEMS, 0),
            },
        )

    def find_by_prefix(self, prefix: str) -> KnowledgeNode:
        """The known item whose id begins with `prefix`; NotFoundError, UsageError if several do."""
        if len(prefix) < MIN_ID_PREFIX_CHARS:
            raise UsageError(
                f"give at least {MIN_ID_PREFIX_CHARS} characters of the id, not {prefix!r}"
            )
        found = self._knowledge.find_by_prefix(prefix)
        if not found:
            raise NotFoundError(
                f"nothing known has the id {prefix}; `peer knowledge list TOPIC` and"
                " `peer recall WORDS` show ids"
            )
        if len(found) > 1:
            raise UsageError(f"{prefix} fits several items; give more characters of the id")
        return found[0]

    def _build_claims(
        self, entries: Iterable[tuple[KnowledgeNode, Belief, Sequence[str]]]
    ) -> list[Claim]:
        """Claims with what may be believed of them, and who says what."""
        rows = list(entries)
        said = self._knowledge.get_incoming_links([node.id for node, _, _ in rows], OPINION_EDGES)
        return [
            Claim(**self._build_claim_fields(node, belief, topics, said.get(node.id, [])))
            for node, belief, topics in rows
        ]

    def _build_claim_fields(
        self, node: KnowledgeNode, belief: Belief, topics: Sequence[str], edges: list[IncomingEdge]
    ) -> Row:
        body = node.item.body
        opinion = belief.opinion
        return models.build_item_fields(self._beliefs, node, belief, topics) | {
            "evidence": body.evidence if isinstance(body, Insight) else (),
            "belief": round(opinion.belief, 3),
            "disbelief": round(opinion.disbelief, 3),
            "uncertainty": round(opinion.uncertainty, 3),
            "valid_from": _format_optional_timestamp(getattr(body, "valid_from", None)),
            "valid_until": _format_optional_timestamp(getattr(body, "valid_until", None)),
            "supported_by": tuple(map(self._shorten, belief.supporters)),
            "disputed_by": tuple(self._list_disputes(belief, edges)),
            "inconsistent": tuple(map(self._shorten, belief.inconsistent)),
        }

    def _list_disputes(self, belief: Belief, edges: list[IncomingEdge]) -> list[Row]:
        first: dict[str, IncomingEdge] = {}
        for one in edges:
            if one.author in belief.doubters and one.link in ("refutes", "supersedes"):
                first.setdefault(one.author, one)
        known = self._knowledge.get_many([one.id for one in first.values()])
        return [
            {"from": self._shorten(author), "id": one.id, "because": _get_text(known.get(one.id))}
            for author, one in first.items()
        ]

    def _list_statements(
        self, node: KnowledgeNode, belief: Belief, edges: list[IncomingEdge]
    ) -> tuple[list[Row], int]:
        """Each word about a claim, and what it adds to the evidence for or against it.

        Those that count stand first; and how many more there are.
        """
        body = node.item.body
        stance = body.confidence / 1000 if isinstance(body, Insight) else 1.0
        words: list[tuple[IncomingEdge, float, bool]] = []
        supporters = frozenset(belief.supporters)
        doubters = frozenset(belief.doubters)
        counted: set[tuple[str, bool]] = set()
        for one in edges:
            stance_of = _STANCES.get(one.link)
            if stance_of is None or one.author == node.author:
                continue  # of its own claim its author says what it says with it
            who = supporters if stance_of else doubters
            counts = one.author in who and (one.author, stance_of > 0) not in counted
            counted.add((one.author, stance_of > 0))
            words.append((one, stance_of, counts))
        words.sort(key=lambda word: not word[2])
        shown = words[:MAX_LISTED_ITEMS]
        known = self._knowledge.get_many([one.id for one, _, _ in shown])
        rows = [
            self._describe_statement(
                one.link, one.author, known.get(one.id), stance_of, counts=counts
            )
            for one, stance_of, counts in shown
        ]
        own = self._describe_statement("claims", node.author, node, stance, counts=True)
        return [own, *rows], len(words) - len(shown)

    def _describe_statement(
        self, link: str, author: str, node: KnowledgeNode | None, stance: float, *, counts: bool
    ) -> Row:
        trust = self._beliefs.get_trust(author)
        worth = discount_stance(stance, trust)
        return {
            "link": link,
            "from": self._shorten(author),
            "id": None if node is None else node.id,
            "text": _get_text(node),
            "trust": round(trust, 3),
            "counts": counts,
            "support": round(worth.support, 3) if counts else 0.0,
            "dispute": round(worth.dispute, 3) if counts else 0.0,
        }

    def _trace_sources(self, node: KnowledgeNode, seen: set[str]) -> list[Row]:
        """What a claim says it rests on, and what that rests on; rings end where they close."""
        rows = []
        for link, id_ in self._knowledge.get_outgoing_links(node.row_id):
            if link not in ("derived-from", "answers", "supersedes"):
                continue
            again = id_ in seen
            source = self._knowledge.get(id_)
            seen.add(id_)
            row = self._summarize(id_) | {"link": link, "rests_on": []}
            if source is not None and not again and len(seen) < MAX_SOURCES:
                row["rests_on"] = self._trace_sources(source, seen)
            rows.append(row)
        return rows

    def _summarize(self, item_id: str) -> Row:
        node = self._knowledge.get(item_id)
        if node is None:
            return {"id": item_id, "from": None, "kind": None, "text": ""}
        return {
            "id": item_id,
            "from": self._shorten(node.author),
            "kind": node.kind,
            "text": models.summarize_item(node),
        }

    def _shorten(self, address: str) -> str:
        return models.shorten_address(self._beliefs, address)


_STANCES: dict[EdgeKind, float] = {"supports": 1.0, "refutes": 0.0, "supersedes": 0.0}


def _interleave_by_author(nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """The newest of each author first, then the next ones."""
    places: Counter[str] = Counter()
    placed = []
    for node in sorted(nodes, key=lambda node: -node.row_id):
        placed.append((places[node.author], -node.row_id, node))
        places[node.author] += 1
    return [node for _, _, node in sorted(placed)]


def _get_text(node: KnowledgeNode | None) -> str:
    return "" if node is None else node.text


def _format_optional_timestamp(timestamp_ms: int | None) -> str | None:
    return None if timestamp_ms is None else format_timestamp(timestamp_ms)
