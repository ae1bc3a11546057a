"""Remember the findings of each result, and those that the user has seen and accepted (GATE-4).

`peer.coding.code.merging.gate` computes the findings. A shown or accepted one is an approval of
the kind `finding`, whose subject is the task. Reading these runs no git, so ticks and views can use
them. Every finding needs an acceptance, whereas `user_review` only ensures that a merge takes the
commits that the user has read, if any.

An accepted pattern of generated files is an approval of the kind `generated`. It applies to all
results in one repository, but only to files that are held for `GENERATED_REASONS` alone (GATE-4).
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from hashlib import sha256
from typing import Any, Literal, NamedTuple, get_args
from urllib.parse import quote

from peer.coding.tasks.lifecycle.evidence import Evidence, derive_evidence
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.state_keys import FINDINGS
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.home.caller import get_agent_name, require_user
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from peer.trust.approvals import kinds
from peer.trust.approvals.store import Approval, ApprovalStore
from soma_protocol import wire
from soma_protocol.records import record, replace

FileReason = Literal[
    "hook",
    "ci",
    "environment",
    "editor",
    "agent",
    "install",
    "configuration",
    "script",
    "on_path",
    "executable",
    "shadowing_module",
    "ignore_rules",
    "ignored",
    "secret",
    "unread",
    "binary",
    "too_large",
    "long_line",
    "symbolic_link",
    "submodule",
    "invalid_encoding",
    "hidden_characters",
    "misleading_name",
    "name_collision",
    "attributes",
]
GENERATED_REASONS = ("binary", "too_large", "long_line", "invalid_encoding", "hidden_characters")


@record
class Finding(JsonModel):
    """A fact about a result that the user has to accept: its evidence, or one of its files.

    Attributes:
        task: The task's ID.
        path: The file's untrusted path, or "" if the finding is the evidence.
        reason: The evidence, or the main reason for which the file is held back.
        description: All reasons, for people.
        digest: Identifies the change, also after a rebase. If several commits change the file, a
            dot and a digest of those steps follow.
        is_accepted: Whether the user has accepted exactly this, or a pattern that covers it.
    """

    task: str
    path: str
    reason: Evidence | FileReason
    description: str
    digest: str
    is_accepted: bool = False

    @property
    def spans_commits(self) -> bool:
        """Whether several commits change the file, so that a combined diff may hide a version."""
        return "." in self.digest


class _Record(NamedTuple):
    """The gate's last inspection of one task.

    Attributes:
        version: Identifies the commits and the evidence that were last inspected.
        findings: The path, the digest and the reason of each finding of that version.
        check: The `CheckSummary` of a run on this machine that gave weaker evidence than reported.
    """

    version: str = ""
    findings: Sequence[Sequence[str]] = ()
    check: dict[str, Any] | None = None


def compute_digest(*values: object) -> str:
    """Return a hash of JSON values."""
    return sha256(json.dumps(values).encode()).hexdigest()


def digest_empty_result(task: Task, evidence: Evidence) -> str:
    """Return the digest of the evidence for a result without code."""
    return compute_digest(task.id, task.attempt, evidence)


def has_unaccepted_evidence(peer: LocalPeer, task: Task) -> bool:
    """Return whether a result of the user is not `checked`, and the user has not accepted that.

    A merge settles only results that have code. After a rebase, an acceptance counts again once the
    gate has inspected the new commits.
    """
    evidence = derive_evidence(task)
    if evidence is None or evidence == "checked" or task.is_foreign:
        return False
    if evidence == "no_change" or not list_shown_commits(task):
        return digest_empty_result(task, evidence) not in _load_accepted(peer, task)
    paths = _list_pending_paths(peer, task)
    return not task.is_merged and (paths is None or "" in paths)


def list_unaccepted_paths(peer: LocalPeer, task: Task) -> list[str] | None:
    """Return the files that await acceptance, or None if the gate has not inspected this result."""
    paths = _list_pending_paths(peer, task)
    return None if paths is None else list(filter(None, paths))


def record_findings(peer: LocalPeer, task: Task, findings: Sequence[Finding]) -> list[Finding]:
    """Store all findings of a task's result, and return them with `is_accepted` set."""
    version = _identify_version(task)
    rows = [[finding.path, finding.digest, finding.reason] for finding in findings]
    entry = _load_record(peer, task.id)
    if (entry.version, entry.findings) != (version, rows):  # Each write refreshes open pages.
        with peer.home.transaction(durable=False):
            entry = _load_record(peer, task.id)._replace(version=version, findings=rows)
            _store_record(peer, task.id, entry)
    accepted = _load_accepted(peer, task) | _select_generated(peer, task, rows)
    return [replace(finding, is_accepted=finding.digest in accepted) for finding in findings]


def record_shown(peer: LocalPeer, task_ids: Iterable[str], findings: Sequence[Finding]) -> None:
    """Record that the user saw these findings of some tasks. An agent's reading does not count."""
    for task_id in task_ids:
        shown = _add_combined_digests(item.digest for item in findings if item.task == task_id)
        kinds.record_shown(peer, "finding", task_id, ["", *shown])  # "" stands for the view itself.


