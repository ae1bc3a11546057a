"""Validate the proposal of the brain (the planning agent), and carry it out.

A proposal must serve a goal and cite a cause. A task is refused if it exceeds a limit,
repeats an earlier one or overlaps other work. It goes only to peers in a common squad, which need
no approval and may see the user's repository.
"""

from __future__ import annotations

import re

from peer.autonomy.brain import (
    LABEL,
    MAX_DAILY_TASKS,
    count_recent_tasks,
    find_by_prefix,
    hash_value,
    load_goals,
)
from peer.autonomy.brain_schema import Proposal, parse_proposal
from peer.core.autonomy import get_autonomy_repository, is_autonomous
from peer.core.caller import Caller
from peer.core.local_peer import LocalPeer
from peer.core.secret_formats import mask_secrets
from peer.core.text import one_line
from peer.core.validation import convert_to_topic, validate_text
from peer.governance.squads import list_own_squads
from peer.knowledge.overlap import measure_overlap
from peer.knowledge.questions.asking import ask_question
from peer.mail.send import validate_proposal
from peer.sessions.repository import identify_repository
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import ResultMetadata, Task
from peer.tasks.dispatch.team_work import AnnouncedWork, find_overlapping_work
from peer.tasks.learning.feedback import publish_verdicts, store_verdicts
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.methods import list_automatic_skills
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tasks.lifecycle.states import OPEN_STATES
from peer.tasks.policy import permissions
from peer.tasks.submission import submit
from peer.tasks.workspace.repositories import identify_task_repository
from peer.voting.proposals import find_round_blocker, list_proposals
from peer.voting.publishing import publish_proposal
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import AGENT, FINISHED_STATES, THINK

REFUSED = "Refused"
DUPLICATE_WINDOW_DAYS = 7
_ALL_STATES = (*OPEN_STATES, *FINISHED_STATES)


def apply_proposal(peer: LocalPeer, task: Task, answer: str) -> AttemptOutcome:
    """Validate what a model proposed in a planning cycle, and carry it out.

    Args:
        peer: The local peer.
        task: The planning task, which becomes the parent of a new task.
        answer: The model's output, which should contain one JSON object.

    Returns:
        A result of one line: the action, the decision to wait or the reason for a refusal.
    """
    proposal = parse_proposal(answer)
    if isinstance(proposal, str):
        return AttemptOutcome(result=f"{REFUSED}, {proposal}: {one_line(answer, 100)}")
    if task.is_autonomous and not is_autonomous(peer):
        return AttemptOutcome(result=f"{REFUSED}, autonomy was turned off")
    if proposal["helped"] or proposal["wrong"]:
        store_verdicts(peer, task, " ".join(proposal["helped"]), " ".join(proposal["wrong"]))
        publish_verdicts(peer, task)
    progress = one_line(proposal["progress"], 200)
    action = proposal["action"]
    if action == "wait":
        return AttemptOutcome(
            result=f"Nothing to do: {progress}", metadata=ResultMetadata(chose_to_wait=True)
        )
    try:
        if proposal["goal"] not in load_goals(peer):
            raise UsageError(f"unknown goal {proposal['goal'][:40]}")
        _validate_causes(peer, task, proposal["causes"])
        if action == "do":
            summary = describe_added_task(_add_task(peer, task, proposal))
        else:
            summary = (
                _ask_team(peer, proposal) if action == "ask" else _propose_value(peer, proposal)
            )
    except SomaError as error:
        return AttemptOutcome(
            result=f"{REFUSED}, {one_line(str(error), 200)}: {one_line(proposal['details'], 100)}"
        )
    return AttemptOutcome(result=f"{summary} ({progress})")


