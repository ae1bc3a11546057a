"""Put the contents of a backup in place, with every peer paused.

1. The whole file is decrypted and authenticated before anything is created (BACKUP-5).
2. The home is unpacked into its own `staging` directory, and each agent's directory beside its
   place. It is migrated, its paths are adapted and its peers are paused there.
   A retry discards all of this.
3. A record of the remaining renames is written. From then on, a retry only completes them.

No step replaces a file, and the peers appear last. `confirmation` ends the pause.
"""

from __future__ import annotations

import glob
import gzip
import hashlib
import json
import os
import re
import tarfile
import tempfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import IO

from peer.agents.definition.config import (
    AgentConfig,
    decode_agent_config,
    encode_agent_config,
    load_agent_config,
    save_agent_config,
)
from peer.agents.definition.editing import keep_spare_definition
from peer.agents.routines.store import RoutineStore
from peer.agents.snapshots.store import STORE_FOLDER, list_folder_states
from peer.agents.standby_record import Standby
from peer.bus.delivery.key_state import pause_for_restore
from peer.home import keys, lock
from peer.home.agent_access import HOME_ENTRIES, STAGING
from peer.home.agent_facts import is_agent_home
from peer.home.clock import Clock
from peer.home.config.settings_editor import update_settings
from peer.home.storage import Home, open_home_in, paths, state_keys
from peer.platform.deletion import delete_tree
from peer.platform.drives import is_inside
from peer.service.backup import manifest as layout
from peer.service.backup.envelope import DamagedBackupError, identify_envelope, read_envelope
from peer.service.backup.manifest import Manifest
from peer.service.backup.trees import unpack_member
from peer.service.migration.home import migrate_home
from soma_protocol import wire
from soma_protocol.errors import HumanNeededError, SomaError
from soma_protocol.records import NamedTuple, replace

_RECORD_FILE = "restore.json"  # In the home's staging directory, until the owner has confirmed.
_MAX_JSON_BYTES = 16 << 20
_ROLES: tuple[paths.IdentityRole, ...] = ("stewards", "peers")
# These name the directory of a turn that was running. The next tick ends that turn with them.
_TURN_RECORDS = ("protection.json", os.path.join(STORE_FOLDER, "turn.jsonl"))


class Restoration(NamedTuple):
    """A restore whose files are all unpacked.

    Attributes:
        backup_id: The result of `identify_envelope`.
        created_at: The Unix time of the backup, in milliseconds.
        directories: The path of each agent's directory, by the name of its identity directory.
        omissions: A sentence for each kind of thing that the backup lacks.
    """

    backup_id: str
    created_at: int
    directories: dict[str, str]
    omissions: list[str]


def restore_backup(
    home: str, path: str, passphrase: str, agents_folder: str | None, clock: Clock
) -> Restoration:
    """Restore a backup into a home without peers, or complete an interrupted restore of it.

    Args:
        home: The `PEER_HOME` directory.
        path: The backup.
        passphrase: Its passphrase.
        agents_folder: The directory in which each agent gets one of its name, or None for their
            former places.
        clock: The source of time.

    Raises:
        HumanNeededError: The passphrase is wrong, or something would be overwritten.
        DamagedBackupError: The file is not as `write_backup` has written it.
        SomaError: A file cannot be read or written. Repeating the restore is safe.
    """
    try:
        with open(path, "rb") as file, ExitStack() as stack:
            backup_id = identify_envelope(file)
            _require_empty_home(home, backup_id)
            parent = next(each for each in (Path(home), *Path(home).parents) if each.is_dir())
            plaintext = stack.enter_context(tempfile.TemporaryFile(dir=parent))
            read_envelope(file, passphrase, plaintext)
            plaintext.seek(0)
            return _restore_archive(home, plaintext, backup_id, agents_folder, clock)
    except (tarfile.TarError, EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise DamagedBackupError("its archive is invalid") from error
    except OSError as error:
        raise SomaError(
            f"cannot restore {error.filename or path} ({error.strerror})",
            "correct that and repeat the command; `--agents DIR` puts the agents elsewhere",
        ) from error


def finish_restore(home: str) -> Restoration | None:
    """Complete the renames of any unconfirmed restore and return it, or raise `HomeError`."""
    if restoration := _load_restoration(home):
        try:
            with lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None):
                _move_into_place(home, restoration)
        except OSError as error:
            raise paths.make_write_error(error.filename or home, error) from error
    return restoration


