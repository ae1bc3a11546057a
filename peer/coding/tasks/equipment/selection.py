"""Decide which equipment a stored task gets.

A repository's equipment comes from the root of the task's merge queue, which is the submitter's
commit, so no result can change it before the user has merged that result (EQUIP-1).

Personal equipment is the submitter's. This machine's is read only for its user's tasks, and for one
whose output other peers get only with `--send-copies`. Another peer's task has the archive that
came with it, or none (XFER-8).

The path of a personal file has forward slashes, and starts with `~/` or is absolute.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from peer.coding.tasks.archives import pack_archive, unpack_archive
from peer.coding.tasks.equipment.loader import Equipment, load_equipment
from peer.coding.tasks.git.command import GitError
from peer.coding.tasks.git.file_sources import (
    CommitSource,
    Source,
    SourceFile,
    index_directories,
)
from peer.coding.tasks.policy.provenance import list_readers
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.wire.task_messages import Lack
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS, SHELL
from peer.engines.catalog import list_programs
from peer.engines.environment import load_account
from peer.engines.sandbox.credentials import CREDENTIAL_PATHS
from peer.engines.sandbox.paths import has_prefix
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_own_secrets
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.encoding import decode_bytes, find_byte_order_mark
from peer.trust.policy import Action, list_own_machines

MAX_SENT_BYTES = 4 << 20
NOT_SENT = Lack(
    "personal", "your personal instructions and skills", "--send-copies sends them to other peers"
)
_ARCHIVE = "personal"  # In a task's directory.
_REMOTE_CLIENT = "a2a"

_DOCUMENTS = (".md", ".mdc", ".mdx", ".markdown")


def load_task_equipment(peer: LocalPeer, task: Task) -> Equipment:
    """Return a task's equipment. Its `lacks` name no personal file, because they are sent.

    Raises:
        OSError: A file cannot be read.
        SomaError: The received archive is damaged.
    """
    repository = Equipment()
    if queue := peer.home[MergeQueueStore].find(task.code.queue):
        try:
            repository = load_equipment(
                CommitSource(open_mirror(peer, queue).git, queue.state.root)
            )
        except GitError:  # A newer root can be announced before its commits have arrived.
            reason = "the worker could not read the submitter's commit"
            repository.lacks.append(
                Lack("invalid", "the repository's instructions and skills", reason)
            )
    personal = Equipment()
    if task.origin.forbids(Action.USE_PRIVATE_FILES):
        return repository
    if task.is_foreign:
        personal = load_equipment(ArchiveSource(unpack_archive(pack_personal_files(peer, task))))
    elif _is_for_user(peer, task):
        personal = load_equipment(_open_home(peer, task))
        if personal.files and not may_use_personal_files(peer, task):
            personal = Equipment()
            repository.lacks.append(NOT_SENT)
    if task.is_foreign and not task.options.send_copies:
        repository.lacks.append(NOT_SENT)
    repository.lacks += [
        Lack(lack.kind, "a personal instruction or skill", "it is unusable or too large")
        for lack in personal.lacks
    ]
    return Equipment(
        rules=[*personal.rules, *repository.rules],
        skills=personal.skills | repository.skills,
        lacks=repository.lacks,
    )


def _is_for_user(peer: LocalPeer, task: Task) -> bool:
    """Return whether the local user, or an agent at that user's request, has submitted a task."""
    return not any(
        other.is_foreign
        or other.origin.forbids(Action.USE_PRIVATE_FILES)
        or other.origin.review_of
        or other.origin.agent == _REMOTE_CLIENT
        for other in (task, *peer.home[TaskStore].list_ancestry(task))
    )


def sends_personal_files(method: str, options: TaskOptions, origin: TaskOrigin) -> bool:
    """Return whether the user, and not an agent, has let personal files travel with a task."""
    is_users_choice = not origin.by_agent or origin.is_planned
    return options.send_copies and is_users_choice and method not in (*BUILTIN_METHODS, SHELL)


def pack_personal_files(peer: LocalPeer, task: Task) -> bytes:
    """Return the archive of the submitter's files that may travel with a task. It may be empty."""
    if not sends_personal_files(task.method, task.options, task.origin) and task.is_own:
        return pack_archive({})
    if not _is_for_user(peer, task):
        path = Path(get_task_dir(peer, task.id), _ARCHIVE)
        return path.read_bytes() if task.options.send_copies and path.exists() else pack_archive({})
    home = _open_home(peer, task)
    files = load_equipment(home, MAX_SENT_BYTES).files
    return pack_archive(
        {
            file.path: _mask_content(peer, content)
            for file, content in zip(files, home.read_files(files), strict=True)
        }
    )