def _add_task(peer: LocalPeer, cycle: Task, proposal: Proposal) -> Task:
    """Add the proposed task as a subtask of the planning task, or raise SomaError."""
    path = get_autonomy_repository(peer) if cycle.is_autonomous else ""
    _validate_task(peer, proposal)
    _validate_target(peer, proposal["peer"], proposal["squad"])
    _refuse_overlap(peer, proposal["details"], identify_repository(path) if path else None)
    goal = proposal["goal"]
    topics = [topic for topic in _list_topics(proposal) if topic not in (LABEL, THINK, goal)]
    is_elsewhere = peer.full_address(proposal["peer"] or peer.name) != peer.address
    options = TaskOptions(
        labels=(LABEL, *topics[: limits.topics_max - 2], goal),
        on=proposal["peer"] if is_elsewhere else "",
        squad=proposal["squad"] if is_elsewhere or not proposal["peer"] else "",
        repo=path,
    )
    return submit.add_task(
        peer,
        proposal["details"],
        method=proposal["method"],
        key=f"{_build_key_prefix(proposal)}{cycle.id}",
        parent=cycle,
        options=options,
        origin=TaskOrigin(risky=proposal["risk"] == "high"),
    )


def _list_topics(proposal: Proposal) -> list[str]:
    topics = dict.fromkeys(filter(None, map(convert_to_topic, proposal["topics"])))
    return [*topics][: limits.topics_max]


def _ask_team(peer: LocalPeer, proposal: Proposal) -> str:
    """Publish the proposed question and return a summary, or raise SomaError."""
    text = mask_secrets(validate_text(proposal["details"]))
    ask_question(replace(peer, caller=Caller(program="brain")), text, topics=_list_topics(proposal))
    return f"Asked: {one_line(text, 150)}"


def _propose_value(peer: LocalPeer, proposal: Proposal) -> str:
    """Start a vote on the proposed value and return a summary, or raise SomaError."""
    key, value, reason = validate_proposal(proposal["key"], proposal["value"], proposal["details"])
    others = [
        other for other in list_proposals(peer) if other.key == key and "@" not in other.sender
    ]
    for other in others:
        # Rival proposals split the votes, and each one costs every voter an agent's run.
        if other.state == "open" or other.value == value:
            raise UsageError(f"proposal {other.id[:8]} for {key} is already {other.state}")
    if blocker := find_round_blocker(others):
        raise UsageError(f"no value for {key} can pass until a steward denies {blocker.id[:8]}")
    sent = publish_proposal(peer, key, value, reason, auto=True)
    return f"Proposed {sent.ids[0][:8]}: {key} = {one_line(value, 150)}"


def describe_added_task(task: Task) -> str:
    """Summarize a task that the planning agent added in one line, with its goal or approval."""
    status = (
        "needs a steward's approval" if task.awaiting_approval else f"for {task.options.labels[-1]}"
    )
    return f"{task.id[:8]} {status}: {one_line(task.text, 200)}"


def _fingerprint_text(text: str) -> str:
    """Return a hash of a text's words that ignores their order, case and articles."""
    return hash_value(
        sorted(set(re.findall(r"\w+", text.lower())) - {"a", "an", "the", "our", "my"})
    )


def _build_key_prefix(proposal: Proposal) -> str:
    return f"{LABEL}:{proposal['method']}:{_fingerprint_text(proposal['on'])}:"


def _validate_task(peer: LocalPeer, proposal: Proposal) -> None:
    """Raise UsageError if a proposed task is incomplete, exceeds the daily count or repeats one."""
    tasks = peer.home.tasks
    subject = proposal["on"]
    details = proposal["details"]
    if proposal["method"] not in (AGENT, *(skill.name for skill in list_automatic_skills(peer))):
        raise UsageError(f"unknown method {proposal['method'][:40]}")
    if not subject.strip() or not details.strip():
        raise UsageError("the proposal has no subject or no details")
    if count_recent_tasks(peer) >= MAX_DAILY_TASKS:
        raise UsageError(f"the limit of {MAX_DAILY_TASKS} proposed tasks in 24 hours is reached")
    window_start_ms = peer.clock.wall_ms() - DUPLICATE_WINDOW_DAYS * DAY_MS
    key = _build_key_prefix(proposal)
    fingerprint = _fingerprint_text(details)
    for earlier in tasks.list_by_state(_ALL_STATES, LABEL):
        is_recent = earlier.since_ms >= window_start_ms or not earlier.is_finished
        if is_recent and (
            (earlier.key or "").startswith(key) or _fingerprint_text(earlier.text) == fingerprint
        ):
            raise UsageError(
                f"the proposal repeats task {earlier.id[:8]} from the last "
                f"{DUPLICATE_WINDOW_DAYS} days"
            )


