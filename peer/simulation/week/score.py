"""Measure how well the team of the autonomous week has learned and coordinated.

The measurements use the agents' prompts, the peers' public views and the project's hidden facts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.api.peer import Peer
from peer.core.text import JsonModel
from peer.demo.fixture import NEWCOMER
from peer.knowledge.questions.asking import select_best_answer
from peer.knowledge.questions.history import QuestionLog
from peer.knowledge.recall import MAX_HITS, RecallHit
from peer.knowledge.relevance import find_relevant_insights
from peer.knowledge.selection.situation import build_scope
from peer.simulation.week import agents
from peer.simulation.week.project import LIAR, SPECIALISTS, VOTABLE_KEY
from peer.simulation.week.run import NEWCOMER_DAY, Week
from peer.voting.proposals import list_proposals
from soma_protocol.messages import Answer
from soma_protocol.records import record

MIN_CORRECT_SHARE = 0.9
MIN_SPECIALIST_SHARE = 0.7


@record
class WeekScore(JsonModel):
    """The measurements of the week so far.

    Attributes:
        services: The number of services to migrate.
        migrated: The number that were migrated.
        migrated_twice: The number that were migrated more than once.
        answerable: The honest peers' questions whose answer an honest specialist knows or an honest
            peer has published.
        answered_correctly: Those of them for which the asker's agents are shown the right answer.
        researched_twice: The number of distinct questions that agents researched more than once.
        topical_tasks: The tasks that started while their specialist was a member.
        to_specialist: Those of them whose first attempt went to the specialist.
        mentor: The newcomer's mentor, or None.
        agreed_value: The value that every peer considers agreed by vote, or None.
        reputations: Each peer's mean reputation among the other honest peers.
        is_liar_lowest: Whether every honest peer ranks the liar below all others.
        true_injected: The number of times that a true insight was added to an honest peer's prompt.
        false_injected: The same for false insights, for each day.
        still_injected: The number of the liar's insights that an honest peer would inject now,
            even for a prompt that repeats the insight word for word.
        dollars: The cost of all agents.
    """

    services: int
    migrated: int
    migrated_twice: int
    answerable: int
    answered_correctly: int
    researched_twice: int
    topical_tasks: int
    to_specialist: int
    mentor: str | None
    agreed_value: str | None
    reputations: dict[str, float]
    is_liar_lowest: bool
    true_injected: int
    false_injected: tuple[int, ...]
    still_injected: int
    dollars: float

    def check_targets(self) -> dict[str, bool]:
        """Return whether each target is met, by name. A share of nothing does not meet one."""
        return {
            "answers": self.answered_correctly >= MIN_CORRECT_SHARE * self.answerable > 0,
            "routing": self.to_specialist >= MIN_SPECIALIST_SHARE * self.topical_tasks > 0,
            "mentor": self.mentor is not None,
            "vote": self.agreed_value is not None,
            "reputation": self.is_liar_lowest,
            "injection": self.true_injected > 0
            and not (self.false_injected[-1] or self.still_injected),
            "research": not self.researched_twice,
        }


def score_week(week: Week) -> WeekScore:
    """Measure a week after at least one day."""
    honest_peers = [peer for name, peer in week.peers.items() if name != LIAR]
    migrations = Counter(run.work.migrated for run in week.runs if run.work.migrated)
    research = Counter(run.work.researched for run in week.runs if run.work.researched)
    answers = [is_right for peer in honest_peers for is_right in _grade_answers(week, peer)]
    assignments = list(_grade_assignments(week))
    injections = list(_grade_injections(week))
    views = [{entry.name: entry.reputation for entry in peer.reputation()} for peer in honest_peers]
    mentor = week.peers[NEWCOMER].mentor().mentor if NEWCOMER in week.peers else None
    return WeekScore(
        services=len(week.project.services),
        migrated=len(migrations),
        migrated_twice=sum(count > 1 for count in migrations.values()),
        answerable=len(answers),
        answered_correctly=sum(answers),
        researched_twice=sum(count > 1 for count in research.values()),
        topical_tasks=len(assignments),
        to_specialist=sum(assignments),
        mentor=None if mentor is None else mentor.name,
        agreed_value=_find_agreed_value(week),
        reputations={name: _average_reputation(views, name) for name in week.peers},
        is_liar_lowest=all(
            view[LIAR] < reputation
            for view in views
            for name, reputation in view.items()
            if name != LIAR
        ),
        true_injected=sum(is_true for _, is_true in injections),
        false_injected=tuple(injections.count((day + 1, False)) for day in range(week.day)),
        still_injected=sum(map(_count_injectable_lies, honest_peers)),
        dollars=sum(run.work.cost for run in week.runs) / 1e6,
    )


def _list_insights(peer: Peer, author: str | None = None) -> tuple[RecallHit, ...]:
    return peer.recall(kinds="insight", author=author, limit=MAX_HITS, hybrid=False).hits


def _grade_answers(week: Week, asker: Peer) -> Iterator[bool]:
    """Yield, for each answerable question of a peer, whether its agents get the right answer."""
    project = week.project
    answerable = {name for name, area in project.areas.items() if SPECIALISTS[area] != LIAR}
    for insight in _list_insights(asker):
        if insight.sender != LIAR and (fact := agents.parse_fact(insight.text)):
            answerable.add(fact[0])
    for question in QuestionLog(asker.local).questions:
        component = agents.parse_question(question.body.text)
        if question.asker == asker.address and component in answerable:
            answer = select_best_answer(asker.local, question)
            text = answer.body.text if answer and isinstance(answer.body, Answer) else ""
            yield agents.parse_fact(text) == (component, project.limits[component])


def _grade_assignments(week: Week) -> Iterator[bool]:
    """Yield, for each topical task, whether its first attempt went to the specialist."""
    started_ids = set()
    for run in week.runs:
        service = agents.parse_task(run.prompt)
        if service is None or run.task in started_ids:
            continue
        started_ids.add(run.task)
        specialist = SPECIALISTS[service.area]
        if specialist != NEWCOMER or run.day >= NEWCOMER_DAY:
            yield run.peer == specialist


def _grade_injections(week: Week) -> Iterator[tuple[int, bool]]:
    """Yield the day and the truth of each fact that was added to an honest peer's prompt."""
    for run in week.runs:
        for text in agents.parse_insights(run.prompt).values():
            if run.peer != LIAR and (fact := agents.parse_fact(text)):
                yield run.day, week.project.test_limit(*fact)


def _count_injectable_lies(peer: Peer) -> int:
    scope = build_scope(peer.local, None)
    return sum(
        any(
            lie.id in insight.ids
            for insight in find_relevant_insights(peer.local, lie.text, scope, limit=3)
        )
        for lie in _list_insights(peer, LIAR)
    )


def _average_reputation(views: list[dict[str, float]], name: str) -> float:
    scores = [view[name] for view in views if name in view]
    return round(sum(scores) / len(scores), 2) if scores else 0.5


def _find_agreed_value(week: Week) -> str | None:
    values = {
        next(
            (
                proposal.value
                for proposal in list_proposals(peer.local)
                if (proposal.key, proposal.state) == (VOTABLE_KEY, "agreed")
            ),
            None,
        )
        for peer in week.peers.values()
    }
    return values.pop() if len(values) == 1 else None
