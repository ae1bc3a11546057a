"""`peer knowledge import` and `export`: exchange knowledge with Markdown."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import click

from peer.extensions.memory.api import Memory
from peer.extensions.memory.markdown.exporting import ExportResult
from peer.extensions.memory.markdown.importing import ImportResult
from peer.interfaces.cli.arguments import topic_option
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count
from peer.knowledge.insights.scope import describe_repository
from soma_protocol.errors import SomaError

_MAX_LISTED = 20


@group.command(
    "import",
    short_help="Publish the sections of Markdown files as insights.",
    examples=[
        "peer knowledge import CLAUDE.md",
        "peer knowledge import docs/runbooks --everywhere --dry-run",
        "peer knowledge import docs --topic manual",
    ],
)
@click.argument("path", type=click.Path(readable=False))
@click.option("--dry-run", is_flag=True, help="Show what would change, and publish nothing")
@click.option(
    "--repo", "repository", metavar="DIR|URL", help="Apply the insights to this repository"
)
@click.option("--everywhere", is_flag=True, help="Apply them to all repositories")
@click.option("--squad", metavar="SQUAD", help="Apply them only to this squad of yours")
@topic_option
@allow_secret_option
def import_files(invocation: Invocation, /, path: str, dry_run: bool, **scope: Any) -> None:
    """Publish each section of a Markdown file, or of all those in a directory, as an insight.

    PATH can be CLAUDE.md, AGENTS.md or any other notes, except an agent's memory. An insight
    applies to the repository that its file belongs to. Importing a path again supersedes what has
    changed and retracts what is gone; without options, it uses the earlier ones. Rules keep
    their directory and globs. Sections with secrets, symbolic links and files that are only
    referenced with @ are skipped.
    """
    result = Memory(invocation.open_peer()).import_files(path, dry_run=dry_run, **scope)
    output.print_result(invocation, result, lambda: _format_import(result, is_dry_run=dry_run))
    if result.interrupted:
        raise SomaError(f"{result.interrupted}; repeat the command later to publish the rest")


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
    yield from _limit_lines(
        [f"Applies to {describe_repository(repository)}" for repository in result.repositories]
    )
    if result.exported:
        yield f"Ignored {format_count(result.exported, 'section')} from an export"
    skipped = []
    for entry in (*result.skipped, *result.left_out):
        section = f', section "{entry.section}"' if entry.section else ""
        skipped.append(f"Skipped {os.path.relpath(entry.file, base)}{section}: {entry.reason}")
    yield from _limit_lines(skipped)


def _limit_lines(lines: list[str]) -> Iterator[str]:
    yield from map(output.sanitize_text, lines[:_MAX_LISTED])
    if len(lines) > _MAX_LISTED:
        yield output.dim(f"  and {len(lines) - _MAX_LISTED} more; --json lists all")


@group.command(
    "export",
    short_help="Write the current insights as Markdown files.",
    examples=["peer knowledge export team-knowledge"],
)
@click.argument("directory", metavar="DIR", type=click.Path(readable=False))
def export_files(invocation: Invocation, directory: str) -> None:
    """Write the current insights to DIR, as one Markdown file per repository and squad.

    A later export replaces these files and leaves all others alone. Importing them into the same
    network publishes nothing.
    """
    result = Memory(invocation.open_peer()).export_files(directory)
    output.print_committed(invocation, result, lambda: _format_export(result))


def _format_export(result: ExportResult) -> Iterator[str]:
    yield f"Exported {format_count(result.insights, 'insight')}"
    yield from _limit_lines([f"  {name}" for name in result.files])
    if result.untrusted:
        yield f"Left out {format_count(result.untrusted, 'untrusted insight')}"