def load_shown_digests(peer: LocalPeer, task: Task) -> Collection[str] | None:
    """Return the digests that the user last saw or has accepted, or None if there was no view."""
    digests = kinds.load_digests(peer, "finding", task.id)
    return digests.keys() if "" in digests else None


def record_acceptance(peer: LocalPeer, task: Task, digests: Iterable[str]) -> None:
    """Record the user's acceptance of findings. Must be called inside a transaction."""
    require_user(peer.caller, "accept a result")
    for digest in _add_combined_digests(digests):
        peer.home[ApprovalStore].save(Approval("", "finding", task.id, digest, state="approved"))


def is_covered(path: str, reason: str, pattern: str) -> bool:
    """Return whether a pattern covers a finding. Its only wildcard, `*`, also matches slashes."""
    return reason in GENERATED_REASONS and fnmatchcase(path, re.sub(r"([?\[])", r"[\1]", pattern))


def record_pattern(peer: LocalPeer, task: Task, pattern: str) -> None:
    """Record that the user accepts the matching generated files in a task's repository."""
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    details = {"repository": _identify_repository(peer, task), "pattern": pattern}
    text = f"{pattern} in {queue.path or f'a repository of {queue.submitter}'}"
    summary = "generated files are merged without a question"
    subject = compute_digest(details)
    request = kinds.build_approval(peer, "generated", subject, summary, text, details=details)
    kinds.store_decision(peer, replace(request, state="approved"))


def _identify_repository(peer: LocalPeer, task: Task) -> str:
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    return f"{queue.submitter} {queue.state.repository}" if queue else ""


def _select_generated(peer: LocalPeer, task: Task, findings: Sequence[Sequence[str]]) -> set[str]:
    """Return the digests of those findings of a `_Record` that an accepted pattern covers."""
    return {
        digest
        for path, digest, reason in findings
        for approval in peer.home[ApprovalStore].select(kind="generated", state="approved")
        if is_covered(path, reason, approval.details["pattern"])
        if approval.details["repository"] == _identify_repository(peer, task)
    }


def record_local_check(peer: LocalPeer, task: Task, check: CheckSummary) -> None:
    """Remember weaker evidence that was found here. Must be called inside a transaction."""
    _store_record(peer, task.id, _load_record(peer, task.id)._replace(check=wire.dump(check)))


def restore_local_check(peer: LocalPeer, task: Task) -> None:
    """Replace a coordinator's claim with that evidence (MERGE-15), inside a transaction."""
    if derive_evidence(task) in ("checked", "flaky", "builds_only") and (
        check := _load_record(peer, task.id).check
    ):
        metadata = replace(task.result_metadata, check=wire.trusted(CheckSummary, check))
        peer.home[TaskStore].update(task.row_id, result_metadata=metadata)


def record_command(peer: LocalPeer, task: Task, action: str) -> None:
    """Drop a task's record if the user asks for another result. Call it inside a transaction."""
    if action in ("answer", "reject", "retry") and not get_agent_name(peer.caller):
        peer.home.state.delete(FINDINGS[task.id])
        peer.home[ApprovalStore].delete(kind="finding", subject=task.id)


def _add_combined_digests(digests: Iterable[str]) -> list[str]:
    """Add the digests that findings have after a rebase has combined their commits."""
    return sorted({form for digest in digests for form in (digest, digest.partition(".")[0])})


def _load_accepted(peer: LocalPeer, task: Task) -> set[str]:
    states = kinds.load_digests(peer, "finding", task.id)
    return {digest for digest, state in states.items() if state == "approved"}


def _list_pending_paths(peer: LocalPeer, task: Task) -> list[str] | None:
    entry = _load_record(peer, task.id)
    if entry.version != _identify_version(task):
        return None
    accepted = _load_accepted(peer, task) | _select_generated(peer, task, entry.findings)
    return [path for path, digest, _ in entry.findings if digest not in accepted]


def _identify_version(task: Task) -> str:
    # An inspection is outdated once the gate knows other reasons.
    return compute_digest(list_shown_commits(task), derive_evidence(task), get_args(FileReason))


def _load_record(peer: LocalPeer, task_id: str) -> _Record:
    return _Record(*json.loads(peer.home.state.get(FINDINGS[task_id]) or "[]"))


def _store_record(peer: LocalPeer, task_id: str, entry: _Record) -> None:
    peer.home.state.put(FINDINGS[task_id], json.dumps(entry))


def encode_path(path: str) -> str:
    """Return a name for `--path` that can be printed and pasted, percent-encoded if necessary."""
    # Shells disagree about quotes and backslashes, even within single quotes.
    is_plain = path.isprintable() and re.fullmatch(r"[\w ./@+,=:()\[\]-]*", path)
    return path if is_plain else quote(path)
