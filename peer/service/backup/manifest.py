"""The layout of the archive inside a backup.

manifest.json    A `Manifest`. It comes first.
home/            The entries of the home.
agents/FOLDER/   The directory of the agent whose identity directory is `home/peers/FOLDER`.
omissions.json   A sentence for each kind of thing that was left out. It comes last.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from peer.service.backup.envelope import DamagedBackupError

MANIFEST = "manifest.json"
HOME = "home"
AGENTS = "agents"
OMISSIONS = "omissions.json"
# Links are kept only this deep in a home, as in `peers/FOLDER/tasks/ID/LINK`. No restore, and no
# command on a paused home, writes through a path of that depth.
MIN_HOME_LINK_DEPTH = 5


@dataclass(frozen=True)
class NamedSecret:
    """The content of a file that a setting names, such as a bot's token.

    Attributes:
        folder: The name of the identity directory that has the setting.
        setting: The setting's name.
        value: The secret.
    """

    folder: str
    setting: str
    value: str


@dataclass(frozen=True, kw_only=True)
class Manifest:
    """The facts about the old machine that a restore needs.

    Attributes:
        format: The version of this layout.
        created_at: The Unix time in milliseconds.
        user_directory: The user's own directory, without links.
        home: The path of the home.
        directories: The path of each agent's directory, by the name of its identity directory.
        secrets: The secrets in the files that settings name.
    """

    format: Literal[1]
    created_at: int
    user_directory: str
    home: str
    directories: dict[str, str]
    secrets: list[NamedSecret]


def parse_manifest(data: bytes) -> Manifest:
    """Parse `manifest.json`, or raise `DamagedBackupError`."""
    return _validate(Manifest, data)


def parse_omissions(data: bytes) -> list[str]:
    """Parse `omissions.json`, or raise `DamagedBackupError`."""
    return _validate(list[str], data)


def _validate[T](kind: type[T], data: bytes) -> T:
    from pydantic import TypeAdapter  # Writing a backup has no memory to spare for it.

    try:
        return TypeAdapter(kind).validate_json(data)
    except ValueError as error:
        problem = "its manifest is invalid; if a later release has written it, upgrade first"
        raise DamagedBackupError(problem) from error
