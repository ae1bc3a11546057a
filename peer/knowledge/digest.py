"""A digest: what was learned on some topics in some days of this home's life.

Reads what is known and changes nothing. Bounded: so many lines for each topic, so many topics, and
so much of what came is looked at. Days are those of this home; only how long a claim holds goes by
the dates that its author gave it. Texts were written by those who are named: they are data.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from peer.core.text import JsonModel
from peer.knowledge import models
from peer.knowledge.beliefs import MAX_NODES_PER_TOPIC, Beliefs
from peer.knowledge.muting import filter_unmuted
from peer.storage.knowledge import KnowledgeEdge, KnowledgeNode
from soma_protocol import DAY_MS
from soma_protocol.knowledge import Belief
from soma_protocol.messages import Answer, Insight, Question
from soma_protocol.records import record

MAX_SECTION_ENTRIES = 5  # of each part of a topic
MAX_TOPICS = 20
MAX_CONTRIBUTORS = 8
MAX_SCANNED_ITEMS = 5_000  # of what came in these days, the newest of each author
_WITHDRAWN_STATES = ("superseded", "retracted")
ID_CHARS = 8


@record
class DigestEntry(JsonModel):
    """An item: who says what. `certainty` is from 0 to 1, None for a question.

    `why` is what became of it: contested, superseded, retracted, expired, or "".
    """

    id: str
    sender: str
    text: str
    certainty: float | None = None
    why: str = ""

    @property
    def line(self) -> str:
        """One line."""
        sure = "" if self.certainty is None else f", certainty {self.certainty:.2f}"
        why = f", {self.why}" if self.why else ""
        return f"{self.text} ({self.sender}{sure}{why}; {self.id[:ID_CHARS]})"


@record
class Contributor(JsonModel):
    """Who said how many `items`."""

    name: str
    items: int


@record
class DigestSection(JsonModel):
    """The first entries of several; `more` are left out."""

    entries: tuple[DigestEntry, ...] = ()
    more: int = 0


@record
class TopicDigest(JsonModel):
    """What happened on one topic ("" for what has none).

    `new`: insights that came and hold, best standing first. `contested`: older ones that somebody
    disputes now. `gone`: what was superseded, retracted, or expired. `open`, `answered`: questions.
    `contributors`: who said how many of the insights and answers, most first.
    """

    topic: str
    new: DigestSection
    contested: DigestSection
    gone: DigestSection
    open: DigestSection
    answered: DigestSection
    contributors: tuple[Contributor, ...]

    @property
    def parts(self) -> tuple[tuple[str, DigestSection], ...]:
        """What there is, with its title."""
        named = (
            ("new", self.new),
            ("now contested", self.contested),
            ("no longer true", self.gone),
            ("open questions", self.open),
            ("answered questions", self.answered),
        )
        return tuple((title, part) for title, part in named if part.entries)


@record
class Digest(JsonModel):
    """What was learned in the last `days` days of this home's life; `more_topics` are left out.

    `passed_over`: how many items came beyond those that were looked at, the newest of each author.
    """

    days: int
    topics: tuple[TopicDigest, ...]
    more_topics: int = 0
    passed_over: int = 0

    def lines(self) -> Iterator[str]:
        """The digest, line by line."""
        span = "one day" if self.days == 1 else f"{self.days} days"
        if not self.topics:
            yield f"Nothing learned in {span}"
            return
        yield f"Learned in {span}; each line is what the named peer says"
        for one in self.topics:
            yield ""
            yield one.topic or "(no topic)"
            for title, part in one.parts:
                yield f"  {title}"
                yield from (f"    {entry.line}" for entry in part.entries)
                if part.more:
                    yield f"    and {part.more} more"
            if one.contributors:
                yield "  by " + ", ".join(f"{who.name} ({who.items})" for who in one.contributors)
        if self.more_topics:
            yield ""
            yield f"and {self.more_topics} more topics; choose with --topic"
        if self.passed_over:
            yield ""
            yield f"{self.passed_over} more items are not shown; `peer recall` searches all"

    def as_text(self) -> str:
        """The digest for a person, or for an agent to read as data."""
        return "\n".join(self.lines())


def build_digest(beliefs: Beliefs, topics: Sequence[str] = (), since_day: int = 0) -> Digest:
    """What came, and what changed, from a day of this home's life (0 is its first) on.

    Of these topics; of none given, those on which most came. The digest is for the peer's owner
    only, because it applies no visibility rules.
    """
    news = _collect_activity(beliefs, topics, since_day)
    days = max(beliefs.day - since_day, 0) + 1
    wanted = list(dict.fromkeys(topics)) or news.rank_topics()
    told = [_build_topic_digest(beliefs, news, topic) for topic in wanted[:MAX_TOPICS]]
    kept = tuple(one for one in told if one.parts)
    return Digest(days, kept, max(len(wanted) - MAX_TOPICS, 0), news.skipped_count)


@record
class _Activity:
    """What came (`fresh`: ids), and all that is spoken of here, by id and by topic."""

    nodes: dict[str, KnowledgeNode]
    topics: dict[str, list[str]]
    new_ids: frozenset[str]
    disputed_ids: frozenset[str]
    withdrawn_ids: frozenset[str]
    answer_authors: dict[str, list[str]]  # authors of fresh answers, by question
    beliefs: dict[str, Belief]
    answered_ids: frozenset[str]
    skipped_count: int

    def list_topic_items(self, topic: str) -> list[KnowledgeNode]:
        """What is on a topic, the newest first."""
        found = [one for one in self.nodes.values() if topic in (self.topics[one.id] or [""])]
        return sorted(found, key=lambda node: -node.row_id)

    def rank_topics(self) -> list[str]:
        """Topics, those of most authors first, and of these those with most items."""
        count = Counter[str]()
        authors = defaultdict[str, set[str]](set)
        for node in self.nodes.values():
            for topic in self.topics[node.id] or [""]:
                count[topic] += 1
                authors[topic].add(node.author)
        return sorted(count, key=lambda topic: (-len(authors[topic]), -count[topic], topic))


def _collect_activity(beliefs: Beliefs, topics: Sequence[str], since_day: int) -> _Activity:
    known = beliefs.home.knowledge
    after = known.get_last_row_id_before(since_day)
    upto = known.get_newest_row_id()
    came = filter_unmuted(beliefs.home, known.list_range(after, upto, MAX_SCANNED_ITEMS))
    spoken = known.list_outgoing_edges([one.row_id for one in came])
    by_number = {one.row_id: one for one in came}
    touched = known.get_many({one.target for one in spoken})
    said = [one for one in [*came, *touched.values()] if one.kind in (Insight.kind, Question.kind)]
    expired = (
        [
            one
            for one in known.list_by_topics(topics, MAX_NODES_PER_TOPIC)
            if _has_expired_since(one, since_day, beliefs)
        ]
        if topics
        else []
    )
    nodes = {node.id: node for node in filter_unmuted(beliefs.home, [*said, *expired])}
    names = known.get_topics([one.row_id for one in nodes.values()])
    questions = [one.id for one in nodes.values() if one.kind == Question.kind]
    answered = {
        id_
        for id_, links in known.get_incoming_links(questions).items()
        if any(link.link == "answers" for link in links)
    }
    return _Activity(
        nodes=nodes,
        topics={one.id: names.get(one.row_id, []) for one in nodes.values()},
        new_ids=frozenset(one.id for one in came),
        disputed_ids=frozenset(_collect_targets(spoken, ("refutes", "supersedes"))),
        withdrawn_ids=frozenset(_collect_targets(spoken, ("supersedes", "retracts"))),
        answer_authors=_group_answer_authors(spoken, by_number),
        beliefs=beliefs.compute_beliefs(one for one in nodes.values() if one.kind == Insight.kind),
        answered_ids=frozenset(answered),
        skipped_count=max(known.count(after, upto) - MAX_SCANNED_ITEMS, 0),
    )


def _collect_targets(edges: Iterable[KnowledgeEdge], link_types: Collection[str]) -> set[str]:
    return {one.target for one in edges if one.link in link_types}


def _group_answer_authors(
    edges: Iterable[KnowledgeEdge], nodes: dict[int, KnowledgeNode]
) -> dict[str, list[str]]:
    found: dict[str, list[str]] = defaultdict(list)
    for one in edges:
        if one.link == "answers" and nodes[one.source].kind == Answer.kind:
            found[one.target].append(nodes[one.source].author)
    return found


def _has_expired_since(node: KnowledgeNode, since_day: int, beliefs: Beliefs) -> bool:
    body = node.item.body
    if not isinstance(body, Insight) or body.valid_until is None:
        return False
    begin = beliefs.now_ms - (beliefs.day - since_day + 1) * DAY_MS
    return begin <= body.valid_until <= beliefs.now_ms


def _build_topic_digest(beliefs: Beliefs, activity: _Activity, topic: str) -> TopicDigest:
    on = activity.list_topic_items(topic)
    insights = [one for one in on if one.kind == Insight.kind]
    insights.sort(key=lambda one: (*activity.beliefs[one.id].rank, -one.row_id))
    holds = [one for one in insights if activity.beliefs[one.id].state in ("current", "early")]
    gone = [
        one
        for one in insights
        if (
            activity.beliefs[one.id].state in _WITHDRAWN_STATES
            and one.id in activity.withdrawn_ids | activity.new_ids
        )
        or (activity.beliefs[one.id].state == "expired")
    ]
    questions = [one for one in on if one.kind == Question.kind]
    new = [one for one in holds if one.id in activity.new_ids]
    contested = [
        one
        for one in holds
        if one.id not in activity.new_ids
        and one.id in activity.disputed_ids
        and activity.beliefs[one.id].doubters
    ]
    by = Counter(one.author for one in insights if one.id in activity.new_ids)
    by.update(author for one in questions for author in activity.answer_authors.get(one.id, ()))
    return TopicDigest(
        topic,
        new=_build_section(beliefs, activity, new),
        contested=_build_section(beliefs, activity, contested),
        gone=_build_section(beliefs, activity, gone),
        open=_build_section(
            beliefs, activity, [one for one in questions if one.id not in activity.answered_ids]
        ),
        answered=_build_section(
            beliefs, activity, [one for one in questions if one.id in activity.answered_ids]
        ),
        contributors=tuple(
            Contributor(models.shorten_address(beliefs, author), count)
            for author, count in sorted(by.items(), key=lambda one: (-one[1], one[0]))
        )[:MAX_CONTRIBUTORS],
    )


def _build_section(
    beliefs: Beliefs, activity: _Activity, nodes: list[KnowledgeNode]
) -> DigestSection:
    entries = []
    for node in nodes[:MAX_SECTION_ENTRIES]:
        belief = activity.beliefs.get(node.id)
        entries.append(
            DigestEntry(
                node.id,
                models.shorten_address(beliefs, node.author),
                models.summarize_item(node),
                None if belief is None else round(belief.opinion.certainty, 4),
                "" if belief is None else models.get_caveat(belief),
            )
        )
    return DigestSection(tuple(entries), max(len(nodes) - MAX_SECTION_ENTRIES, 0))
