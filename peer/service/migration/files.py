"""Read a peer's TOML files for the steps, and write their changes after the commit.

An edit keeps the user's comments and layout. An `agent.toml` that differs from the one in effect is
left alone, because its other edits have not been confirmed.
"""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from peer.agents.definition.directory import DEFINITION_FILE, read_definition, write_definition
from peer.home.config.settings import SETTINGS_FILE
from peer.home.config.toml_editor import TomlError, parse_toml, update_toml
from peer.home.config.toml_source import decode_verbatim
from peer.home.storage import open_home_in, paths, state_keys
from peer.service.migration.backups import locate_backup
from peer.service.migration.steps.stored_peer import StoredPeer
from peer.service.migration.upgrade import Upgrade, decode_upgrade
from soma_protocol import canonical
from soma_protocol.errors import UsageError

_NOT_IN_FILE = (
    f"its {DEFINITION_FILE} could not be changed to match, or has edits that are not in effect. "
    "Add the keys that are named here, or the next `peer agent add` removes them."
)


def read_files(peer: StoredPeer) -> None:
    """Give a peer its `settings` and `definition`, or raise `UsageError` for invalid settings."""
    path = peer.folder / SETTINGS_FILE
    try:
        peer.settings = _parse(str(path), _read(peer.folder / SETTINGS_FILE))
    except TomlError as error:
        raise UsageError(f"{path}: {error}", "correct it; the home was left unchanged") from error
    if stored := peer.get_state(state_keys.AGENT_DEFINITION.name):
        with suppress(TomlError, UsageError):
            peer.definition = _parse(DEFINITION_FILE, stored)


def store_changes(peer: StoredPeer, release: str) -> None:
    """Add the new texts of a peer's files to its transaction."""
    if peer.definition is not None:
        stored = peer.get_state(state_keys.AGENT_DEFINITION.name)
        try:
            edited = _edit(DEFINITION_FILE, stored, peer.definition)
            peer.put_state(state_keys.AGENT_DEFINITION.name, edited)
        except TomlError:
            peer.notes.append(_NOT_IN_FILE)
    path, old = str(peer.folder / SETTINGS_FILE), _read(peer.folder / SETTINGS_FILE)
    try:
        new = _edit(path, old, peer.settings)
    except TomlError:  # The values matter more than the layout, which the backup has.
        new = _edit(path, b"", peer.settings)
    settings = None if new == old else new.decode()
    upgrade = Upgrade(release, peer.urgent_notes, peer.notes, peer.obsolete_files, settings)
    peer.put_state(state_keys.UPGRADE.name, upgrade.encode())


def write_files(folder: str, directory: str | None) -> None:
    """Bring a converted peer's files up to date. This can be repeated.

    Args:
        folder: The peer's directory.
        directory: An agent's own directory, or None for the one in its configuration.
    """
    with closing(open_home_in(folder)) as home:
        if (upgrade := decode_upgrade(home.state.get(state_keys.UPGRADE))) is None:
            return
        path, backup = Path(folder, SETTINGS_FILE), locate_backup(folder, upgrade.release)
        # An edit since the commit is kept. Any setting that is left over is then named as unknown.
        if upgrade.settings is not None and _read(path) == _read(backup / SETTINGS_FILE):
            paths.write_private(str(path), upgrade.settings.encode())
        for name in upgrade.obsolete_files:
            Path(folder, name).unlink(missing_ok=True)
        notes = upgrade.notes
        if stored := home.state.get(state_keys.AGENT_DEFINITION):
            if directory is None:
                config = canonical.decode(home.state.get(state_keys.AGENT_CONFIG) or b"")
                directory = config["directory"]
            if not _update_definition(directory, backup / DEFINITION_FILE, stored):
                notes = [*dict.fromkeys([*notes, _NOT_IN_FILE])]
        with home.transaction():
            home.state.put(
                state_keys.UPGRADE, upgrade._replace(notes=notes, settings=None).encode()
            )


def _update_definition(directory: str, backup: Path, new: bytes) -> bool:
    """Repeat a change in the file unless that has other edits, and return whether it has it."""
    with suppress(OSError, TomlError, UsageError):
        if (old := backup.read_bytes()) == new:
            return True
        # A missing directory may return with the old file.
        content = read_definition(directory) if directory else b""
        values = _parse(DEFINITION_FILE, new)
        if content and _parse(DEFINITION_FILE, content) == _parse(DEFINITION_FILE, old):
            write_definition(directory, content := _edit(DEFINITION_FILE, content, values))
        return _parse(DEFINITION_FILE, content) == values
    return False


def _read(path: Path) -> bytes:
    return path.read_bytes() if path.exists() else b""


def _parse(path: str, content: bytes) -> dict[str, Any]:
    return parse_toml(decode_verbatim(path, content))


def _edit(path: str, content: bytes, values: dict[str, Any]) -> bytes:
    text = decode_verbatim(path, content)
    return content if (edited := update_toml(text, values)) == text else edited.encode()
