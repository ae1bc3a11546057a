"""Format a task's change for a terminal. Paths and patches are untrusted, so both are escaped."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from peer.coding.tasks.formatting.findings import (
    escape_path,
    format_accept_command,
    format_findings,
    format_task_command,
)
from peer.coding.tasks.lifecycle.evidence import describe_evidence
from peer.engines.omissions import format_omissions
from peer.home.text import format_count
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text

if TYPE_CHECKING:
    from peer.coding.code.merging.diff import FileDiff, TaskDiff

_LINE_STYLES = {"+": output.style_success, "-": output.style_error, "@": output.dim}


def format_diff(diff: TaskDiff, *, with_patches: bool) -> Iterator[str]:
    """Yield the patches if requested, a line per file, the totals, the evidence and findings."""
    yield from _format_files(diff, with_patches)
    flagged_ids = {finding.task for finding in diff.findings if not finding.path}
    for task_id, evidence in diff.evidence.items():
        if task_id not in flagged_ids:
            yield f"{task_id[:8]}  evidence: {describe_evidence(evidence)}"
    yield from format_omissions(diff.omissions)
    yield from format_findings(diff.findings)
    yield from format_accept_command(diff.findings)


def _format_files(diff: TaskDiff, with_patches: bool) -> Iterator[str]:
    if not diff.files:
        if diff.tasks or not diff.failures:
            yield "no file was changed" if diff.tasks else "nothing is waiting to be merged"
        return
    if with_patches:
        for message in diff.messages:
            yield output.bold(f"commit message of {message.task[:8]}")
            yield from format_quoted_text(message.text)
            yield ""
        yield from format_patches(diff)
    for file in diff.files:
        counts = f"{f'+{file.added}':>6} {f'-{file.removed}':>6}"
        yield output.Verbatim(f"{counts}  {_format_heading(file)}")
    yield summarize_diff(diff)
    if len(diff.tasks) > 1 and _has_repeated_paths(diff):
        yield "several tasks change the same path, so they may conflict"
        yield "see one task's change with `peer task diff ID`"
    if paths := [escape_path(file.path) for file in diff.files if file.affects_check]:
        yield "changed tests and build files, which can affect a check:"
        yield from (output.Verbatim(f"  {path}") for path in paths)


def format_patches(diff: TaskDiff) -> Iterator[str]:
    """Yield each file's name and patch, followed by an empty line."""
    for file in diff.files:
        yield output.Verbatim(output.bold(_format_heading(file)))
        for line in file.patch.split("\n")[:-1]:
            style = _LINE_STYLES.get(line[:1], str)
            yield output.Verbatim(style(line[:1] + output.sanitize_text(line[1:])))
        if file.is_omitted:
            owners = [finding.task for finding in diff.findings if finding.path == file.path]
            yield "not shown, because the file's change is too large; read it with:"
            yield from (
                format_task_command("diff", [id], [file.path]) for id in owners or diff.tasks
            )
        yield ""


def summarize_diff(diff: TaskDiff) -> str:
    """Return the totals of a change, such as "2 files changed, +10 -3"."""
    added = sum(file.added for file in diff.files)
    removed = sum(file.removed for file in diff.files)
    # Equal paths may belong to different repositories, so the number of files is not known.
    if _has_repeated_paths(diff):
        return f"{len(diff.files)} separate changes, +{added} -{removed}"
    return f"{format_count(len(diff.files), 'file')} changed, +{added} -{removed}"


def describe_file_change(file: FileDiff) -> str:
    """Return the facts that a file's patch does not show, such as "added, executable", or ""."""
    facts = []
    if file.status == "renamed":
        facts.append(f"renamed from {escape_path(file.old_path)}")
    elif file.status != "modified":
        facts.append(file.status)
    if file.new_type:
        facts.append(file.new_type if file.status == "added" else f"new type: {file.new_type}")
    if file.is_binary:
        facts.append("binary or larger than 16 MiB")
    return ", ".join(facts)


def _has_repeated_paths(diff: TaskDiff) -> bool:
    return len({file.path for file in diff.files}) < len(diff.files)


def _format_heading(file: FileDiff) -> str:
    facts = describe_file_change(file)
    return escape_path(file.path) + (f" ({facts})" if facts else "")
