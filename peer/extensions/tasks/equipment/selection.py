"""Decide which equipment a stored task gets.

A repository's equipment comes from the root of the task's merge queue, which is the submitter's
commit, so no result can change it before the user has merged that result (EQUIP-1).

Personal equipment is the submitter's. This machine's is read only for its user's tasks, and for one
whose output other peers get only with `--send-copies`. Another peer's task has the archive that
came with it, or none (XFER-8).
"""

from __future__ import annotations

import os
from pathlib import Path

from peer.extensions.tasks.archives import pack_archive, unpack_archive
from peer.extensions.tasks.equipment.loader import Equipment, load_equipment
from peer.extensions.tasks.equipment.sources import ArchiveSource, HomeSource
from peer.extensions.tasks.git.command import GitError
from peer.extensions.tasks.git.file_sources import CommitSource
from peer.extensions.tasks.policy.provenance import list_readers
from peer.extensions.tasks.repository.repositories import open_mirror
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.options import TaskOptions, TaskOrigin
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.task_paths import get_task_dir
from peer.extensions.tasks.wire.task_messages import Lack
from peer.extensions.tasks.wire.tasks import BUILTIN_METHODS, SHELL
from peer.home.environment import load_account
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_own_secrets
from peer.home.storage.paths import make_private_folder, write_private
from peer.trust.policy import Action, list_own_machines

MAX_SENT_BYTES = 4 << 20
NOT_SENT = Lack(
    "personal", "your personal rules and skills", "--send-copies sends them to other peers"
)
_ARCHIVE = "personal"  # In a task's directory.
_REMOTE_CLIENT = "a2a"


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
            repository.lacks.append(Lack("invalid", "the repository's rules and skills", reason))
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
        Lack(lack.kind, "a personal rule or skill", "it is unusable or too large")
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
            file.path: mask_own_secrets(content.decode("latin-1"), peer).encode("latin-1")
            for file, content in zip(files, home.read_files(files), strict=True)
        }
    )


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
