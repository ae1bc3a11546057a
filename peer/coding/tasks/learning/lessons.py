"""Publish the lessons of accepted results as insights, and retract them if a result is taken back.

1. An agent submits a lesson with its result, and `transitions.finish_attempt` stores it on the
   worker.
2. The coordinator accepts the result: it passes its checks and reviews, and its commits land.
3. `settle_lessons` on the worker queues the insight and records its id in one transaction.

The insight is restricted to the peers of the user who submitted the task (READER-1).

The coordinator does this for a pool worker, and names it as the writer (POOL-24).

A lesson that a pool worker, a former member or text from a forge could have dictated is held until
the user approves exactly its text (LESSON-5). A merge vouches for nothing, because it shows no
lesson. Only a machine of the submitter can ask that user, so any other drops such a lesson.

The user can still reject or cancel a result that has landed, until it is merged. Its lesson is then
retracted.

The lesson of a repository or a squad carries the topic `local`, so that bridges of any version keep
it in the cluster. A lesson names the other peers whose text its agent has read, because each of
them could have dictated it.
"""

from __future__ import annotations

import hashlib

from peer.bus.mail.publication import flush_feed, queue_publication, withdraw_insight
from peer.coding.tasks.lifecycle.evidence import (
    derive_evidence,
)
from peer.coding.tasks.lifecycle.topics import derive_task_topics
from peer.coding.tasks.policy.provenance import (
    find_lesson_owner,
    list_readers,
    list_source_tasks,
)
from peer.coding.tasks.repository.repositories import identify_task_repository
from peer.coding.tasks.storage.lessons import Lesson, LessonStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.trust import filter_trustworthy, has_linked_input
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.approvals.kinds import build_approval
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import is_owner_squad
from peer.trust.policy import (
    OWNERS,
    Action,
    Party,
    Verdict,
    build_classifier,
    classify,
    decide,
    list_writers,
)
from soma_protocol import canonical, limits
from soma_protocol.errors import HumanNeededError, SomaError
from soma_protocol.messages import Insight, Restriction
from soma_protocol.records import replace
from soma_protocol.relay import LOCAL_TOPIC
from soma_registry.batch import get_batching

_RETRACTION_REASON = "the result of its task was not accepted"


def publish_lessons_now(peer: LocalPeer) -> None:
    """Settle the lessons that are due, and write them at once unless that costs a push."""
    if peer.home[LessonStore].list_due() and get_authorization(peer).may_act:
        settle_lessons(peer)
        if not get_batching(peer.share).is_rate_limited:
            flush_feed(peer)


def settle_lessons(peer: LocalPeer) -> list[str]:
    """Queue the insights and retractions that are due. The peer must be allowed to act.

    Returns:
        The problems. A lesson that the charter forbids is dropped; any other is tried again.
    """
    problems = []
    with peer.home.transaction():
        for lesson in peer.home[LessonStore].list_due():
            task = peer.home[TaskStore].get_by_row_id(lesson.task_row_id)
            try:
                if lesson.insight_id is None:
                    _publish_lesson(peer, task, lesson)
                else:
                    _retract_lesson(peer, lesson, lesson.insight_id)
            except HumanNeededError as error:
                peer.home[LessonStore].delete(lesson)
                problems.append(f"the lesson of task {task.id[:8]} was dropped: {error}")
            except SomaError as error:
                problems.append(
                    f"the lesson of task {task.id[:8]} will be published later: {error}"
                )
                break
    return problems


def build_lesson_approval(peer: LocalPeer, task: Task, lesson: Lesson) -> Approval:
    """Return the request to the user that covers exactly one text of a task's lesson."""
    summary = f"task {task.id[:8]} has a lesson for your sessions and agents"
    request = build_approval(peer, "lesson", task.id, summary, lesson.text)
    source = "a pool worker wrote it" if lesson.worker else "untrusted text may have dictated it"
    return replace(request, notes=(f"{source}; approve it only if they should follow it",))


