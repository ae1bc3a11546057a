"""Store the imported Markdown paths, and the insight that states each part of their sections."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

from peer.home.storage.database import Store


class ImportOptions(NamedTuple):
    """The scope and topics of imported insights.

    Attributes:
        repository: The identifier of their repository, or None for that of each file.
        everywhere: Whether they apply to all repositories.
        squad: The squad to which they apply, or None for all peers.
        topics: Topics in addition to those in a file's front matter.
        directory: The clone by which the repository was named, whose secrets count too, or "".
    """

    repository: str | None = None
    everywhere: bool = False
    squad: str | None = None
    topics: tuple[str, ...] = ()
    directory: str = ""


class ImportedPart(NamedTuple):
    """A section, or a part of a long one, that has been published.

    Attributes:
        file: The absolute path of its file.
        digest: A hash of its text, scope and topics. Equal parts share one insight.
        key: A hash of its heading and scope, by which its next version is recognised.
        insight_id: The id of the insight.
    """

    file: str
    digest: str
    key: str
    insight_id: str


class ImportStore(Store):
    """The tables `imported_path` and `imported_part`. Writes require a transaction."""

    def list_paths(self) -> dict[str, ImportOptions]:
        """Return the options of the last import of each file or directory, by absolute path."""
        rows = self._db.read("SELECT path, options FROM imported_path")
        return {path: _decode_options(options) for path, options in rows}

    def put_path(self, path: str, options: ImportOptions) -> None:
        """Add or replace an imported path."""
        sql = "INSERT OR REPLACE INTO imported_path (path, options) VALUES (?, ?)"
        self._db.write(sql, path, json.dumps(options._asdict()))

    def list_parts(self) -> list[ImportedPart]:
        """Return all published parts, oldest first."""
        rows = self._db.read(
            "SELECT file, digest, key, insight_id FROM imported_part ORDER BY rowid"
        )
        return [ImportedPart(*row) for row in rows]

    def list_files(self, insight_id: str) -> list[str]:
        """Return the files from which an insight was imported."""
        sql = "SELECT file FROM imported_part WHERE insight_id = ?"
        return [file for (file,) in self._db.read(sql, insight_id)]

    def add_part(self, part: ImportedPart) -> None:
        """Record a published part."""
        self._db.write("INSERT INTO imported_part VALUES (?, ?, ?, ?)", *part)

    def delete_parts(self, parts: Iterable[ImportedPart]) -> None:
        """Forget parts that their files no longer have."""
        sql = "DELETE FROM imported_part WHERE file = ? AND digest = ?"
        self._db.write_many(sql, [(part.file, part.digest) for part in parts])

    def delete_insight(self, insight_id: str) -> None:
        """Forget the parts whose insight has been superseded or retracted."""
        self._db.write("DELETE FROM imported_part WHERE insight_id = ?", insight_id)


def _decode_options(text: str) -> ImportOptions:
    fields = json.loads(text)
    scope = fields["repository"], fields["everywhere"], fields["squad"]
    return ImportOptions(*scope, tuple(fields["topics"]), fields.get("directory", ""))
