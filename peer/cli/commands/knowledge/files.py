"""`peer knowledge import`, `imports`, `unfollow` and `export`: exchange knowledge with Markdown."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import topic_option
from peer.cli.commands.knowledge import group
from peer.cli.invocation import Invocation
from peer.cli.options import allow_secret_option
from peer.core.text import format_count
from peer.formatting import output
from peer.knowledge.markdown.commands import ImportSummary
from peer.knowledge.markdown.exporting import ExportResult
from peer.knowledge.markdown.importing import ImportResult
from peer.knowledge.scope import describe_repository
from peer.platform.shell import join_command
from peer.platform.terminal import is_terminal
from peer.storage.paths import expand_user_path
from soma_protocol.errors import SomaError

_MAX_LISTED = 20


@group.command(
    "import",
    short_help="Publish the sections of Markdown files as insights.",
    examples=[
        "peer knowledge import CLAUDE.md",
        "peer knowledge import docs/runbooks --everywhere --dry-run",
        "peer knowledge import docs --follow",
    ],
)
@click.argument("path", type=click.Path(readable=False))
@click.option("--follow", is_flag=True, help="Also publish later changes, in every tick")
@click.option("--yes", is_flag=True, help="Do not ask before following")
@click.option("--dry-run", is_flag=True, help="Show what would change, and publish nothing")
@click.option(
    "--repo", "repository", metavar="DIR|URL", help="Apply the insights to this repository"
)
@click.option("--everywhere", is_flag=True, help="Apply them to all repositories")
@click.option("--squad", metavar="SQUAD", help="Apply them only to this squad of yours")
@topic_option
@allow_secret_option
def import_files(
    invocation: Invocation, /, path: str, follow: bool, yes: bool, dry_run: bool, **scope: Any
) -> None:
    """Publish each section of a Markdown file, or of all those in a directory, as an insight.

    PATH can be CLAUDE.md, AGENTS.md or any other notes, except an agent's memory. An insight
    applies to the repository that its file belongs to. Importing a path again supersedes what has
    changed and retracts what is gone; without options, it uses the earlier ones. Rules keep
    their directory and globs, and include the files that they reference with @. Sections with
    secrets and symbolic links are skipped. --follow reads the commits of the current branch.
    """
    peer = invocation.open_peer()
    if follow and not (yes or dry_run) and is_terminal(sys.stdin):
        preview = peer.import_knowledge(path, follow=True, dry_run=True, **scope)
        for line in _format_import(preview, is_dry_run=True):
            output.print_line(line, err=True)
        output.print_note(
            "Your team will see all that you or an agent write there from now on, without review."
        )
        if not click.confirm("Publish and follow?", err=True):
            raise SomaError("nothing was published; to import only once, leave out --follow")
    result = peer.import_knowledge(path, follow=follow, dry_run=dry_run, **scope)
    output.print_result(invocation, result, lambda: _format_import(result, is_dry_run=dry_run))
    if result.following and not dry_run and not invocation.json:
        command = join_command(
            ["peer", "knowledge", "unfollow", os.path.abspath(expand_user_path(path))]
        )
        output.print_note(f"ticks publish later changes; stop with `{command}`")
    _check_complete(result)


def _check_complete(result: ImportResult) -> None:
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
    else:
        names = [os.path.relpath(file, base) for file in result.referenced]
        yield from _limit_lines([f"Included {name}" for name in names])
    yield from _limit_lines([f"Read from the branch {name}" for name in result.branches])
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


@group.command("imports", examples=["peer knowledge imports"])
def list_imports(invocation: Invocation) -> None:
    """List the imported and followed paths."""
    imports = invocation.open_peer().knowledge_imports()
    output.print_result(invocation, imports, lambda: _format_imports(imports))


def _format_imports(imports: list[ImportSummary]) -> list[str]:
    if not imports:
        return ["Nothing has been imported; start with `peer knowledge import PATH`"]
    rows = [
        ("yes" if entry.following else "no", str(entry.insights), entry.squad or "-", entry.path)
        for entry in imports
    ]
    return output.format_table(("FOLLOWED", "INSIGHTS", "SQUAD", "PATH"), rows)


@group.command(
    "unfollow",
    examples=[
        "peer knowledge unfollow docs",
        "peer knowledge unfollow notes --retract",
    ],
)
@click.argument("path", type=click.Path(readable=False))
@click.option("--retract", is_flag=True, help="Also retract the insights that came from it")
def unfollow_path(invocation: Invocation, path: str, retract: bool) -> None:
    """Stop publishing the changes in an imported path."""
    result = invocation.open_peer().unfollow_knowledge(path, retract=retract)
    retracted = f"retracted {format_count(result.retracted, 'insight')}"
    summary = f"No longer followed; {retracted if retract else 'its insights stay published'}"
    output.print_committed(invocation, result, lambda: [summary])
    _check_complete(result)


@group.command(
    "export",
    short_help="Write the current insights as Markdown files.",
    examples=["peer knowledge export team-knowledge"],
)
@click.argument("directory", metavar="DIR", type=click.Path(readable=False))
@click.option("--all", "include_untrusted", is_flag=True, help="Include untrusted insights")
def export_files(invocation: Invocation, directory: str, include_untrusted: bool) -> None:
    """Write the current insights to DIR, as one Markdown file per repository and squad.

    A later export replaces these files and leaves all others alone. Importing them into the same
    network publishes nothing.
    """
    result = invocation.open_peer().export_knowledge(directory, untrusted=include_untrusted)
    output.print_committed(invocation, result, lambda: _format_export(result))


def _format_export(result: ExportResult) -> Iterator[str]:
    yield f"Exported {format_count(result.insights, 'insight')}"
    yield from _limit_lines([f"  {name}" for name in result.files])
    if result.untrusted:
        yield f"Left out {format_count(result.untrusted, 'untrusted insight')}; --all includes them"