def _load_restoration(home: str) -> Restoration | None:
    """Return the restore that the owner has yet to confirm, or None."""
    path = os.path.join(home, STAGING, _RECORD_FILE)
    return Restoration(*json.loads(paths.read_private(path))) if os.path.exists(path) else None


def forget_restoration(home: str) -> None:
    """Delete the record of a restore that the owner has confirmed."""
    delete_tree(os.path.join(home, STAGING, _RECORD_FILE))


def _require_empty_home(home: str, backup_id: str) -> None:
    earlier = _load_restoration(home)
    if earlier and earlier.backup_id == backup_id:
        return
    if earlier or any(glob.glob(os.path.join(glob.escape(home), role, "*/")) for role in _ROLES):
        raise HumanNeededError(
            f"the home {home} is in use, and a restore overwrites nothing",
            "move it away, or name an empty one with --home",
        )


def _restore_archive(
    home: str, plaintext: IO[bytes], backup_id: str, agents_folder: str | None, clock: Clock
) -> Restoration:
    with tarfile.open(fileobj=plaintext, mode="r:gz") as archive, ExitStack() as stack:
        members = iter(archive)
        manifest = _read_manifest(archive, next(members, None))
        if _load_restoration(home) is None:  # A refusal must not even create the home.
            _choose_directories(home, manifest, agents_folder)
        paths.make_private_folder(home)
        stack.enter_context(lock.wait_for_lock(home, lock.SETUP_LOCK, lambda: None))
        _require_empty_home(home, backup_id)
        if (restoration := _load_restoration(home)) is None:
            directories = _choose_directories(home, manifest, agents_folder)
            roots = {
                f"{layout.AGENTS}/{name}": _locate_draft(directories[name]) for name in directories
            }
            roots[layout.HOME] = draft = os.path.join(home, STAGING, layout.HOME)
            with ExitStack() as undo:
                for root in roots.values():
                    delete_tree(root)
                    undo.callback(delete_tree, root)
                    paths.make_private_folder(root)
                omissions = _unpack(archive, members, roots)
                omissions += _adapt_home(draft, home, manifest, directories, clock)
                restoration = Restoration(backup_id, manifest.created_at, directories, omissions)
                record = json.dumps(restoration).encode()
                paths.write_private(os.path.join(home, STAGING, _RECORD_FILE), record)
                undo.pop_all()
        _move_into_place(home, restoration)
    return restoration


def _read_json(archive: tarfile.TarFile, member: tarfile.TarInfo | None, name: str) -> bytes:
    is_valid = member and member.name == name and member.isreg() and member.size <= _MAX_JSON_BYTES
    file = archive.extractfile(member) if member and is_valid else None
    if file is None:
        raise DamagedBackupError(f"it lacks {name}")
    return file.read()


def _read_manifest(archive: tarfile.TarFile, member: tarfile.TarInfo | None) -> Manifest:
    manifest = layout.parse_manifest(_read_json(archive, member, layout.MANIFEST))
    for folder in (*manifest.directories, *(secret.folder for secret in manifest.secrets)):
        if not re.fullmatch(r"\w[\w.-]*", folder):
            raise DamagedBackupError("it names an invalid peer")
    return manifest


def _move_path(moves: Mapping[str, str], path: str) -> str:
    """Return a path's new place, given those of some directories. The innermost one applies."""
    for old in sorted(moves, key=len, reverse=True):
        if Path(path).is_relative_to(old):
            return str(Path(moves[old], Path(path).relative_to(old)))
    return path


def _get_user_move(manifest: Manifest) -> dict[str, str]:
    return {manifest.user_directory: os.path.realpath(paths.expand_user_path("~"))}


