"""Hold back code that the user has to accept before it leaves the peer's private repository.

Every way out calls `require_acceptance`: a merge, a pull request, a change of the working tree, a
fetch and the branch `peer/COORDINATOR/TARGET` (GATE-1). It has four kinds of findings:

- evidence other than `checked`,
- files that run by themselves (`self_running`), or that are new and ignored in the user's checkout,
- files whose change a diff cannot show faithfully (`hidden_content`),
- files that gain one of the user's secrets, such as a password from `.env`, or anything that looks
  like a secret if they would be pushed without a command of the user.

Files are inspected in git objects on this machine, commit by commit, because a file that a later
commit removes is still in the history. An error of git ends the command, so nothing passes unread.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import file_digest

from peer.coding.code.git.patches import FilePatch, escape_bytes, read_patches
from peer.coding.code.merging.hidden_content import classify_content, list_colliding_paths
from peer.coding.code.merging.ranges import Range, list_ranges
from peer.coding.code.merging.self_running import Triggers, classify_attachment
from peer.coding.code.merging.unmerged import TaskCommit, read_cached_commit
from peer.coding.code.verification.detected_check import list_check_changing_paths
from peer.coding.tasks.git.message_text import remove_invisible
from peer.coding.tasks.git.objects import read_blob
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.git.working_tree import list_ignored_additions
from peer.coding.tasks.lifecycle.evidence import (
    derive_evidence,
    describe_evidence,
    list_check_omissions,
)
from peer.coding.tasks.lifecycle.merge_records import find_pull_request
from peer.coding.tasks.policy import acceptance
from peer.coding.tasks.policy.acceptance import (
    GENERATED_REASONS,
    FileReason,
    Finding,
    compute_digest,
)
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.repository.locations import locate_repository
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.text import format_count
from soma_protocol.errors import HumanNeededError, UsageError

_MAX_CONTENT_BYTES = 16 << 20
_DESCRIPTIONS: dict[FileReason, str] = {
    "hook": "runs as a git hook",
    "ci": "controls CI, which has the repository's secrets",
    "environment": "runs when you enter or open the project",
    "editor": "can make your editor run commands",
    "agent": "configures or instructs your agents",
    "install": "controls what package tools run",
    "configuration": "configures git, another tool or later tasks",
    "script": "is named by a hook or a setting",
    "on_path": "is on your PATH",
    "executable": "is a new executable",
    "shadowing_module": "can replace a Python module or tool of the same name",
    "ignore_rules": "changes which files git ignores",
    "ignored": "is new, and git would ignore it or cannot tell",
    "secret": "appears to contain a secret, which a push would publish",
    "binary": "is binary",
    "unread": "is larger than 16 MiB, so it was not inspected",
    "too_large": "has a change that is too large for the diff",
    "long_line": "has a line that is too long to read",
    "symbolic_link": "is a symbolic link",
    "submodule": "is a submodule",
    "invalid_encoding": "has text that is not UTF-8",
    "hidden_characters": "has invisible or control characters",
    "misleading_name": "has misleading characters in its name",
    "name_collision": "collides with another name on macOS or Windows",
    "attributes": "can hide or alter the diffs of other files",
}


class AcceptanceNeededError(HumanNeededError):
    """Code was held back, because the user has not accepted `findings`."""

    def __init__(self, findings: Sequence[Finding]) -> None:
        ids = list(dict.fromkeys(finding.task[:8] for finding in findings))
        subject = f"task {ids[0]} needs" if len(ids) == 1 else f"{len(ids)} tasks need"
        command = f"peer task diff {ids[0]}" if len(ids) == 1 else "peer task diff"
        super().__init__(f"{subject} your acceptance", f"see `{command}`")
        self.findings = tuple(findings)


def require_acceptance(
    peer: LocalPeer,
    tasks: Sequence[Task],
    derived: Sequence[TaskCommit] = (),
    *,
    is_side_branch: bool = False,
    repository: UserRepository | None = None,
) -> None:
    """Return only if the code of some tasks may leave.

    Args:
        peer: The local peer.
        tasks: The rows that name the commits.
        derived: Any commits that leave in place of those, such as their replays.
        is_side_branch: Whether the code only becomes a branch for the user to examine, which weak
            evidence does not prevent.
        repository: The user's repository of all these tasks, if the caller has it open.

    Raises:
        AcceptanceNeededError: The user has not accepted a finding.
        HumanNeededError: A derived commit has a finding that its task does not have.
    """
    findings = list_findings(peer, tasks, repository)
    if unaccepted := [
        finding
        for finding in findings
        if not finding.is_accepted
        if finding.path or not (is_side_branch or finding.reason == "no_change")
    ]:
        raise AcceptanceNeededError(unaccepted)
    # A replay follows the user's renames, and meets files that the task has never seen.
    inspector = _Inspector(peer, derived[0].task, repository) if derived else None
    for task, parent, commit in derived:
        assert inspector is not None
        accepted = {item.path: item.reason for item in findings if item.task == task.id}
        if paths := [
            path
            for path, (reason, *_) in inspector.classify_files([(parent, commit)]).items()
            if path not in accepted
            or (accepted[path] in GENERATED_REASONS and reason not in GENERATED_REASONS)
        ]:
            raise HumanNeededError(
                f"on top of other changes, task {task.id[:8]} needs your acceptance of "
                f"{format_paths(paths)}",
                f"merge any other tasks, run `peer task rebase {task.id[:8]}` and review it again",
            )


def list_findings(
    peer: LocalPeer, tasks: Sequence[Task], repository: UserRepository | None = None
) -> list[Finding]:
    """Inspect the commits that some rows name, and return all findings, accepted or not.

    Raises:
        SomaError: A commit has not arrived or cannot be read.
    """
    findings = []
    for task in tasks:
        files: list[Finding] = []
        content = ""
        if list_shown_commits(task) or task.result_metadata.files:
            unpack_received(peer, task)
        if list_shown_commits(task):
            files, content = _Inspector(peer, task, repository).inspect_task()
        current = [*_inspect_evidence(task, content), *files, *_inspect_result_files(peer, task)]
        findings += acceptance.record_findings(peer, task, current)
    return findings


def list_gated_files(peer: LocalPeer, step: TaskCommit) -> list[Finding]:
    """Return the findings of a commit that no task names, such as one from before a rebase."""
    ranges = [(step.parent, step.commit)]
    return _Inspector(peer, step.task).inspect_files(ranges, ranges)


def _inspect_evidence(task: Task, content: str) -> Iterator[Finding]:
    evidence = derive_evidence(task)
    if evidence is not None and evidence != "checked":
        digest = acceptance.digest_empty_result(task, evidence)
        if content and evidence != "no_change":
            digest = compute_digest(task.id, content, evidence)
        gaps = [each.subject for each in list_check_omissions([task]) if each.kind == evidence]
        description = ": ".join(filter(None, [describe_evidence(evidence), format_paths(gaps)]))
        yield Finding(task.id, "", evidence, description, digest)


def _inspect_result_files(peer: LocalPeer, task: Task) -> Iterator[Finding]:
    """Yield the attached files that would run in the directory to which a fetch copies them."""
    for name in map(os.path.basename, task.result_metadata.files):
        if reason := classify_attachment(name):
            path = os.path.join(get_task_dir(peer, task.id), RESULT_DIR, name)
            content = ""
            with suppress(FileNotFoundError), open(path, "rb") as file:
                content = file_digest(file, "sha256").hexdigest()
            description = f"is attached to the result, and {_DESCRIPTIONS[reason]}"
            yield Finding(task.id, name, reason, description, compute_digest(name, content))


class _Inspector:
    """Finds the files that need acceptance in commits of one task's repository."""

    def __init__(
        self, peer: LocalPeer, task: Task, repository: UserRepository | None = None
    ) -> None:
        queue = peer.home[MergeQueueStore].get(task.code.queue)
        self._peer = peer
        self._task = task
        self._mirror = open_mirror(peer, queue)
        self._patches: dict[Range, list[FilePatch]] = {}
        self._is_detected = bool(queue.state.config.detected)
        request = find_pull_request(peer, task)
        is_followed = request is not None and request.state in ("pending", "open")
        if is_followed or task.options.pull_request or task.origin.forge:
            self._locate_secrets = open_detector(peer, task).locate
        else:
            directories = [task.options.repo] if task.is_own and task.options.repo else []
            self._locate_secrets = SecretDetector(peer, directories).locate_known
        self._triggers = Triggers()
        self._repository = repository
        with suppress(UsageError):  # Without the repository, no hook of the user can be affected.
            self._repository = repository or locate_repository(peer, queue)
        if self._repository:
            self._triggers.add_checkout(self._repository)

    def inspect_task(self) -> tuple[list[Finding], str]:
        """Return the findings in the task's files, and a digest of its whole change."""
        task = self._task
        commits = [
            read_cached_commit(self._mirror, task, name) for name in list_shown_commits(task)
        ]
        steps = [(step.parent, step.commit) for step in commits]
        combined = list_ranges(self._peer, self._mirror, commits)
        changes = [_digest_change(file) for span in combined for file in self._read_patches(span)]
        return self.inspect_files(steps, combined), compute_digest(sorted(changes))

    def inspect_files(self, steps: Sequence[Range], combined: Sequence[Range]) -> list[Finding]:
        """Return the findings in some commits, and in the ranges that a diff shows for them."""
        net_digests = self._digest_files(combined)
        step_digests = self._digest_files(steps)
        findings = []
        for path, reasons in sorted(self.classify_files([*steps, *combined]).items()):
            description = "; ".join(_DESCRIPTIONS[reason] for reason in reasons)
            digest = compute_digest(path, net_digests.get(path))
            if (history := step_digests.get(path, [])) != net_digests.get(path):
                digest += f".{compute_digest(history)}"
                description += f"; changed in {format_count(len(history) or len(steps), 'commit')}"
            findings.append(Finding(self._task.id, path, reasons[0], description, digest))
        return findings

    def classify_files(self, ranges: Sequence[Range]) -> dict[str, list[FileReason]]:
        """Return the reasons for which files in some ranges need acceptance, by path.

        The `GENERATED_REASONS` come last, so the first reason tells whether a pattern can apply.
        """
        git = self._mirror.git
        reasons: dict[str, list[FileReason]] = {}
        for span in dict.fromkeys(ranges):
            files = self._read_patches(span)
            new_paths = [file.path for file in files if file.status in "AR"]
            sizes = self._triggers.add_tree(git, span[1])
            colliding = list_colliding_paths(new_paths, sizes)
            ignored = set[str]()
            if new_paths and self._repository:
                ignored.update(list_ignored_additions(self._repository, self._mirror, *span))
            check_paths = list_check_changing_paths(git, *span) if self._is_detected else []
            for file in files:
                candidates: list[FileReason | None] = [
                    self._triggers.classify(file),
                    "install" if self._triggers.changes_install_steps(git, file) else None,
                    "configuration" if {file.path, file.old_path} & {*check_paths} else None,
                    *self._classify_content(file, sizes.get(file.path, 0)),
                    "ignored" if file.path in ignored else None,
                    "name_collision" if file.path in colliding else None,
                ]
                for reason in candidates:
                    if reason:
                        reasons.setdefault(escape_bytes(file.path), []).append(reason)
        return {
            path: sorted(dict.fromkeys(values), key=GENERATED_REASONS.__contains__)
            for path, values in reasons.items()
        }

    def _classify_content(self, file: FilePatch, size_bytes: int) -> list[FileReason | None]:
        content = b""
        # An image or a generated file can pass without a question, so it is searched for secrets.
        if (file.is_binary or file.is_omitted) and size_bytes and file.new_blob != file.old_blob:
            if size_bytes > _MAX_CONTENT_BYTES:
                return ["unread"]
            content = read_blob(self._mirror.git, file.new_blob, _MAX_CONTENT_BYTES)
        added = [line[1:] for line in file.patch.split("\n") if line.startswith("+")]
        text = remove_invisible("\n".join([file.path, *added]))
        has_secret = any(self._locate_secrets(f"{text}\n{content.decode(errors='replace')}"))
        return [classify_content(file, content), "secret" if has_secret else None]

    def _read_patches(self, span: Range) -> list[FilePatch]:
        if span not in self._patches:
            self._patches[span] = read_patches(self._mirror.git, *span)
        return self._patches[span]

    def _digest_files(self, ranges: Sequence[Range]) -> dict[str, list[str]]:
        """Hash whole versions, because the same lines can mean something else in another place."""
        digests: dict[str, list[str]] = {}
        for span in ranges:
            for file in self._read_patches(span):
                digest = compute_digest(file.old_path, file.new_mode, file.old_blob, file.new_blob)
                digests.setdefault(escape_bytes(file.path), []).append(digest)
        return digests


def _digest_change(file: FilePatch) -> str:
    """Hash a file's changed lines and their direct neighbours, which a clean rebase preserves."""
    lines = [line for line in file.patch.split("\n") if not line.startswith("@")]
    changed = {index for index, line in enumerate(lines) if line.startswith(("+", "-"))}
    kept = [line for index, line in enumerate(lines) if changed & {index - 1, index, index + 1}]
    # A rename or a new mode also puts the lines to a new use that the patch does not have.
    is_edit = kept and file.status == "M" and file.old_mode == file.new_mode
    return compute_digest(
        file.old_path, file.path, file.new_mode, kept if is_edit else file.new_blob
    )
