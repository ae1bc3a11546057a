"""`peer knowledge import`, `export` and `share`."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import Annotated

from peer.bus.mail.publication import flush_feed, queue_publication
from peer.bus.mail.reachability import refresh_if_reachable
from peer.bus.mail.restricted import find_blocking_rule
from peer.bus.mail.send import check_may_send
from peer.coding.lessons.markdown.exporting import ExportResult, export_insights
from peer.coding.lessons.markdown.importing import ImportResult, import_path
from peer.coding.lessons.storage.imports import ImportOptions
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import expand_user_path
from peer.home.text import JsonModel, format_count
from peer.home.validation import validate_topics
from peer.interfaces.formatting import output
from peer.interfaces.operation import Note, Result, operation
from peer.interfaces.parameters import Param
from peer.knowledge.insights.scope import check_own_squad, describe_repository, resolve_repository
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust import audiences
from peer.trust.governance.squads import list_squad_members
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Insight, Restriction, Sharing
from soma_protocol.page import ALL
from soma_protocol.records import record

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

    PATH can be CLAUDE.md, AGENTS.md or any other notes, or a directory of them, except an agent's
    memory. An insight applies to the repository that its file belongs to, and only your machines
    can read it until you run `peer knowledge share`. Importing a path again supersedes what has
    changed and retracts what is gone; without options, it uses the earlier ones. Rules keep their
    directory and globs. Sections with secrets, symbolic links and files that are only referenced
    with @ are skipped.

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

    DIR gets one file per repository and squad, including the lessons that only your machines can
    read. A later export replaces these files and leaves all others alone. An import ignores them.

    Raises:
        UsageError: The directory cannot be written, or another file is in the way.
    """
    result = export_insights(peer, expand_user_path(os.fspath(directory)))
    lines = [f"Exported {format_count(result.insights, 'insight')}"]
    lines += _limit_lines([f"  {name}" for name in result.files])
    if result.untrusted:
        lines.append(f"Left out {format_count(result.untrusted, 'untrusted insight')}")
    return Result(result, lines)


@record
class SharedLessons(JsonModel):
    """The readers of a repository's lessons.

    Attributes:
        repository: The repository's identifier, or None for the lessons that apply everywhere.
        squads: The squads that read them, in addition to the user's own peers.
        lessons: The number of the user's lessons and imported notes that this peer has.
    """

    repository: str | None
    squads: tuple[str, ...]
    lessons: int


@operation(
    "knowledge share",
    examples=[
        "peer knowledge share",
        "peer knowledge share --squad dev",
        "peer knowledge share --squad dev --end",
    ],
)
def share_lessons(
    peer: LocalPeer,
    *,
    squad: Annotated[str | None, Param(metavar="SQUAD")] = None,
    end: bool = False,
    repository: _Repository = None,
    everywhere: bool = False,
) -> Result[SharedLessons]:
    """Let a squad read the lessons of this repository.

    Only your machines and their agents can read what your sessions and tasks learn, and the notes
    that you import. This command discloses the earlier ones and all later ones, from all of your
    machines. Without --squad, it shows how many there are and who can read them.

    Args:
        peer: A machine of the user.
        squad: One of your squads.
        end: Stop sharing. The squad's members keep what they have received, unless you erase it.
        repository: The repository, if it is not the current one.
        everywhere: Share the lessons that apply to all repositories instead.

    Raises:
        UsageError: There is no repository, or the peer is not in the squad.
        HumanNeededError: The peer is halted or not admitted.
    """
    repository = resolve_repository(peer, repository, everywhere=everywhere)
    if repository is None and not everywhere:
        raise UsageError("this is not a repository; use --repo DIR, or --everywhere")
    if end and not squad:
        raise UsageError("no squad given; name it with --squad")
    own = Restriction(owner=peer.address, repository=repository)
    if squad:
        refresh_if_reachable(peer)
        if end and squad not in audiences.list_reading_squads(peer, own):
            raise UsageError(
                "these lessons are not shared with that squad; see `peer knowledge share`"
            )
        _sign_decision(peer, repository, squad if end else check_own_squad(peer, squad), end=end)
    count = sum(
        restriction.repository == repository
        and audiences.have_same_user(peer, restriction.owner, peer.address)
        for node in peer.home[KnowledgeStore].list_restricted_insights()
        if (restriction := node.item.head.restriction)
    )
    place = describe_repository(repository)
    readers = audiences.describe_readers(peer, own, "it" if count == 1 else "them")
    former = audiences.list_former_squads(peer, own)
    if former:
        readers = audiences.describe_readers(peer, own, "new ones")
    lines = [f"{format_count(count, 'lesson')} for {place}", f"  {readers}"]
    lines += [f"  squad {name} keeps those that it got before the sharing ended" for name in former]
    lines.append(Note("not counted: what you published with `peer knowledge add`"))
    warnings = []
    if squad and end:
        lines = [f"Squad {squad} gets no further lessons for {place}"]
        lines.append("  it keeps those that it has")
    elif squad:
        members = ", ".join(list_squad_members(peer, squad))
        earlier = format_count(count, "earlier lesson")
        lines = [f"Shared {earlier} for {place}, and all later ones, with squad {squad}: {members}"]
        lines.append(Note("to stop, repeat this command with --end"))
        if rule := find_blocking_rule(peer, Insight.kind, ALL, by_user=False):
            warnings.append(f"agents' lessons stay with your machines for now ({rule})")
    squads = tuple(audiences.list_reading_squads(peer, own))
    return Result(SharedLessons(repository, squads, count), lines, warnings)


def _sign_decision(peer: LocalPeer, repository: str | None, squad: str, *, end: bool) -> None:
    check_may_send(peer)
    restriction = Restriction(owner=peer.address, repository=repository, squad=squad)
    with peer.home.transaction():
        version = audiences.get_sharing_version(peer, restriction)
        if version % 2 == end:
            body = Sharing(version=version + 1)
            queue_publication(peer, body, is_automatic=False, restriction=restriction)
    flush_feed(peer)
