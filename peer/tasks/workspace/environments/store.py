"""Keep a repository's environments, and find the one that can serve a commit.

An environment is published by one rename and never changes. It serves only commits that have its
tree in their history, so nothing that a failed or rejected result has left reaches another one.
Runs work on copies, so an environment can be deleted at any time.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.core.local_peer import LocalPeer
from peer.git.command import Git
from peer.git.path_text import format_paths
from peer.platform.deletion import delete_tree
from peer.platform.programs import find_program
from peer.sandbox import indexes
from peer.sandbox.environment import TOOLCHAIN_VARIABLES, select_variables
from peer.sandbox.mirrors import Mirrors
from peer.sandbox.spawn import build_unconfined_environment
from peer.storage.paths import make_private_folder
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.copies import CopiedFile
from peer.tasks.workspace.environments.inputs import SetupInputs, find_changed_input
from peer.tasks.workspace.repositories import load_clone
from peer.tasks.workspace.repository_data import (
    ENVIRONMENTS,
    KEEP_UNUSED_MS,
    SECRET_ENVIRONMENTS,
    locate_repository_data,
)
from peer.tasks.workspace.runner import CommandRunner
from soma_protocol import DAY_MS
from soma_protocol.records import field_names, record

MAX_ENVIRONMENTS = 4  # Per repository.
MAX_AGE_MS = 7 * DAY_MS  # Dependencies without a lock file change on their own.
MAX_HISTORY_COMMITS = 1_000
_RECORD = "environment.json"
_TOOLCHAINS = ("python3", "python", "node", "ruby", "java", "go", "rustc", "cc", "c++", "cmake")
# A version manager's shim stays the same when one of these selects another version.
_VERSION_FILES = (
    "~/.pyenv/version",
    "~/.rbenv/version",
    "~/.tool-versions",
    "~/.config/mise/config.toml",
    "~/.volta/tools/user/platform.json",
    "~/.rustup/settings.toml",
    "~/.rustup/toolchains",
)
_VARIABLES = ("*ENV_VERSION", "RUSTUP_*", "NODE_ENV", "PIP_*", "UV_*", "NPM_*", "CC", "*FLAGS")
_CACHE_CONDITIONS = ("the confinement", "a copied file", "the destination")


@record(kw_only=True)
class Environment:
    """The record of the files that a setup has left.

    Attributes:
        name: The name of its directory in the store.
        conditions: The result of `hash_conditions` for that setup.
        inputs: The parts of the tree on which it depended.
        stages: The number of stages that had run. With 0, only download caches were saved.
        is_submitted: Whether the tree was that of a submitter's commit.
        created_ms: The time at which its first stage ran.
        cached_since_ms: The time at which its download caches were last empty.
    """

    name: str
    conditions: dict[str, str]
    inputs: SetupInputs
    stages: int
    is_submitted: bool
    created_ms: int
    cached_since_ms: int


def hash_conditions(
    runner: CommandRunner, queue: MergeQueue, copies: Sequence[CopiedFile]
) -> dict[str, str]:
    """Return a hash of each influence on setup other than the tree, by its description."""
    peer = runner.peer
    config = queue.state.config
    work = peer.settings.work
    is_confined = runner.sandbox_mode == "on"
    has_user_variables = runner.is_trusted and not is_confined
    variables = build_unconfined_environment(peer, is_trusted=has_user_variables)
    words = re.findall(r"[\w./+-]+", config.setup)
    programs = [find_program(name) for name in (*_TOOLCHAINS, *words)]
    files = [*filter(None, programs), *map(os.path.expanduser, _VERSION_FILES)]
    patterns = [*_VARIABLES, *TOOLCHAIN_VARIABLES, *work.env.split()]
    values = {
        "the setup command": config.setup,
        "the confinement": (is_confined, runner.is_trusted, work.read, config.hosts, config.ports),
        "a copied file": [
            (copy.name, copy.mode, hashlib.sha256(copy.content).hexdigest()) for copy in copies
        ],
        # A cache can hold builds of unpushed commits, which a pull request must not disclose.
        "the destination": bool(queue.state.pull_request),
        "a tag or submodule": load_clone(peer, queue).fingerprint,
        "a toolchain": list(map(_identify_file, files)),
        "a variable": sorted(select_variables(variables, patterns).items()),
        "a package index": sorted(
            indexes.configured_indexes(indexes.load_index_variables(peer) | os.environ).items()
        ),
        "a mirror": Mirrors(os.environ).locations,
        "the peer's directory": os.path.realpath(peer.folder or ""),
    }
    return {
        name: hashlib.sha256(ascii(value).encode()).hexdigest() for name, value in values.items()
    }


def read_environment(directory: str) -> Environment | None:
    """Return the record in a trusted directory, or None if it is missing or damaged."""
    try:
        fields = json.loads(Path(directory, _RECORD).read_bytes())
        return Environment(**fields | {"inputs": SetupInputs(**fields["inputs"])})
    except (OSError, KeyError, TypeError, ValueError):
        return None


def write_environment(directory: str, environment: Environment | None) -> None:
    """Replace or clear the record in a trusted directory."""
    fields = environment and _list_fields(environment) | {
        "inputs": _list_fields(environment.inputs)
    }
    Path(directory, _RECORD).write_text(json.dumps(fields), encoding="ascii")


class EnvironmentStore:
    """The environments of one repository, as one run sees them.

    Attributes:
        directory: Their parent directory.
        conditions: The run's conditions.
    """

    def __init__(
        self, runner: CommandRunner, queue: MergeQueue, copies: Sequence[CopiedFile]
    ) -> None:
        self._peer: LocalPeer = runner.peer
        kind = SECRET_ENVIRONMENTS if copies else ENVIRONMENTS
        self.directory = locate_repository_data(runner.peer, queue, kind)
        self.conditions = hash_conditions(runner, queue, copies)
        make_private_folder(self.directory)

    def locate(self, environment: Environment) -> str:
        """Return the directory with an environment's files."""
        return os.path.join(self.directory, environment.name)

    def find(self, git: Git, commit: str) -> tuple[Environment | None, str]:
        """Return the most complete environment for a commit, and why no better one serves it."""
        trees = git.run("log", f"-{MAX_HISTORY_COMMITS}", "--format=%T", commit, "--").split()
        reason = ""
        for environment in sorted(self._list_recent(), key=lambda other: -other.stages):
            if not environment.stages or environment.inputs.tree not in trees:
                continue
            if not (mismatch := self.explain_mismatch(git, environment, trees[0])):
                with suppress(OSError):
                    os.utime(self.locate(environment))
                return environment, reason
            reason = reason or mismatch
        return None, reason

    def explain_mismatch(self, git: Git, environment: Environment, tree: str) -> str:
        """Return the reason why an environment cannot serve a tree, or "" if it can."""
        for name, value in self.conditions.items():
            if environment.conditions.get(name) != value:
                return f"{name} has changed"
        if abs(self._peer.clock.wall_ms() - environment.created_ms) > MAX_AGE_MS:
            return "the environment has expired"
        path = find_changed_input(git, environment.inputs, tree)
        return path and f"{format_paths([path])} has changed"

    def find_caches(self) -> Environment | None:
        """Return the environment whose download caches a new setup may start with."""
        # Each one inherits the downloads of the last, so they start afresh from time to time.
        oldest_ms = self._peer.clock.wall_ms() - KEEP_UNUSED_MS
        candidates = [
            other
            for other in self._list_recent()
            if other.is_submitted
            and other.cached_since_ms > oldest_ms
            and all(other.conditions.get(key) == self.conditions[key] for key in _CACHE_CONDITIONS)
        ]
        return max(candidates, key=lambda other: other.created_ms, default=None)

    def publish(self, environment: Environment, staging: str) -> None:
        """Move saved files into the store, and delete the least recently used environments."""
        write_environment(staging, environment)
        os.rename(staging, self.locate(environment))
        names = {name for name in os.listdir(self.directory) if not name.endswith(".lock")}
        oldest_ms = self._peer.clock.wall_ms() - MAX_AGE_MS
        usable = [
            other for other in self._list_recent() if other.stages and other.created_ms > oldest_ms
        ]
        kept = dict.fromkeys(other.name for other in (self.find_caches(), *usable) if other)
        for name in names.difference(list(kept)[:MAX_ENVIRONMENTS]):
            discard_environment(os.path.join(self.directory, name))

    def _list_recent(self) -> list[Environment]:
        """Return the environments, the most recently used one first."""
        dated = []
        for path in Path(self.directory).iterdir():
            with suppress(OSError):
                if environment := read_environment(str(path)):
                    dated.append((path.stat().st_mtime_ns, environment))
        return [environment for _, environment in sorted(dated, key=lambda entry: -entry[0])]


def discard_environment(directory: str) -> None:
    """Delete a stored environment. The next `publish` deletes whatever remains of it."""
    with suppress(OSError):
        delete_tree(os.path.join(directory, _RECORD))
        delete_tree(directory)


def _identify_file(path: str) -> tuple[str, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return os.path.realpath(path), status.st_size, status.st_mtime_ns


def _list_fields(value: Environment | SetupInputs) -> dict[str, Any]:
    return {name: getattr(value, name) for name in field_names(type(value))}
