"""The record that a peer's conversion commits, and from which the later stages are repeated."""

from __future__ import annotations

import json
from typing import NamedTuple


class Upgrade(NamedTuple):
    """The results of a peer's steps that lie outside its database.

    Attributes:
        release: The version that had written the peer.
        urgent_notes: The changes of behaviour that can stop work.
        notes: The other ones.
        obsolete_files: The names of the files to delete in the peer's directory.
        settings: The new text of `settings.toml`, until it is written.
    """

    release: str
    urgent_notes: list[str]
    notes: list[str]
    obsolete_files: list[str]
    settings: str | None

    def encode(self) -> str:
        """Return the record as it is stored."""
        return json.dumps(self._asdict())


def decode_upgrade(text: str | None) -> Upgrade | None:
    """Return a stored record, if there is one."""
    return Upgrade(**json.loads(text)) if text else None
