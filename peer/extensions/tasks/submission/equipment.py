"""Resolve the skill that a new task names, and predict its model and what its agent will lack."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache

from peer.extensions.engines.catalog import list_equipment_paths
from peer.extensions.engines.git.command import Git, quote_path
from peer.extensions.engines.selection.engines import get_engine, load_engines
from peer.extensions.engines.settings import CUSTOM_ENGINES
from peer.extensions.tasks.dispatch.candidates import list_candidates
from peer.extensions.tasks.dispatch.engine_offers import (
    list_peer_engines,
    offers_engine,
    split_engine_option,
)
from peer.extensions.tasks.dispatch.model_offers import list_model_offers, select_offered_model
from peer.extensions.tasks.dispatch.select_engine import is_engine_available
from peer.extensions.tasks.equipment.loader import (
    MAX_SOURCE_BYTES,
    Equipment,
    find_scope,
    load_equipment,
    make_lack,
)
from peer.extensions.tasks.equipment.selection import (
    MAX_SENT_BYTES,
    NOT_SENT,
    list_engine_lacks,
    sends_personal_files,
)
from peer.extensions.tasks.equipment.sources import HomeSource
from peer.extensions.tasks.git.file_sources import CommitSource
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.git.working_tree import TreeSnapshot
from peer.extensions.tasks.lifecycle.leases import get_advertised_capacity
from peer.extensions.tasks.lifecycle.methods import list_skill_sources, uses_agent
from peer.extensions.tasks.policy.confinement import select_sandbox_mode
from peer.extensions.tasks.policy.workers import accepts_tasks, list_possible_workers
from peer.extensions.tasks.storage.options import TaskOptions, TaskOrigin
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.submission.tool_notes import list_server_lacks
from peer.extensions.tasks.wire.task_messages import Lack
from peer.extensions.tasks.wire.tasks import AGENT, PLAN, is_method_name
from peer.kernel.base.caller import get_agent_name
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.platform.temporary import open_temporary_directory
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_KINDS = ("rules", "skills", "commands", "subagents", "settings")


class EquipmentPreview:
    """The equipment of the tasks of one request. Each place is read once."""

    def __init__(
        self,
        peer: LocalPeer,
        origin: TaskOrigin,
        snapshots: Mapping[str, TreeSnapshot],
        open_repository: Callable[[str], UserRepository],
        *,
        reads_working_tree: bool,
    ) -> None:
        self._peer = peer
        self._origin = replace(
            origin, by_agent=origin.by_agent or bool(get_agent_name(peer.caller))
        )
        self._snapshots = snapshots
        self._open_repository = open_repository
        self._reads_working_tree = reads_working_tree
        self._repositories: dict[tuple[str, bool], Equipment] = {}
        self._list_server_lacks = cache(list_server_lacks)
        self._load_personal = cache(lambda limit: load_equipment(HomeSource(os.environ), limit))

    def resolve_skill(self, task: NewTask) -> NewTask:
        """Turn a method that names a repository's or a personal skill into the option `skill`.

        Such a skill travels with its task, so a worker needs only the method `agent`.

        Raises:
            UsageError: The skill exists, but the task would not get it.
        """
        peer, name, options = self._peer, task.method, task.options
        if name in (AGENT, PLAN) or not uses_agent(peer, name) or not is_method_name(name):
            return task
        installed = [source for source in list_skill_sources(peer) if source.name == name]
        if not all(source.is_builtin for source in installed):
            return task
        repository = self._load_repository(options)
        if name not in repository.skills:
            if installed:
                return task
            personal = self._load_personal(MAX_SOURCE_BYTES)
            if name not in personal.skills:
                for lack in (*repository.lacks, *personal.lacks):
                    if f"/skills/{name}/" in f"{lack.name}/":
                        raise UsageError(f"cannot use the skill {lack.name}: {lack.reason}")
                return task
            if not sends_personal_files(name, options, self._origin):
                if options.squad or peer.short_name(options.on) not in ("", peer.name):
                    return task  # The worker may have a skill of that name.
                options = replace(options, on=peer.name)
        return replace(task, method=AGENT, options=replace(options, skill=name))

    def predict_model(self, options: TaskOptions, runner: str | None) -> str:
        """Return a task's model, or "" if its worker or its program's default decides."""
        peer = self._peer
        if options.is_remote or runner is None:
            return split_engine_option(options).model
        if runner in peer.settings[CUSTOM_ENGINES]:  # A plain command is never told the model.
            return ""
        candidates = list_candidates(peer, options, self._origin)
        models = [model for engine, model in candidates if engine == runner] or [""]
        model = min(models, key=lambda model: not is_engine_available(peer, runner, model))
        with suppress(OSError, UsageError):  # The launch reports damaged settings.
            model = model or get_engine(peer, runner).find_default_model()
        return model

    def predict_worker_models(self, options: TaskOptions) -> dict[str, str]:
        """Return the model ("" if unknown) of each peer that could choose one for a remote task."""
        peer, options = self._peer, split_engine_option(options)
        if not options.is_remote or options.model:
            return {}
        neighbours = peer.home.neighbours.all()
        models = {}
        for name in list_possible_workers(peer, options):
            is_local = name == peer.name
            engines = list_peer_engines(peer, name, is_own_task=not self._origin.by_agent)
            if not options.on and (
                engines == []
                or (is_local and not options.on_submitter)
                or not accepts_tasks(peer, name, peer.address)
                or not offers_engine(peer, name, options, "")
            ):
                continue
            offers = (
                list_model_offers(peer, engines or ())
                if is_local
                else get_advertised_capacity(neighbours.get(name)).models
            )
            models[name] = select_offered_model(offers or (), options)
        return models

    def list_lacks(self, task: NewTask, runner: str | None) -> list[Lack]:
        """Return what a task's agent will lack, as far as this machine can know it."""
        peer, options = self._peer, task.options
        repository = self._load_repository(options)
        personal = self._load_personal(MAX_SENT_BYTES if options.is_remote else MAX_SOURCE_BYTES)
        if options.is_remote and not sends_personal_files(task.method, options, self._origin):
            personal = Equipment(lacks=[NOT_SENT] if personal.files else [])
        ignored = [lack for lack in personal.lacks if lack.kind in ("hooks", "plugin")]
        lacks = [*repository.lacks, *(lack for lack in personal.lacks if lack not in ignored)]
        if ignored and not self._uses_owner_settings(options):
            lacks += ignored
        if options.is_remote:
            workers = list_possible_workers(peer, options)
            offers = [
                name for worker in workers for name in (list_peer_engines(peer, worker) or [])[:1]
            ]
            names = [split_engine_option(options).engine] if options.engine else offers
            engines = {name: engine for name, engine in load_engines().items() if name in names}
        else:
            engines = {runner: get_engine(peer, runner)} if runner else {}
        if self._reads_working_tree:
            has_tools = all(engine.has_task_tools for engine in engines.values())
            lacks += self._list_server_lacks(options.repo, has_tools=has_tools)
        has_subagents = bool(repository.subagents or personal.subagents)
        for name, engine in engines.items():
            if has_subagents or engine.unconfined_tools:
                lacks += list_engine_lacks(
                    name,
                    engine,
                    has_subagents=has_subagents,
                    uses_owner_settings=self._uses_owner_settings(options),
                )
        return lacks

    def _uses_owner_settings(self, options: TaskOptions) -> bool:
        if options.is_remote or self._origin.by_agent:
            return False
        mode = select_sandbox_mode(self._peer, options, self._origin, trusted=True)
        return mode in ("off", "unavailable")

    def _load_repository(self, options: TaskOptions) -> Equipment:
        if not options.repo or self._peer.folder is None:
            return Equipment()
        key = (os.path.abspath(options.repo), options.uncommitted)
        if key not in self._repositories:
            self._repositories[key] = Equipment()
            snapshot = self._snapshots.get(key[0]) if options.uncommitted else None
            with suppress(SomaError):  # Submitting the task reports an unusable repository.
                repository = self._open_repository(options.repo)
                equipment = self._repositories[key] = _load_commit(repository, snapshot)
                if self._reads_working_tree:
                    equipment.lacks[:0] = _list_uncommitted(repository, equipment, options)
        return self._repositories[key]