def _choose_directories(home: str, manifest: Manifest, agents_folder: str | None) -> dict[str, str]:
    """Return an unused place for each agent's directory, or raise `HumanNeededError`."""
    remedy = "name a new place for the agents with `--agents DIR`"
    directories = {}
    for folder, former in manifest.directories.items():
        name = folder.partition(".")[0]
        if agents_folder is not None:
            directory = os.path.join(os.path.realpath(agents_folder), name)
        else:
            directory = _move_path(_get_user_move(manifest), former)
            # Programs load their settings and plugins from hidden directories.
            if not os.path.isabs(directory) or re.search(r"[/\\]\.|\0", directory):
                raise HumanNeededError(
                    f"the backup may not choose {directory!r} as the directory of {name}", remedy
                )
            directory = os.path.realpath(directory)
        if os.path.lexists(directory) and (not os.path.isdir(directory) or os.listdir(directory)):
            raise HumanNeededError(
                f"{directory} exists, and a restore overwrites nothing",
                f"move it away, or {remedy}",
            )
        directories[folder] = directory
    for inner, outer in permutations([home, *directories.values()], 2):
        if is_inside(inner, outer):
            raise HumanNeededError(f"{inner} would be inside {outer}", remedy)
    return directories


def _locate_draft(directory: str) -> str:
    parent, name = os.path.split(directory)
    return os.path.join(parent, f".{name}.peer-restore")


def _unpack(
    archive: tarfile.TarFile, members: Iterator[tarfile.TarInfo], roots: Mapping[str, str]
) -> list[str]:
    """Create the members below the roots for their prefixes, and return the omissions."""
    for member in members:
        if member.name == layout.OMISSIONS:
            return layout.parse_omissions(_read_json(archive, member, layout.OMISSIONS))
        parts = member.name.split("/")
        is_in_home = parts[0] == layout.HOME
        prefix, path = (parts[:1], parts[1:]) if is_in_home else (parts[:2], parts[2:])
        root = roots.get("/".join(prefix))
        may_be_link = not is_in_home or len(path) >= layout.MIN_HOME_LINK_DEPTH
        is_plain = member.isreg() or member.isdir() or (member.issym() and may_be_link)
        is_below = bool(path) and {"", ".", ".."}.isdisjoint(path) and "\0" not in member.name
        if not (root and is_plain and is_below) or (is_in_home and not _is_restorable(path[0])):
            raise DamagedBackupError(f"it has the forbidden entry {member.name!r}")
        unpack_member(archive, member, root, "/".join(path))
    raise DamagedBackupError("its archive ends early")


def _is_restorable(home_entry: str) -> bool:
    return home_entry in HOME_ENTRIES and home_entry != STAGING


def _adapt_home(
    draft: str, home: str, manifest: Manifest, directories: Mapping[str, str], clock: Clock
) -> list[str]:
    """Pause an unpacked home, adapt its paths, and return a sentence for those that remain."""
    notes: list[str] = []
    paths.refuse_old_home(draft)
    if paths.list_outdated_peers(draft):
        drafts = {folder: _locate_draft(directory) for folder, directory in directories.items()}
        migrate_home(draft, final_home=home, directories=drafts)
    moves = _get_user_move(manifest)
    moves[f"{manifest.home}-local"] = f"{home}-local"  # The default shared folder is beside it.
    moves |= {manifest.directories[folder]: directories[folder] for folder in directories}
    for role in _ROLES:
        for folder, identity in paths.list_identities(draft, role):
            if folder != paths.get_identity_dir(draft, role, identity.address, identity.network):
                raise DamagedBackupError("a peer is in the wrong directory")
            if not (paths.is_url(identity.share) or os.path.exists(identity.share)):
                share = _move_path(moves, identity.share)
                paths.save_identity(
                    draft, role, identity.with_share(share, identity.announced_share)
                )
            if role == "stewards":
                keys.record_backup(folder, identity.key)
                continue
            with closing(open_home_in(folder)) as database:
                pause_for_restore(database, clock.wall_ms())
                _adapt_standbys(database, moves)
                if is_agent_home(database):
                    _adapt_agent(folder, database, moves)
                    if path := _find_former_path(database, manifest, moves):
                        notes.append(
                            f"not adapted: {path} in the agent.toml of {identity.name}; correct "
                            f"it, and after the restore run `peer agent add {identity.name}`"
                        )
    for secret in manifest.secrets:
        name = f"key-setting-{hashlib.sha256(secret.setting.encode()).hexdigest()[:16]}"
        folder = os.path.join(draft, "peers", secret.folder)
        paths.write_private(os.path.join(folder, name), secret.value.encode())
        update_settings(folder, {secret.setting: os.path.join(home, "peers", secret.folder, name)})
    return notes


