"""A digest: what was learned on some topics in some days of this home's life.

Reads what is known and changes nothing. Bounded: so many lines for each topic, so many topics, and
so much of what came is looked at. Days are those of this home; only how long a claim holds goes by
the dates that its author gave it. Texts were written by those who are named: they are data.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from peer.core.rows import Shown
from peer.knowledge import claims
from peer.knowledge.beliefs import TOPIC_NODES_MAX, Beliefs
from peer.knowledge.muting import heard
from peer.storage.knowledge import Node, Spoken
from protocol import DAY_MS
from protocol.knowledge import Belief
from protocol.messages import Answer, Insight, Question
from protocol.records import record

lines_max = 5  # of each part of a topic
topics_max = 20
contributors_max = 8
nodes_max = 5_000  # of what came in these days, the newest of each author
_TAKEN = ("superseded", "retracted")
ID_CHARS = 8


@record
class Entry(Shown):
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
class Contributor(Shown):
    """Who said how many `items`."""

    name: str
    items: int


@record
class Part(Shown):
    """The first entries of several; `more` are left out."""

    entries: tuple[Entry, ...] = ()
    more: int = 0


@record
class Learned(Shown):
    """What happened on one topic ("" for what has none).

    `new`: insights that came and hold, best standing first. `contested`: older ones that somebody
    disputes now. `gone`: what was superseded, retracted, or expired. `open`, `answered`: questions.
    `contributors`: who said how many of the insights and answers, most first.
    """

    topic: str
    new: Part
    contested: Part
    gone: Part
    open: Part
    answered: Part
    contributors: tuple[Contributor, ...]

    @property
    def parts(self) -> tuple[tuple[str, Part], ...]:
        """What there is, with its title."""
        named = (
            ("new", self.new), ("now contested", self.contested),
            ("no longer true", self.gone), ("open questions", self.open),
            ("answered questions", self.answered),
        )  # fmt: skip
        return tuple((title, part) for title, part in named if part.entries)


@record
class Digest(Shown):
    """What was learned in the last `days` days of this home's life; `more_topics` are left out.

    `passed_over`: how many items came beyond those that were looked at, the newest of each author.
    """

    days: int
    topics: tuple[Learned, ...]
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


def digest(knowing: Beliefs, topics: Sequence[str] = (), since_day: int = 0) -> Digest:
    """What came, and what changed, from a day of this home's life (0 is its first) on.

    Of these topics; of none given, those on which most came. The digest is for the peer's owner
    only, because it applies no visibility rules.
    """
    news = _gather(knowing, topics, since_day)
    days = max(knowing.day - since_day, 0) + 1
    wanted = list(dict.fromkeys(topics)) or news.busiest()
    told = [_learned(knowing, news, topic) for topic in wanted[:topics_max]]
    kept = tuple(one for one in told if one.parts)
    return Digest(days, kept, max(len(wanted) - topics_max, 0), news.passed_over)


@record
class _News:
    """What came (`fresh`: ids), and all that is spoken of here, by id and by topic."""

    nodes: dict[str, Node]
    topics: dict[str, list[str]]
    fresh: frozenset[str]
    disputed: frozenset[str]
    taken: frozenset[str]
    answers: dict[str, list[str]]  # authors of fresh answers, by question
    beliefs: dict[str, Belief]
    answered: frozenset[str]
    passed_over: int

    def on(self, topic: str) -> list[Node]:
        """What is on a topic, the newest first."""
        found = [one for one in self.nodes.values() if topic in (self.topics[one.id] or [""])]
        return sorted(found, key=lambda node: -node.n)

    def busiest(self) -> list[str]:
        """Topics, those of most authors first, and of these those with most items."""
        count, authors = Counter[str](), defaultdict[str, set[str]](set)
        for node in self.nodes.values():
            for topic in self.topics[node.id] or [""]:
                count[topic] += 1
                authors[topic].add(node.author)
        return sorted(count, key=lambda topic: (-len(authors[topic]), -count[topic], topic))


def _gather(knowing: Beliefs, topics: Sequence[str], since_day: int) -> _News:
    known = knowing.home.knowledge
    after, upto = known.before(since_day), known.newest()
    came = heard(knowing.home, known.between(after, upto, nodes_max))
    spoken = known.spoken_by([one.n for one in came])
    by_number = {one.n: one for one in came}
    touched = known.many({one.target for one in spoken})
    said = [one for one in [*came, *touched.values()] if one.kind in (Insight.kind, Question.kind)]
    expired = [
        one for one in known.about(topics, TOPIC_NODES_MAX)
        if _expired_since(one, since_day, knowing)
    ] if topics else []  # fmt: skip
    nodes = {node.id: node for node in heard(knowing.home, [*said, *expired])}
    names = known.topics_of([one.n for one in nodes.values()])
    questions = [one.id for one in nodes.values() if one.kind == Question.kind]
    answered = {
        id_ for id_, links in known.said_of(questions).items()
        if any(link.link == "answers" for link in links)
    }  # fmt: skip
    return _News(
        nodes=nodes,
        topics={one.id: names.get(one.n, []) for one in nodes.values()},
        fresh=frozenset(one.id for one in came),
        disputed=frozenset(_targets(spoken, ("refutes", "supersedes"))),
        taken=frozenset(_targets(spoken, ("supersedes", "retracts"))),
        answers=_answers(spoken, by_number),
        beliefs=knowing.beliefs(one for one in nodes.values() if one.kind == Insight.kind),
        answered=frozenset(answered),
        passed_over=max(known.count(after, upto) - nodes_max, 0),
    )


def _targets(spoken: Iterable[Spoken], links: Collection[str]) -> set[str]:
    return {one.target for one in spoken if one.link in links}


def _answers(spoken: Iterable[Spoken], nodes: dict[int, Node]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = defaultdict(list)
    for one in spoken:
        if one.link == "answers" and nodes[one.source].kind == Answer.kind:
            found[one.target].append(nodes[one.source].author)
    return found


def _expired_since(node: Node, since_day: int, knowing: Beliefs) -> bool:
    body = node.item.body
    if not isinstance(body, Insight) or body.valid_until is None:
        return False
    begin = knowing.now_ms - (knowing.day - since_day + 1) * DAY_MS
    return begin <= body.valid_until <= knowing.now_ms


def _learned(knowing: Beliefs, news: _News, topic: str) -> Learned:
    on = news.on(topic)
    insights = [one for one in on if one.kind == Insight.kind]
    insights.sort(key=lambda one: (*news.beliefs[one.id].rank, -one.n))
    holds = [one for one in insights if news.beliefs[one.id].state in ("current", "early")]
    gone = [
        one for one in insights
        if (news.beliefs[one.id].state in _TAKEN and one.id in news.taken | news.fresh)
        or (news.beliefs[one.id].state == "expired")
    ]  # fmt: skip
    questions = [one for one in on if one.kind == Question.kind]
    new = [one for one in holds if one.id in news.fresh]
    contested = [
        one for one in holds
        if one.id not in news.fresh and one.id in news.disputed and news.beliefs[one.id].doubters
    ]  # fmt: skip
    by = Counter(one.author for one in insights if one.id in news.fresh)
    by.update(author for one in questions for author in news.answers.get(one.id, ()))
    return Learned(
        topic,
        new=_part(knowing, news, new),
        contested=_part(knowing, news, contested),
        gone=_part(knowing, news, gone),
        open=_part(knowing, news, [one for one in questions if one.id not in news.answered]),
        answered=_part(knowing, news, [one for one in questions if one.id in news.answered]),
        contributors=tuple(
            Contributor(claims.named(knowing, author), count)
            for author, count in sorted(by.items(), key=lambda one: (-one[1], one[0]))
        )[:contributors_max],
    )


def _part(knowing: Beliefs, news: _News, nodes: list[Node]) -> Part:
    entries = []
    for node in nodes[:lines_max]:
        belief = news.beliefs.get(node.id)
        entries.append(
            Entry(
                node.id, claims.named(knowing, node.author), claims.line(node),
                None if belief is None else round(belief.opinion.certainty, 4),
                "" if belief is None else claims.odd(belief),
            )
        )  # fmt: skip
    return Part(tuple(entries), max(len(nodes) - lines_max, 0))
