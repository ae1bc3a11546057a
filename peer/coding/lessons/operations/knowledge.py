"""`peer knowledge import` and `export`."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import Annotated

from peer.coding.lessons.markdown.exporting import ExportResult, export_insights
from peer.coding.lessons.markdown.importing import ImportResult, import_path
from peer.coding.lessons.storage.imports import ImportOptions
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import expand_user_path
from peer.home.text import format_count
from peer.home.validation import validate_topics
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from peer.knowledge.insights.scope import check_own_squad, resolve_repository
from soma_protocol.errors import SomaError

_MAX_LISTED = 20
_Repository = Annotated[str | None, Param("--repo", "DIR|URL")]


@operation(
    "knowledge import",
    publishes=True,
    examples=[
        "peer knowledge import CLAUDE.md",
        "peer knowledge import docs/runbooks --everywhere --dry-run",
        "peer knowledge import docs --topic manual --squad dev",
    ],
)
def import_files(
    peer: LocalPeer,
    path: str,
    *,
    dry_run: bool = False,
    repository: _Repository = None,
    everywhere: bool = False,
    squad: Annotated[str | None, Param(metavar="SQUAD")] = None,
    topics: Annotated[Sequence[str], Param("--topic", "T")] = (),
) -> Result[ImportResult]:
    """Save the sections of Markdown files as insights.

    Only your machines can read them until `peer knowledge share`. Importing PATH again supersedes
    what has changed and retracts what is gone. Sections with secrets, symbolic links and files
    referenced with @ are skipped.

    Note: PATH can be CLAUDE.md, AGENTS.md, other notes or a directory of them, except an agent's
    memory. An insight applies to the repository of its file, and instructions keep their directory
    and globs. Without options, a repeated import uses the earlier ones.

    Args:
        peer: The author.
        path: The file or directory.
        dry_run: Show what would change, and save nothing.
        repository: Apply the insights to this repository.
        everywhere: Apply them to all repositories.
        squad: Apply them only to this squad of yours, and let it read them.
        topics: A topic, in addition to the tags of each file.

    Raises:
        NotFoundError: The path does not exist.
        UsageError: It is a link, an agent's memory or not Markdown, or the scope is invalid.
        HumanNeededError: The peer is halted or not admitted.
    """
    options = ImportOptions(
        repository and resolve_repository(peer, repository, everywhere=everywhere),
        everywhere,
        squad and check_own_squad(peer, squad),
        validate_topics(topics),
        os.path.abspath(repository) if repository and os.path.isdir(repository) else "",
    )
    full_path = expand_user_path(os.fspath(path))
    result = import_path(peer, full_path, options if any(options) else None, is_dry_run=dry_run)
    error = None
    if result.interrupted:
        error = SomaError(f"{result.interrupted}; repeat the command later to import the rest")
    return Result(result, _format_import(result, is_dry_run=dry_run), error=error)


def _format_import(result: ImportResult, *, is_dry_run: bool) -> Iterator[str]:
    """Yield the counts, scopes and skipped texts of an import, and the files of a dry run."""
    base = os.path.dirname(result.path)
    yield (
        f"{'Would import' if is_dry_run else 'Imported'} {format_count(len(result.files), 'file')}:"
        f" {result.added} new, {result.superseded} changed, {result.retracted} retracted,"
        f" {result.unchanged} unchanged"
    )
    if is_dry_run:
        yield from _limit_lines([f"  {os.path.relpath(file, base)}" for file in result.files])
    yield from _limit_lines([f"Applies to {scope}" for scope in result.scopes])
    if result.exported:
        yield f"Ignored {format_count(result.exported, 'section')} from an export"
    skipped = []
    for entry in (*result.skipped, *result.left_out):
        section = f', section "{entry.section}"' if entry.section else ""
        skipped.append(f"Skipped {os.path.relpath(entry.file, base)}{section}: {entry.reason}")
    yield from _limit_lines(skipped)
    yield from _limit_lines([*result.warnings])


def _limit_lines(lines: list[str]) -> Iterator[str]:
    yield from map(output.sanitize_text, lines[:_MAX_LISTED])
    if len(lines) > _MAX_LISTED:
        yield output.dim(f"  and {len(lines) - _MAX_LISTED} more; --json lists all")


@operation("knowledge export", callers=("agent",), examples=["peer knowledge export team-notes"])
def export_files(
    peer: LocalPeer, directory: Annotated[str, Param(metavar="DIR")]
) -> Result[ExportResult]:
    """Write the current insights as Markdown files.

    DIR gets one file per repository and squad, including private lessons.

    Note: A later export replaces these files and leaves all others alone. An import ignores them.

    Raises:
        UsageError: The directory cannot be written, or another file is in the way.
    """
    result = export_insights(peer, expand_user_path(os.fspath(directory)))
    lines = [f"Exported {format_count(result.insights, 'insight')}"]
    lines += _limit_lines([f"  {name}" for name in result.files])
    if result.untrusted:
        lines.append(f"Left out {format_count(result.untrusted, 'untrusted insight')}")
    return Result(result, lines)