def _find_former_path(database: Home, manifest: Manifest, moves: Mapping[str, str]) -> str:
    """Return a path in an agent's confirmed definition that now leads to the wrong place, or ""."""
    definition = (database.state.get(state_keys.AGENT_DEFINITION) or b"").decode(errors="replace")
    for old, new in moves.items():
        meanings = {old: old}
        if old.startswith(manifest.user_directory + os.sep):
            short = "~" + old.removeprefix(manifest.user_directory)
            meanings[short] = _move_path(_get_user_move(manifest), old)
        for path, meaning in meanings.items():
            if meaning != new and re.search(
                rf"(?<![\w/.-]){re.escape(path)}(?![\w.-])", definition
            ):
                return path
    return ""


def _adapt_config(former: AgentConfig, moves: Mapping[str, str]) -> AgentConfig:
    move = partial(_move_path, moves)
    config = replace(
        former,
        directory=move(former.directory),
        function=move(former.function),
        read_folders=tuple(map(move, former.read_folders)),
        write_folders=tuple(map(move, former.write_folders)),
        repositories=tuple(map(move, former.repositories)),
        routines=tuple(replace(each, watch=move(each.watch)) for each in former.routines),
    )
    if former.confirmed_runner == former.runner:
        return replace(config, confirmed_runner=config.runner)
    return config


def _adapt_standbys(database: Home, moves: Mapping[str, str]) -> None:
    """Adapt the paths of a machine as a standby, and have it check its readiness again."""
    for name in database.state.list_suffixes(state_keys.STANDBY):
        key = state_keys.STANDBY[name]
        former = wire.trusted(Standby, json.loads(database.state.get(key) or b""))
        config = _adapt_config(decode_agent_config(former.confirmed.config.encode()), moves)
        confirmed = replace(former.confirmed, config=encode_agent_config(config).decode())
        standby = replace(former, directory=config.directory, confirmed=confirmed, checked="")
        with database.transaction():
            database.state.put(key, json.dumps(wire.dump(standby)).encode())
            database.state.put(state_keys.FORMER_DIRECTORY[name], standby.directory)


def _adapt_agent(folder: str, database: Home, moves: Mapping[str, str]) -> None:
    former = load_agent_config(database)
    config = _adapt_config(former, moves)
    with keep_spare_definition(database), database.transaction():
        save_agent_config(database, config)
        for routine in config.routines:
            if routine.watch:
                database[RoutineStore].update(routine.name, watch=routine.watch, folder_digest="")
    old, new = (json.dumps(each.directory)[:-1].encode() for each in (former, config))
    for name in _TURN_RECORDS:
        if os.path.exists(os.path.join(folder, name)):
            data = paths.read_private(os.path.join(folder, name))
            data = re.sub(re.escape(old) + rb'(?=["/\\])', lambda _: new, data)
            paths.write_private(os.path.join(folder, name), data)
        for state in list_folder_states(folder):  # Later changes there are not that turn's.
            delete_tree(os.path.join(state, name))


def _move_into_place(home: str, restoration: Restoration) -> None:
    """Rename the unpacked directories, as far as that is not done.

    An entry that the home has already, such as the record of this machine's environment, is kept.
    """
    for directory in restoration.directories.values():
        if os.path.isdir(_locate_draft(directory)):
            with suppress(FileNotFoundError):
                os.rmdir(directory)
            paths.replace_durably(_locate_draft(directory), directory)
    draft = os.path.join(home, STAGING, layout.HOME)
    names = os.listdir(draft) if os.path.isdir(draft) else []
    for name in sorted(names, key=lambda name: name == "peers"):
        _merge(os.path.join(draft, name), os.path.join(home, name))
    delete_tree(draft)


def _merge(source: str, target: str) -> None:
    if not os.path.lexists(target):
        paths.replace_durably(source, target)
    elif os.path.isdir(source) and os.path.isdir(target) and not os.path.islink(source):
        for name in os.listdir(source):
            _merge(os.path.join(source, name), os.path.join(target, name))