def _publish_lesson(peer: LocalPeer, task: Task, lesson: Lesson) -> None:
    if derive_evidence(task) in ("flaky", "tests_changed"):
        peer.home[LessonStore].delete(lesson)  # It could teach other agents to get around a check.
        return
    sources = list_source_tasks(peer, task)
    contributors = _list_contributors(peer, sources)
    party_by_address = {address: classify(peer, address) for address in contributors}
    parties = {party for source in sources for party in source.origin.parties}
    verdict = decide(Action.PUBLISH_LESSON, {*parties, *party_by_address.values()})
    if verdict == Verdict.DENY:
        raise HumanNeededError("a muted peer has influenced it")
    if verdict == Verdict.ASK:
        if classify(peer, find_lesson_owner(peer, task)) not in OWNERS:
            raise HumanNeededError("it needs the approval of a user who does not own this machine")
        if build_lesson_approval(peer, task, lesson).state != "approved":
            peer.home[LessonStore].set_held(lesson, is_held=True)
            return
    # The user has vouched for pool workers. One whose token was cancelled is no such party.
    contributors = tuple(
        address for address, party in party_by_address.items() if party != Party.POOL_WORKER
    )
    if len(contributors) > limits.contributors_max:
        raise HumanNeededError(
            "too many peers have influenced it; publish it yourself with `peer knowledge add`"
        )
    # One untrusted name has the effect of many, so a long search result never costs the lesson.
    recalled = _list_recalled_insights(peer, sources)
    names = dict.fromkeys([*contributors, *_list_outsiders(peer, recalled)])
    contributors = tuple(sorted([*names][: limits.contributors_max]))
    repository = identify_task_repository(peer, task)
    squad = _find_squad(peer, task)
    topics = tuple(derive_task_topics(task, repository))
    body = Insight(
        text=lesson.text,
        topics=(*topics, LOCAL_TOPIC) if repository or squad or task.code.queue else topics,
        repository=repository,
        squad=squad,
        task=task.id,
        contributors=contributors or None,
        worker=lesson.worker or None,
        has_linked_input=_may_have_linked_input(peer, contributors, recalled) or None,
    )
    # A recurring task would otherwise publish the same lesson on every run.
    restriction = Restriction(owner=find_lesson_owner(peer, task), repository=repository)
    content = [
        restriction.owner,
        lesson.worker,
        body.text,
        body.repository or "",
        body.squad or "",
        *body.topics,
        *contributors,
    ]
    digest = hashlib.sha256(canonical.encode(content)).hexdigest()
    insight_id = peer.home[LessonStore].find_insight(digest)
    insight_id = insight_id or queue_publication(
        peer, body, is_automatic=True, restriction=restriction
    )
    peer.home[LessonStore].mark_published(lesson, insight_id, digest)


def _retract_lesson(peer: LocalPeer, lesson: Lesson, insight_id: str) -> None:
    if peer.home[LessonStore].count_uses(insight_id) == 1:
        withdraw_insight(peer, insight_id, _RETRACTION_REASON, is_automatic=True)
    peer.home[LessonStore].delete(lesson)


def _find_squad(peer: LocalPeer, task: Task) -> str | None:
    """Return the squad to which a task, or the nearest task that added it, was submitted."""
    squads = (ancestor.options.squad for ancestor in peer.home[TaskStore].list_ancestry(task))
    return next((squad for squad in squads if squad and not is_owner_squad(peer, squad)), None)


def _list_recalled_insights(peer: LocalPeer, tasks: list[Task]) -> list[KnowledgeNode]:
    """Return the insights that prompts or `recall` showed to agents.

    The agents are those of the tasks and of their ancestors, which wrote the tasks' texts.
    """
    store = peer.home[TaskStore]
    prefixes = {
        prefix
        for task in tasks
        for ancestor in store.list_ancestry(task)
        for prefix in store.list_shown_insights(ancestor)
    }
    return [
        node for prefix in prefixes for node in peer.home[KnowledgeStore].find_by_prefix(prefix)
    ]


def _may_have_linked_input(
    peer: LocalPeer, contributors: tuple[str, ...], recalled: list[KnowledgeNode]
) -> bool:
    """Return whether a linked cluster's text can have reached a task, such as through its text."""
    is_from_agent = any(map(build_classifier(peer).is_agent, contributors))
    has_linked_text = is_from_agent and peer.home.nodes.has_forwarded_items()
    return has_linked_text or any(map(has_linked_input, recalled))


def _list_outsiders(peer: LocalPeer, nodes: list[KnowledgeNode]) -> list[str]:
    """Return the untrusted or discredited writers of those insights that are not trustworthy."""
    trustworthy_ids = {node.id for node in filter_trustworthy(peer, nodes)}
    writers = {
        writer for node in nodes if node.id not in trustworthy_ids for writer in list_writers(node)
    }
    scorer = ReputationScorer(peer.home, peer.address)
    return sorted(writer for writer in writers if not scorer.is_credible(writer))


def _list_contributors(peer: LocalPeer, tasks: list[Task]) -> tuple[str, ...]:
    """Return the other peers that wrote part of these tasks, their code or their notes."""
    store = peer.home[TaskStore]
    addresses = set[str]()
    for task in tasks:
        addresses |= {note.author for note in store.list_notes(task) if "@" in note.sender}
        addresses |= list_readers(peer, task)
    return tuple(sorted(addresses - {peer.address}))
