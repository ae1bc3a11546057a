"""Accept the results of tasks for the user, with the files that are held back."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.lifecycle.merge_records import recall_landing
from peer.coding.tasks.policy import acceptance
from peer.coding.tasks.policy.acceptance import Finding, encode_path
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import stage_command
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.records import replace


def accept_results(
    peer: LocalPeer,
    tasks: Sequence[Task],
    paths: Collection[str] = (),
    shown: Collection[str] | None = None,
) -> list[Finding]:
    """Accept the evidence of some tasks and the named files, and end any wait for a review.

    Args:
        peer: The local peer.
        tasks: The tasks.
        paths: Paths of findings, as they are or as `encode_path` returns them. Any other
            value is a pattern of generated files, which is remembered for the repository.
        shown: The digests of the findings that the caller has shown. By default, those of the
            user's latest diff or refused merge, if there was one.

    Returns:
        All findings of the tasks, including those that are still not accepted.

    Raises:
        HumanNeededError: The caller is an agent, or a result has changed since it was shown.
        UsageError: A path has no finding, or a task has nothing to accept.
    """
    from peer.coding.code.merging.gate import list_findings

    require_user(peer.caller, "accept a result")
    tasks = [recall_landing(task) for task in tasks]
    findings = list_findings(peer, tasks)
    names = {spell(item.path): item.path for spell in (str, encode_path) for item in findings}
    patterns = {pattern: _list_covered(findings, pattern) for pattern in set(paths) - names.keys()}
    if unknown := [pattern for pattern, matches in patterns.items() if not matches]:
        raise UsageError(
            f"{format_paths(unknown)} is neither a held file nor a pattern of held generated files",
            f"name each file as `peer task diff {tasks[0].id[:8]} --stat` does",
        )
    named = {"", *(names[path] for path in paths if path in names)}
    selected = {item for item in findings if item.path in named}.union(*patterns.values())
    with peer.home.transaction():
        for task in tasks:
            chosen = [item for item in selected if item.task == task.id]
            _accept_result(peer, task, chosen, shown)
            digests = [item.digest for item in chosen if item.path in named]
            acceptance.record_acceptance(peer, task, digests)
            for pattern, matches in patterns.items():
                if matches.intersection(chosen):
                    acceptance.record_pattern(peer, task, pattern)
    # The caller reports the remaining findings, but that does not replace an earlier view.
    unseen = {task.id for task in tasks if acceptance.load_shown_digests(peer, task) is None}
    acceptance.record_shown(peer, unseen & {item.task for item in findings if item.path}, findings)
    sync_tasks(peer, [task for task in tasks if not task.is_finished])
    return [replace(item, is_accepted=True) if item in selected else item for item in findings]


def _list_covered(findings: Sequence[Finding], pattern: str) -> set[Finding]:
    if not pattern.strip("*/."):
        raise UsageError(f"the pattern {pattern!r} is too wide", "name a directory, as in 'dist/*'")
    return {item for item in findings if acceptance.is_covered(item.path, item.reason, pattern)}


def _accept_result(
    peer: LocalPeer, task: Task, findings: Sequence[Finding], shown: Collection[str] | None
) -> None:
    digests = {finding.digest for finding in findings if not finding.is_accepted}
    if shown is None:
        shown = acceptance.load_shown_digests(peer, task)
    is_replaced = list_shown_commits(peer.home[TaskStore].get(task.id)) != list_shown_commits(task)
    if is_replaced or (shown is not None and not digests.issubset(shown)):
        raise HumanNeededError(
            f"task {task.id[:8]} has changed since you saw it, so nothing was accepted",
            f"review it with `peer task diff {task.id[:8]}`",
        )
    is_undecided = task.state in ("review", "reviewing") or task.is_stopped_short
    is_undecided = is_undecided and task.is_own and task.pending_action != "accept"
    has_result = task.is_own and task.state == "done" and derive_evidence(task) is not None
    if is_undecided or not (has_result or any(finding.path for finding in findings)):
        stage_command(peer, task, "accept")  # This raises the error for any other state.
    if task.is_stopped_short and not task.result_metadata.changed:
        digest = acceptance.digest_empty_result(task, "no_change")
        acceptance.record_acceptance(peer, task, [digest])
