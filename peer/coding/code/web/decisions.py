"""Describe the evidence, findings and commit messages of results, and apply the user's decisions.

The checkbox of a finding is named after its task and its digest. It therefore accepts only the
content that the page showed, and a form accepts nothing unless it ticks every finding (WEB-4).
"""

from __future__ import annotations

from collections.abc import Sequence

from peer.coding.code.merging.commit_message import list_commit_messages
from peer.coding.code.merging.gate import list_findings
from peer.coding.code.merging.unmerged import describe_target
from peer.coding.tasks.formatting.findings import escape_path, format_task_command
from peer.coding.tasks.lifecycle.merge_records import get_target
from peer.coding.tasks.operations.task import accept_results
from peer.coding.tasks.policy.acceptance import Finding, encode_path
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.web.tasks import require_shown_result
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form
from soma_protocol.errors import HumanNeededError, SomaError


def describe_result(peer: Peer, task: TaskSummary, changes: Row | None) -> Row:
    """Return the template values of a result.

    Args:
        peer: The local peer.
        task: The task.
        changes: The page's diff, as `build_changes` returns it.
    """
    stored = peer.home[TaskStore].get(task.id)
    files = {file["diff"].path: file for file in changes["files"]} if changes else {}
    check = stored.result_metadata.check
    values: Row = {
        "task": task,
        "check": check,
        "attempt": stored.attempt,
        "changed_tests": [
            (escape_path(path), files[path]["link"] if path in files else "")
            for path in (check.check_inputs if check else ())
        ],
        "branch": get_target(peer.local, stored) if stored.code.queue else "",
        "is_uncommitted": stored.options.uncommitted,
        "target": describe_target(peer.local, stored) if stored.code.queue else "",
        "findings": [],
        "messages": [],
        "error": changes["error"] if changes else "",
    }
    if task.is_own and not values["error"]:
        try:
            findings = changes["diff"].findings if changes else list_findings(peer.local, [stored])
            values["findings"] = [
                _describe_finding(finding, files.get(finding.path))
                for finding in findings
                if finding.task == task.id
            ]
            values["messages"] = list_commit_messages(peer.local, stored)
        except SomaError as error:
            values["error"] = str(error)
    values["needs_acceptance"] = not all(row["is_accepted"] for row in values["findings"])
    return values


def _describe_finding(finding: Finding, file: Row | None) -> Row:
    is_partly_hidden = finding.spans_commits or (file is not None and file["diff"].is_omitted)
    command = format_task_command("diff", [finding.task], [finding.path]).strip()
    return {
        "field": _name_field(finding),
        "path": escape_path(finding.path),
        "description": finding.description,
        "is_accepted": finding.is_accepted,
        "link": file["link"] if file else "",
        "command": command if is_partly_hidden else "",
    }


def _name_field(finding: Finding) -> str:
    return f"accept-{finding.task}-{finding.digest}"


def require_ticked_findings(peer: Peer, task_ids: Sequence[str], form: Form) -> list[Finding]:
    """Return the findings of some tasks that are not accepted yet.

    Raises:
        HumanNeededError: The form does not tick one of them, or ticks another version of it.
    """
    findings = list_findings(peer.local, [peer.home[TaskStore].get(id) for id in task_ids])
    unaccepted = [finding for finding in findings if not finding.is_accepted]
    for finding in unaccepted:
        if form.get(_name_field(finding)) != "on":
            subject = escape_path(finding.path) or "the evidence"
            raise HumanNeededError(
                f"{subject} of task {finding.task[:8]} needs your acceptance",
                "review the task's latest version and tick its boxes",
            )
    return unaccepted


def accept_findings(peer: Peer, task_ids: Sequence[str], findings: Sequence[Finding]) -> str:
    """Accept some tasks with exactly these findings, and return the equivalent command."""
    paths = [finding.path for finding in findings if finding.path]
    names = list(map(encode_path, paths))
    accept_results(peer.local, task_ids, names, shown=[finding.digest for finding in findings])
    return format_task_command("accept", task_ids, paths).strip()


def accept_result(peer: Peer, task_id: str, form: Form) -> str:
    """Accept the result that a form names, and return the equivalent command.

    Raises:
        UsageError: The result has changed, or a commit message is invalid.
        HumanNeededError: A finding is not ticked.
    """
    require_shown_result(peer, task_id, form)
    findings = require_ticked_findings(peer, [task_id], form)
    return accept_findings(peer, [task_id], findings)