def _load_commit(repository: UserRepository, snapshot: TreeSnapshot | None) -> Equipment:
    if snapshot is None:
        return load_equipment(CommitSource(repository.git, repository.head))
    # A snapshot's objects must stay out of the user's repository.
    with open_temporary_directory("peer-equipment-") as objects:
        alternate = quote_path(os.path.join(repository.git_directory, "objects"))
        git = Git.with_user_config(
            repository.path,
            GIT_OBJECT_DIRECTORY=str(objects),
            GIT_ALTERNATE_OBJECT_DIRECTORIES=alternate,
        )
        git.run("unpack-objects", "-q", stdin=snapshot.pack)
        return load_equipment(CommitSource(git, snapshot.commit))


def _list_uncommitted(
    repository: UserRepository, equipment: Equipment, options: TaskOptions
) -> Iterator[Lack]:
    """Yield the equipment in the user's working tree that the task's commit does not have."""
    top = repository.working_tree
    if top is None:
        return
    locations = [path for kind in _KINDS for path in list_equipment_paths(kind)]
    used = {file.path for file in equipment.files}
    for entry, state in repository.status.items():
        path = entry.removesuffix("/")
        is_equipment = path in used or find_scope(path, locations) is not None
        if state != "!!":
            if is_equipment and not options.uncommitted:
                name = path if state in ("??", "A ") else f"changes to {path}"
                yield make_lack("uncommitted", name, "not committed")
            continue
        # Other ignored files in these directories are caches and the like.
        names = [location for location in locations if f"{location}/".startswith(f"{path}/")]
        if is_equipment and not names:
            names = [path if path.endswith(".md") else f"{path}/SKILL.md"]
        for name in names:
            if not os.path.exists(os.path.join(top, name)):
                continue
            if name in list_equipment_paths("settings"):
                yield make_lack("settings", name, "tasks ignore a repository's settings")
            else:
                yield make_lack("uncommitted", name, "ignored by git")
