"""Summarize the knowledge that arrived or changed in recent days, grouped by topic.

The digest is read-only and bounded in entries per section, topics and scanned items. Days are
counted by the home's age; only an insight's validity uses the dates that its author set. Item texts
come from other peers and must be treated as data.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from peer.core.sections import Entry, Section
from peer.core.text import JsonModel
from peer.governance.muting import filter_unmuted
from peer.knowledge import models
from peer.knowledge.beliefs import ID_CHARS, MAX_NODES_PER_TOPIC, Beliefs
from peer.knowledge.ranking import normalise_text
from peer.storage.knowledge.graph import KnowledgeEdge, KnowledgeNode
from soma_protocol import DAY_MS
from soma_protocol.knowledge import Belief
from soma_protocol.messages import Answer, Insight, Question, Research, load_stored_item
from soma_protocol.records import record
from soma_protocol.relay import LOCAL_TOPIC

MAX_SECTION_ENTRIES = 5
MAX_TOPICS = 20
MAX_CONTRIBUTORS = 8
MAX_SCANNED_ITEMS = 5_000  # The newest items of each author are scanned first.
_WITHDRAWN_STATES = ("superseded", "retracted")


@record
class DigestEntry(JsonModel):
    """One insight or question in a digest (a summary of recent knowledge).

    Attributes:
        certainty: From 0 to 1, or None for a question.
        caveat: `contested`, `superseded`, `retracted`, `expired`, or empty.
    """

    id: str
    sender: str
    text: str
    certainty: float | None = None
    caveat: str = ""

    @property
    def line(self) -> str:
        """The entry as one line of text."""
        certainty = "" if self.certainty is None else f", certainty {self.certainty:.2f}"
        caveat = f", {self.caveat}" if self.caveat else ""
        return f"{self.text} ({self.sender}{certainty}{caveat}; {self.id[:ID_CHARS]})"


@record
class Contributor(JsonModel):
    """An author on a topic, with the number of insights and answers contributed."""

    name: str
    items: int


@record
class DigestSection(JsonModel):
    """The first entries of one list in a knowledge summary, and how many are omitted."""

    entries: tuple[DigestEntry, ...] = ()
    omitted: int = 0


@record
class TopicDigest(JsonModel):
    """The changes to one topic in a digest (a summary of recent knowledge).

    Attributes:
        topic: The topic, or an empty string for items without one.
        new: New insights that are still valid, the best supported first.
        contested: Older insights that were disputed in the period.
        withdrawn: Insights that were superseded, were retracted or expired.
        open: Unanswered questions.
        answered: Answered questions.
        contributors: The authors of new insights and answers, the most active first.
    """

    topic: str
    new: DigestSection
    contested: DigestSection
    withdrawn: DigestSection
    open: DigestSection
    answered: DigestSection
    contributors: tuple[Contributor, ...]

    @property
    def parts(self) -> tuple[tuple[str, DigestSection], ...]:
        """The non-empty sections with their titles."""
        sections = (
            ("new", self.new),
            ("now contested", self.contested),
            ("no longer true", self.withdrawn),
            ("open questions", self.open),
            ("answered questions", self.answered),
        )
        return tuple((title, section) for title, section in sections if section.entries)


@record
class Digest(JsonModel):
    """A summary by topic of the knowledge that arrived or changed in recent days.

    Attributes:
        days: The length of the period.
        topics: The changes to each topic.
        omitted_topics: The number of omitted topics.
        unscanned: The number of items beyond the scan limit.
    """

    days: int
    topics: tuple[TopicDigest, ...]
    omitted_topics: int = 0
    unscanned: int = 0

    def lines(self) -> Iterator[str]:
        """Yield the digest as lines of text."""
        span = "one day" if self.days == 1 else f"{self.days} days"
        if not self.topics:
            yield f"Nothing learned in {span}"
            return
        yield f"Knowledge gained in {span}; each line quotes the named peer"
        for topic_digest in self.topics:
            yield ""
            yield topic_digest.topic or "(no topic)"
            for title, section in topic_digest.parts:
                entries = [Entry(entry.line, bullet="") for entry in section.entries]
                yield from Section(f"  {title}", entries, section.omitted).format_lines("    ")
            if topic_digest.contributors:
                yield "  by " + ", ".join(
                    f"{author.name} ({author.items})" for author in topic_digest.contributors
                )
        if self.omitted_topics:
            yield ""
            yield f"and {self.omitted_topics} more topics; choose with --topic"
        if self.unscanned:
            yield ""
            yield (
                f"{self.unscanned} more items are not shown; search them with `peer knowledge "
                "search`"
            )

    def as_text(self) -> str:
        """Return the digest as text, for a user or as data for an agent."""
        return "\n".join(self.lines())


def build_digest(beliefs: Beliefs, topics: Sequence[str] = (), since_day: int = 0) -> Digest:
    """Summarize the knowledge that arrived or changed since a given day.

    The digest is for the peer's owner only, because it includes direct messages.

    Args:
        beliefs: The home's knowledge.
        topics: The topics to cover. Defaults to the most active ones.
        since_day: The first day to include, as the home's age in days.
    """
    activity = _collect_activity(beliefs, topics, since_day)
    days = max(beliefs.day - since_day, 0) + 1
    selected_topics = list(dict.fromkeys(topics)) or activity.rank_topics()
    digests = [
        _build_topic_digest(beliefs, activity, topic) for topic in selected_topics[:MAX_TOPICS]
    ]
    non_empty = tuple(digest for digest in digests if digest.parts)
    return Digest(
        days, non_empty, max(len(selected_topics) - MAX_TOPICS, 0), activity.skipped_count
    )


@record
class _Activity:
    """The items that arrived in the period and the items that they refer to."""

    nodes: dict[str, KnowledgeNode]
    topics: dict[str, list[str]]
    new_ids: frozenset[str]
    disputed_ids: frozenset[str]
    withdrawn_ids: frozenset[str]
    answers: dict[str, list[KnowledgeNode]]  # New answers, by question id.
    beliefs: dict[str, Belief]
    answered_ids: frozenset[str]
    skipped_count: int

    def list_topic_items(self, topic: str) -> list[KnowledgeNode]:
        """Return the items on a topic, newest first."""
        nodes = [node for node in self.nodes.values() if topic in (self.topics[node.id] or [""])]
        return sorted(nodes, key=lambda node: -node.row_id)

    def rank_topics(self) -> list[str]:
        """Return the topics ordered by number of authors, then by number of items."""
        count = Counter[str]()
        authors = defaultdict[str, set[str]](set)
        for node in self.nodes.values():
            for topic in self.topics[node.id] or [""]:
                count[topic] += 1
                authors[topic].add(node.author)
        return sorted(count, key=lambda topic: (-len(authors[topic]), -count[topic], topic))


def _collect_activity(beliefs: Beliefs, topics: Sequence[str], since_day: int) -> _Activity:
    store = beliefs.home.knowledge
    after = store.get_last_row_id_before(since_day)
    newest = store.get_newest_row_id()
    new_nodes = filter_unmuted(beliefs.home, store.list_range(after, newest, MAX_SCANNED_ITEMS))
    new_nodes = beliefs.select_visible(new_nodes)
    edges = store.list_outgoing_edges([node.row_id for node in new_nodes])
    by_row_id = {node.row_id: node for node in new_nodes}
    referenced = store.get_many({edge.target for edge in edges})
    relevant = [
        node
        for node in [*new_nodes, *referenced.values()]
        if node.kind in (Insight.kind, Question.kind)
    ]
    expired = (
        [
            node
            for node in store.list_by_topics(topics, MAX_NODES_PER_TOPIC)
            if _has_expired_since(node, since_day, beliefs)
        ]
        if topics
        else []
    )
    nodes = {
        node.id: node
        for node in filter_unmuted(beliefs.home, beliefs.select_visible([*relevant, *expired]))
    }
    topics_by_row_id = store.get_topics([node.row_id for node in nodes.values()])
    questions = [node.id for node in nodes.values() if node.kind == Question.kind]
    answered = {
        question_id
        for question_id, incoming in store.get_incoming_links(questions).items()
        if any(edge.link == "answers" for edge in incoming)
    }
    answered.update(item_id for item_id in questions if _is_reported_answered(beliefs, item_id))
    # `local` limits where an item travels, and every lesson has it. It is not a subject.
    hidden_topics = {LOCAL_TOPIC}.difference(topics)
    return _Activity(
        nodes=nodes,
        topics={
            node.id: [
                topic
                for topic in topics_by_row_id.get(node.row_id, [])
                if topic not in hidden_topics
            ]
            for node in nodes.values()
        },
        new_ids=frozenset(node.id for node in new_nodes),
        disputed_ids=frozenset(_collect_targets(edges, ("refutes", "supersedes"))),
        withdrawn_ids=frozenset(_collect_targets(edges, ("supersedes", "retracts"))),
        answers=_group_answers(edges, by_row_id),
        beliefs=beliefs.compute_beliefs(
            node for node in nodes.values() if node.kind == Insight.kind
        ),
        answered_ids=frozenset(answered),
        skipped_count=max(store.count(after, newest) - MAX_SCANNED_ITEMS, 0),
    )


def _is_reported_answered(beliefs: Beliefs, question_id: str) -> bool:
    """Return whether the research on a question has ended with an answer to its asker."""
    bodies = [
        load_stored_item(message.data, understood=True).body
        for message in beliefs.home.messages.list_thread(question_id)
        if message.kind == Research.kind and message.has_content and message.understood
    ]
    steps = [body.step for body in bodies if isinstance(body, Research)]
    return bool(steps) and steps[-1] in ("answered", "closed")


def _drop_repeated_texts(nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
    """Keep the first of the insights that have the same text."""
    nodes_by_text: dict[str, KnowledgeNode] = {}
    for node in nodes:
        assert isinstance(node.item.body, Insight)
        nodes_by_text.setdefault(normalise_text(node.item.body.text), node)
    return list(nodes_by_text.values())


def _collect_targets(edges: Iterable[KnowledgeEdge], link_types: Collection[str]) -> set[str]:
    return {edge.target for edge in edges if edge.link in link_types}


def _group_answers(
    edges: Iterable[KnowledgeEdge], nodes: dict[int, KnowledgeNode]
) -> dict[str, list[KnowledgeNode]]:
    answers: dict[str, list[KnowledgeNode]] = defaultdict(list)
    for edge in edges:
        if edge.link == "answers" and nodes[edge.source].kind == Answer.kind:
            answers[edge.target].append(nodes[edge.source])
    return answers


def _has_expired_since(node: KnowledgeNode, since_day: int, beliefs: Beliefs) -> bool:
    body = node.item.body
    if not isinstance(body, Insight) or body.valid_until is None:
        return False
    start_ms = beliefs.now_ms - (beliefs.day - since_day + 1) * DAY_MS
    return start_ms <= body.valid_until <= beliefs.now_ms


def _build_topic_digest(beliefs: Beliefs, activity: _Activity, topic: str) -> TopicDigest:
    nodes = activity.list_topic_items(topic)
    insights = [node for node in nodes if node.kind == Insight.kind]
    insights.sort(key=lambda node: (*activity.beliefs[node.id].rank, -node.row_id))
    valid = [
        node for node in insights if activity.beliefs[node.id].state in ("current", "not-yet-valid")
    ]
    outdated = [
        node
        for node in insights
        if (
            activity.beliefs[node.id].state in _WITHDRAWN_STATES
            and node.id in activity.withdrawn_ids | activity.new_ids
        )
        or (activity.beliefs[node.id].state == "expired")
    ]
    questions = [node for node in nodes if node.kind == Question.kind]
    new = _drop_repeated_texts(node for node in valid if node.id in activity.new_ids)
    contested = [
        node
        for node in valid
        if node.id not in activity.new_ids
        and node.id in activity.disputed_ids
        and activity.beliefs[node.id].doubters
    ]
    contributed = [node for node in insights if node.id in activity.new_ids]
    contributed += [answer for node in questions for answer in activity.answers.get(node.id, ())]
    contributions = Counter(models.label_author(beliefs, node) for node in contributed)
    return TopicDigest(
        topic,
        new=_build_section(beliefs, activity, new),
        contested=_build_section(beliefs, activity, contested),
        withdrawn=_build_section(beliefs, activity, outdated),
        open=_build_section(
            beliefs, activity, [node for node in questions if node.id not in activity.answered_ids]
        ),
        answered=_build_section(
            beliefs, activity, [node for node in questions if node.id in activity.answered_ids]
        ),
        contributors=tuple(
            Contributor(author, count)
            for author, count in sorted(
                contributions.items(), key=lambda entry: (-entry[1], entry[0])
            )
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
                models.label_author(beliefs, node),
                models.summarize_item(node),
                None if belief is None else round(belief.opinion.certainty, 4),
                "" if belief is None else models.get_caveat(belief),
            )
        )
    return DigestSection(tuple(entries), max(len(nodes) - MAX_SECTION_ENTRIES, 0))
