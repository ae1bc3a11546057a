"""The Python API of Markdown import and export: `Memory(peer).import_files("docs")`."""

from __future__ import annotations

import os
from collections.abc import Iterable

from peer.extensions.memory.markdown.exporting import ExportResult, export_insights
from peer.extensions.memory.markdown.importing import ImportResult, import_path
from peer.extensions.memory.storage.imports import ImportOptions
from peer.interfaces.api.peer import Peer
from peer.kernel.base.validation import validate_topics
from peer.kernel.storage.paths import expand_user_path
from peer.knowledge.insights.scope import check_own_squad, resolve_repository


class Memory:
    """Exchanges a peer's knowledge with Markdown files."""

    def __init__(self, peer: Peer) -> None:
        """Wrap an open peer."""
        self.peer = peer

    def import_files(
        self,
        path: str | os.PathLike[str],
        *,
        dry_run: bool = False,
        repository: str | None = None,
        everywhere: bool = False,
        squad: str | None = None,
        topics: Iterable[str] = (),
    ) -> ImportResult:
        """Publish each section of a Markdown file, or of those in a directory, as an insight.

        A later import supersedes the sections that have changed and retracts those that are gone.
        If it gives no scope and no topics, the earlier ones apply. Sections with secrets and links
        to other files are skipped, and listed in the result.

        Args:
            path: The file or directory, such as `CLAUDE.md` or `docs`.
            dry_run: Count the changes without publishing anything.
            repository: The URL or directory of the repository to which the insights apply. Defaults
                to the one that each file belongs to.
            everywhere: Apply the insights to all repositories.
            squad: Apply them only to this squad.
            topics: Topics in addition to the `tags` in a file's front matter.

        Raises:
            NotFoundError: The path does not exist.
            UsageError: It is a link, an agent's memory or not Markdown, or the scope is invalid.
            HumanNeededError: The caller is an agent, or the peer is halted or not admitted.
        """
        peer = self.peer.local
        options = ImportOptions(
            repository and resolve_repository(peer, repository, everywhere=everywhere),
            everywhere,
            squad and check_own_squad(peer, squad),
            validate_topics(topics),
        )
        return import_path(
            peer,
            expand_user_path(os.fspath(path)),
            options if any(options) else None,
            is_dry_run=dry_run,
        )

    def export_files(self, directory: str | os.PathLike[str]) -> ExportResult:
        """Write the current, trusted insights as one Markdown file per repository and squad.

        Args:
            directory: The directory. It is created if needed, and earlier exports are replaced.

        Raises:
            UsageError: The directory cannot be written, or another file is in the way.
        """
        path = expand_user_path(os.fspath(directory))
        return export_insights(self.peer.local, path)
