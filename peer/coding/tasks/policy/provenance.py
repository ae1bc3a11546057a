"""Identify the parties of a task or a call. `peer.trust.policy` decides their rights."""

from __future__ import annotations

import hashlib
import json
import os

from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.wire.tasks import SHELL
from peer.home.caller import TASK_VARIABLE
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import (
    load_digests,
)
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_common_squads, list_squads_of
from peer.trust.policy import Action, Party, Verdict, build_classifier, classify, decide, is_allowed
from soma_protocol.errors import HumanNeededError
from soma_protocol.governance.effective import RUN_EFFECT


def get_calling_task(peer: LocalPeer) -> Task | None:
    """Return the task whose agent or command started this process, or None for a user or worker.

    Raises:
        HumanNeededError: The process belongs to a task of a different identity.
    """
    address, _, attempt_id = os.environ.get(TASK_VARIABLE, "").partition("/")
    if not attempt_id or peer.caller.is_relayed:
        return None
    if address != peer.address:
        raise HumanNeededError(
            f"this agent runs a task of {address} and cannot act as {peer.address}"
        )
    return peer.home[TaskStore].get(attempt_id.partition(":")[0])


def list_commands(peer: LocalPeer, task: Task) -> str:
    """Return the setup and the checks that run for a task, one per line."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    commands = () if queue is None else (queue.state.config.setup, queue.state.config.check)
    return "\n".join(filter(None, (*commands, task.options.check)))


def name_approval(peer: LocalPeer, task: Task) -> str:
    """Return a name for all that one approval covers: a task's origin, text and commands."""
    # Another peer's shell command must not be repeated at will.
    is_single_use = task.method == SHELL and task.is_foreign
    run = [task.term, _number_run(peer, task)] if is_single_use else None
    content = json.dumps([task.submitter, task.method, task.text, list_commands(peer, task), run])
    return f"{task.id}:{hashlib.sha256(content.encode()).hexdigest()[:32]}"


def _number_run(peer: LocalPeer, task: Task) -> int:
    """Return a number that rises within a term whenever a task's command has run here."""
    if task.is_replica:
        return task.attempt
    # A coordinator raises the attempt only after the approval. An interrupted one is repeated.
    return max(
        (
            attempt.attempt
            for attempt in peer.home[TaskStore].list_attempts(task)
            if attempt.attempt <= task.attempt and attempt.outcome not in (None, "declined")
        ),
        default=0,
    )


def is_approved(peer: LocalPeer, task: Task) -> bool:
    """Return whether a steward has approved a task with its present setup and checks."""
    # A reset or a revocation may have voided the approval since it was applied.
    decisions = (
        get_authorization(peer).get_decision(digest, peer.address)
        for digest, state in load_digests(peer, RUN_EFFECT, name_approval(peer, task)).items()
        if state == "approved"
    )
    return any(decision and decision.decision == "approve" for decision in decisions)


def list_involved_peers(peer: LocalPeer, task: Task) -> set[str]:
    """Return the other peers that submitted, coordinated or worked on a task or its inputs."""
    names = {
        task.submitter,
        task.coordinator,
        *task.code.authors,
        *(run.engine for run in peer.home[TaskStore].list_runs(task)),
    }
    if task.origin.sources:  # `TaskOrigin.parties` covers the user's own agents.
        has_same_user = build_classifier(peer).has_same_user
        names.update(each.author for each in task.origin.sources if not has_same_user(each.author))
    if task.options.is_remote:
        names.update(attempt.worker for attempt in peer.home[TaskStore].list_attempts(task))
    if task.options.reviewer and task.attempt > 1:  # Its comments may be among the notes.
        names.add(task.options.reviewer)
    if task.term > 1:  # These include the earlier coordinators.
        names.update(peer.home[TaskSyncStore].list_subscribers(task.row_id))
    return {name for name in names if "@" in name and name != peer.address}


def list_readers(peer: LocalPeer, task: Task) -> set[str]:
    """Return the full addresses of the other peers that may get to see a task's result.

    These are the submitter and earlier workers. A subtask inherits the readers of its ancestors,
    because their agents read its result.
    """
    ancestry = peer.home[TaskStore].list_ancestry(task)
    return {address for ancestor in ancestry for address in list_involved_peers(peer, ancestor)}


def list_source_tasks(peer: LocalPeer, task: Task) -> list[Task]:
    """Return a task and the stored tasks whose results lead to it, at any depth."""
    store = peer.home[TaskStore]
    sources = {task.row_id: task}
    pending = [task]
    while pending:
        current = pending.pop()
        for source in (*store.list_dependencies(current), *store.list_subtasks(current)):
            if source.row_id not in sources:
                sources[source.row_id] = source
                pending.append(source)
    return list(sources.values())


def has_doubtful_predecessor(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task gets a result whose authors may not publish a lesson unasked."""
    parties = {
        party
        for source in list_source_tasks(peer, task)[1:]
        for party in (
            *source.origin.parties,
            *(classify(peer, address) for address in list_involved_peers(peer, source)),
        )
    }
    return bool(parties) and not is_allowed(Action.PUBLISH_LESSON, parties)


def find_lesson_owner(peer: LocalPeer, task: Task) -> str:
    """Return the full address of the peer that submitted a task, or the first of its ancestors."""
    return peer.home[TaskStore].list_ancestry(task)[-1].submitter or peer.address


def classify_for_tasks(peer: LocalPeer, address: str) -> Party:
    """Return the party of another peer in a task, where only a shared squad confers trust.

    A peer of the same home and an agent may write to the user's agents without being in a squad.
    """
    party = classify(peer, address)
    is_trusted = is_allowed(Action.RUN_TASK, [party])
    return Party.GUEST if is_trusted and not list_common_squads(peer, [address]) else party


def list_task_parties(peer: LocalPeer, task: Task) -> set[Party]:
    """Return the parties that have influenced a task, its base or its result."""
    addresses = list_involved_peers(peer, task)
    parties = task.origin.parties | {classify_for_tasks(peer, address) for address in addresses}
    if task.result_metadata.by is not None:  # The result came from another machine.
        parties.add(Party.OWN_MACHINE)
    return parties


def may_show_task(peer: LocalPeer, task: Task) -> bool:
    """Return whether a model may read a task's text, notes, errors and result (SESS-7).

    A steward accepts another peer's task by approving it. The user accepts the work of a peer by
    naming it, or its squad, as the task's destination or reviewer.
    """
    classifier = build_classifier(peer)
    for address in list_involved_peers(peer, task):
        verdict = decide(Action.SHOW_TASK, [classifier.classify(address)])
        if verdict == Verdict.DENY:
            return False
        if verdict == Verdict.ASK and not (
            _is_chosen(peer, task, address) or is_approved(peer, task)
        ):
            return False
    return True


def _is_chosen(peer: LocalPeer, task: Task, address: str) -> bool:
    options = task.options
    is_named = address in map(peer.full_address, filter(None, (options.on, options.reviewer)))
    return task.is_own and (is_named or options.squad in list_squads_of(peer, address))