def _mask_content(peer: LocalPeer, content: bytes) -> bytes:
    """Return a file without the peer's secrets. All other bytes stay, even in binary data."""
    if find_byte_order_mark(content):  # UTF-16 would hide a secret from the search below.
        decoded = decode_bytes(content)
        if (text := mask_own_secrets(decoded.text, peer)) != decoded.text:
            return decoded.byte_order_mark + text.encode(decoded.encoding)
    return mask_own_secrets(content.decode("latin-1"), peer).encode("latin-1")


def store_personal_files(peer: LocalPeer, task: Task, archive: bytes) -> None:
    """Keep the archive that came with another peer's task. Ignore one for the user's own task."""
    if task.is_foreign:
        make_private_folder(get_task_dir(peer, task.id))
        write_private(os.path.join(get_task_dir(peer, task.id), _ARCHIVE), archive)


def may_use_personal_files(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task's agent may see the personal files on this machine."""
    if not _is_for_user(peer, task):
        return False
    if sends_personal_files(task.method, task.options, task.origin):
        return True
    # A local task's transcript stays here, also if it builds on the work of the user's machines.
    is_local = not any(
        other.options.is_remote for other in peer.home[TaskStore].list_ancestry(task)
    )
    readers = set(map(peer.short_name, list_readers(peer, task)))
    return is_local and readers <= set(list_own_machines(peer))


def _open_home(peer: LocalPeer, task: Task) -> HomeSource:
    account = task.origin.account
    variables = load_account(peer, account).variables
    return HomeSource(variables if account else {**os.environ, **variables})


def list_unsent_personal_files() -> list[str]:
    """Return a warning for each personal rule or skill that cannot travel with a task."""
    lacks = load_equipment(HomeSource(os.environ), MAX_SENT_BYTES).lacks
    return [f"the agent lacks {lack.name}: {lack.reason}" for lack in lacks]


class HomeSource(Source):
    """The user's own files. Their links are followed, because dotfile managers create links."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._locations = {}
        self._credentials = [
            os.path.realpath(os.path.expanduser(f"~/{name}")) for name in CREDENTIAL_PATHS
        ]
        for program in list_programs():
            directory, variable = program.personal_directory
            if value := environment.get(variable):
                suffix = program.login_path_variables[variable]
                self._locations[f"{directory}/"] = os.path.join(value, suffix)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory, except hidden ones such as `.env`."""
        with suppress(OSError):
            return sorted(name for name in os.listdir(self._locate(path)) if name[0] != ".")
        return []

    def find_file(self, path: str) -> SourceFile | None:
        """Return a file under the given path, unless it is known to hold credentials."""
        with suppress(OSError, ValueError):
            status = os.stat(self._locate(path))
            if has_prefix(os.path.realpath(self._locate(path)), self._credentials):
                return None
            if stat.S_ISREG(status.st_mode) and os.access(self._locate(path), os.R_OK):
                return SourceFile(path, status.st_size, bool(status.st_mode & stat.S_IXUSR))
        return None

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of files."""
        contents = []
        for file in files:
            with open(self._locate(file.path), "rb") as stream:
                contents.append(stream.read(file.size_bytes))
        return contents

    def is_unreachable(self, path: str, folder: str = "") -> bool:
        """Return whether a path is unreadable, or is a link that may lead to a secret."""
        location = self._locate(path)
        if folder:  # A downloaded skill could have a link to the user's keys.
            top = os.path.join(os.path.realpath(self._locate(folder)), "")
            if not os.path.realpath(location).startswith(top):
                return True
        elif path.endswith(".md") and not os.path.realpath(location).lower().endswith(_DOCUMENTS):
            return True
        return os.path.lexists(location) and not os.access(location, os.R_OK)

    def _locate(self, path: str) -> str:
        for prefix, directory in self._locations.items():
            if path.startswith(prefix):
                return os.path.join(directory, path.removeprefix(prefix))
        return os.path.expanduser(path)


class ArchiveSource(Source):
    """The files that another peer has read from its `HomeSource`. Their names are untrusted."""

    def __init__(self, members: Mapping[str, bytes]) -> None:
        self._members = members
        self._directories = index_directories(members)

    def list_directory(self, path: str) -> list[str]:
        """Return the sorted names in a directory."""
        return sorted(self._directories.get(path, ()))

    def find_file(self, path: str) -> SourceFile | None:
        """Return a member. A script is executable."""
        content = self._members.get(path)
        return None if content is None else SourceFile(path, len(content), content[:2] == b"#!")

    def read_files(self, files: Sequence[SourceFile]) -> list[bytes]:
        """Return the contents of members."""
        return [self._members[file.path] for file in files]