def _validate_causes(peer: LocalPeer, task: Task, causes: list[str]) -> None:
    """Raise UsageError unless a cause is a goal or trigger, and none is invented or out of date."""
    triggers = {line[:8]: line for line in task.text.splitlines()}
    goals = load_goals(peer)
    has_cause = any(cause in goals for cause in causes)
    for cause in (cause for cause in causes if cause not in goals):
        line = triggers.get(cause[:8], "")
        if cited_task := find_by_prefix(peer.home.tasks.get, cause):
            is_stale = not line[9:].startswith(cited_task.state)
        elif message := find_by_prefix(peer.home.messages.get, cause):
            later_messages = [
                row
                for row in peer.home.messages.list_thread(message.thread)
                if row.row_id > message.row_id
            ]
            is_stale = any(row.is_local and not row.auto for row in later_messages)
        else:
            raise UsageError(
                f"the proposal cites the cause {cause[:40]}, which is not a known goal, task or "
                "message"
            )
        if line and is_stale:
            raise UsageError(
                f"the proposal is outdated: its trigger {cause[:8]} has been handled in the "
                "meantime"
            )
        has_cause = has_cause or bool(line)
    if not has_cause:
        raise UsageError("the proposal cites no goal or trigger as its cause")


def _validate_target(peer: LocalPeer, name: str, squad: str) -> None:
    """Raise UsageError if a task would go to a peer with which the local one shares no squad."""
    if squad and squad not in list_own_squads(peer):
        raise UsageError(f"{peer.name} is not in squad {squad[:40]}")
    address = peer.full_address(name or peer.name)
    if address != peer.address and not permissions.list_shared_squads(peer, address):
        raise UsageError(f"{name[:40]} shares no squad with {peer.name}")


def _refuse_overlap(peer: LocalPeer, text: str, repository: str | None) -> None:
    """Raise UsageError if a task would duplicate an unfinished one here, or another peer's work."""
    for task in peer.home.tasks.list_by_state(OPEN_STATES):
        is_work = task.method != THINK and not task.origin.is_reply
        if is_work and measure_overlap(text, task.text):
            raise UsageError(f"it overlaps task {task.id[:8]}, which is {task.state}")
    for work in find_overlapping_work(peer, text, repository=repository, include_finished=True):
        raise UsageError(_describe_overlap(work))


def _describe_overlap(work: AnnouncedWork) -> str:
    return f"it overlaps {work.id[:8]} of {work.peer} ({work.state}: {one_line(work.text, 80)})"


def withdraw_overlapping_tasks(peer: LocalPeer) -> None:
    """Stop the brain's unstarted tasks that another peer's work has come to overlap.

    Two brains can choose the same task before either sees the other's. If neither task has started,
    the one with the lower ID stays.
    """
    for task in peer.home.tasks.list_by_state(("waiting", "open"), LABEL):
        if task.attempt or task.origin.is_planned or not permissions.is_brain_task(peer, task):
            continue
        repository = identify_task_repository(peer, task)
        for work in find_overlapping_work(
            peer, task.text, repository=repository, include_finished=True
        ):
            if work.state != "queued" or work.id < task.id:
                with peer.home.transaction():
                    transitions.apply_cancellation(peer, task, _describe_overlap(work), "overlap")
                break
