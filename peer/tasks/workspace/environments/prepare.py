"""Give a checkout its environment, and run commands in it.

1. The most complete environment that serves the commit is copied into the checkout. If there is
   none, setup starts with only the download caches of a submitter's commit.
2. The remaining stages of setup run under observation. The shell pauses after the last installer
   and after the last stage, while the files are saved. No check or agent has run by then.
3. The caller's steps follow in the same sandbox, so a server that setup starts is still running.

Without a sandbox, or with `ports`, a command can have effects that no copy includes. Only the
leading stages that are known to have none are saved then.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import cached_property, partial
from itertools import takewhile
from typing import Literal

from peer.core import lock
from peer.core.clock import sleep_ms
from peer.ecosystems.table import CACHE_DIRECTORIES
from peer.git.command import GitError
from peer.platform.deletion import delete_tree
from peer.platform.files import HAS_PERMISSION_BITS
from peer.storage.paths import make_private_folder
from peer.storage.tasks.merge_queues import MergeQueue
from peer.tasks.workspace.checkout import Checkout
from peer.tasks.workspace.copies import CopiedFile, install_copies
from peer.tasks.workspace.environments.inputs import SetupInputs
from peer.tasks.workspace.environments.observation import SetupObserver
from peer.tasks.workspace.environments.stages import Stage, split_setup
from peer.tasks.workspace.environments.store import (
    Environment,
    EnvironmentStore,
    discard_environment,
    read_environment,
    write_environment,
)
from peer.tasks.workspace.home import prepare_additions, prepare_home
from peer.tasks.workspace.private_copy import (
    CopyError,
    NotRelocatableError,
    list_saved_digests,
    restore_files,
    save_files,
)
from peer.tasks.workspace.repositories import open_mirror
from peer.tasks.workspace.runner import CheckStoppedError, CommandRunner, Step, StepResult
from soma_protocol.records import record, replace

# `share`: restore and save. `restore`: do not save, because the checkout has further files.
# `fresh`: do neither. `resume`: keep or update the files of a checkout in which commands have run.
Reuse = Literal["share", "restore", "fresh", "resume"]

_LOCK_POLL_MS = 200


@record
class SetupTarget:
    """A checkout that needs an environment.

    Attributes:
        queue: The merge queue, which has the setup command.
        checkout: The checkout, named `WORKSPACE`, in a check's slot or a task's folder.
        commit: The commit in the queue's mirror whose files it has.
        copies: The copied files that it has.
        recreate: Replaces it with a new one, after a copy has failed halfway.
    """

    queue: MergeQueue
    checkout: Checkout
    commit: str
    copies: Sequence[CopiedFile]
    recreate: Callable[[], object]


def run_in_environment(
    runner: CommandRunner,
    target: SetupTarget,
    steps: Sequence[Step],
    reuse: Reuse,
    readable: Sequence[str] = (),
) -> tuple[StepResult, str]:
    """Restore or prepare a checkout's environment, then run steps until one fails.

    Args:
        runner: The runner.
        target: The checkout.
        steps: The steps that follow setup, if any.
        reuse: The use of saved environments.
        readable: Further paths that the sandbox can read.

    Returns:
        The result, in which setup has the index 0 and the steps follow it, and the directory of the
        environment that was reused, or "".

    Raises:
        CheckBlockedError: The commands need `sh` or a sandbox, and there is none.
        CheckStoppedError: The runner was stopped.
        OSError: A process cannot be started.
        SomaError: Git failed.
    """
    with ExitStack() as resources:
        preparation = _Preparation(runner, target, resources)
        setup = preparation.plan_steps(reuse)
        end = StepResult(-1, 0, "")
        if setup or steps:
            end = runner.run_steps(
                [*setup, *steps],
                target.checkout.directory,
                inputs=readable,
                additions=prepare_additions(runner.peer, target.queue, target.checkout),
            )
    return replace(end, index=max(0, end.index + 1 - len(setup))), preparation.reused_directory


def _count_reusable_stages(runner: CommandRunner, queue: MergeQueue, stages: list[Stage]) -> int:
    if runner.peer.settings.work.wrap or not HAS_PERMISSION_BITS:
        return 0  # A wrapper may run setup in a container, where it cannot be observed.
    if runner.sandbox_mode != "on":
        if "UV_PROJECT_ENVIRONMENT" in os.environ:
            return 0
        return len(list(takewhile(lambda stage: stage.is_local, stages)))
    if queue.state.config.ports:
        return len(list(takewhile(lambda stage: stage.is_installer, stages)))
    return len(stages)


class _Preparation:
    """The setup of one checkout. `resources` holds the lock and the observer until it ends."""

    def __init__(self, runner: CommandRunner, target: SetupTarget, resources: ExitStack) -> None:
        self.reused_directory = ""
        self._runner = runner
        self._target = target
        self._resources = resources
        self._is_confined = runner.sandbox_mode == "on"
        self._parent, self._name = os.path.split(target.checkout.directory)
        self._home = os.path.basename(target.checkout.home)
        self._caches = tuple(f"{self._home}/{name}/" for name in CACHE_DIRECTORIES)
        self._git = open_mirror(runner.peer, target.queue).git
        self._stages = split_setup(target.queue.state.config.setup)
        self._reusable_stages = _count_reusable_stages(runner, target.queue, self._stages)
        self._skipped_stages = 0
        self._observer: SetupObserver | None = None
        self._created_ms = self._cached_since_ms = runner.peer.clock.wall_ms()

    def plan_steps(self, reuse: Reuse) -> list[Step]:
        """Restore what can be reused, and return the steps that complete the environment."""
        if not self._stages:
            return []
        reason = ""
        if reuse == "resume":
            reason = self._resume()
        elif not self._reusable_stages:
            reason = "it may have effects outside the checkout"
        elif reuse != "fresh":
            reason = self._restore(may_save=reuse == "share")
        if self._skipped_stages == len(self._stages):
            self._runner.log("--- reusing the prepared environment; setup is skipped")
            self._resources.close()
            return []
        action = (
            "reusing the dependencies for the rest of setup"
            if self._skipped_stages
            else "running setup"
        )
        self._runner.log(f"--- {action}: {reason}" if reason else f"--- {action}")
        if self._is_confined and reuse != "resume" and not self._skipped_stages:
            self._restore_caches()
        commands = [stage.command for stage in self._stages[self._skipped_stages :]]
        if self._observer is None:
            self._resources.close()
            if reuse != "share" or not self._is_confined:
                return list(map(Step, commands))
        return [
            Step(command, on_start=partial(self._pause, position))
            for position, command in enumerate([*commands, ""], self._skipped_stages)
        ]

    @cached_property
    def _store(self) -> EnvironmentStore:
        return EnvironmentStore(self._runner, self._target.queue, self._target.copies)

    @cached_property
    def _tree(self) -> str:
        return self._git.resolve_tree(self._target.commit)

    @cached_property
    def _is_submitted(self) -> bool:
        state = self._target.queue.state
        root_tree = self._git.query("rev-parse", "--verify", f"{state.root}^{{tree}}")
        return not state.snapshot and root_tree == self._tree

    @cached_property
    def _install_stages(self) -> int:
        """The number of reusable stages up to the last installer."""
        stages = enumerate(self._stages[: self._reusable_stages], 1)
        return max((number for number, stage in stages if stage.is_installer), default=0)

    def _resume(self) -> str:
        """Keep a used checkout's own environment if it still fits; otherwise return the reason."""
        checkout = self._target.checkout
        environment = read_environment(checkout.setup_directory)
        if environment is None:
            return ""
        reason = "its files are missing"
        paths = [os.path.join(checkout.directory, path) for path in environment.inputs.created]
        with suppress(GitError):  # The mirror may no longer have the tree.
            if all(map(os.path.lexists, paths)):
                reason = self._store.explain_mismatch(self._git, environment, self._tree)
        if reason:
            self._record_environment(None)
        else:
            self._skipped_stages = environment.stages
        return reason

    def _restore(self, *, may_save: bool) -> str:
        """Copy the best environment and start to observe; return why setup may have to run."""
        environment, reason = self._store.find(self._git, self._target.commit)
        if may_save and self._is_worth_saving(environment):
            self._wait_for_other_setup()
            environment, reason = self._store.find(self._git, self._target.commit)
            if self._is_worth_saving(environment):
                self._start_observer()
        if environment is None:
            return reason or "no environment is prepared for this commit"
        directory = self._store.locate(environment)
        try:
            restore_files(directory, self._parent)
        except CopyError as error:
            self._observer = None
            if not isinstance(error, NotRelocatableError):
                discard_environment(directory)
                self._target.recreate()
                install_copies(self._target.copies, self._target.checkout.directory)
            return str(error)
        self.reused_directory = directory
        self._skipped_stages = environment.stages
        self._created_ms = environment.created_ms
        self._cached_since_ms = environment.cached_since_ms
        self._record_environment(environment)
        if self._observer:
            self._observer.inputs = replace(environment.inputs, tree=self._tree)
        return reason

    def _is_worth_saving(self, restored: Environment | None) -> bool:
        # The build of a result rarely serves another run, and saving it copies all dependencies.
        return restored is None or (restored.stages < self._reusable_stages and self._is_submitted)

    def _wait_for_other_setup(self) -> None:
        """Take the tree's lock, or wait for its holder. Waiting runs then continue together."""
        directory = self._store.directory
        name = f"{self._tree[:2]}.lock"  # This limits the number of lock files.
        if self._resources.enter_context(lock.try_acquire(directory, name)):
            return
        self._runner.log("--- waiting for another run's setup")
        for _ in range(self._runner.timeout_minutes * 60_000 // _LOCK_POLL_MS):
            if not lock.is_held(directory, name):
                return
            if self._runner.should_stop():
                raise CheckStoppedError("the check was stopped")
            sleep_ms(_LOCK_POLL_MS)

    def _start_observer(self) -> None:
        try:
            observer = SetupObserver(self._target.checkout.directory, self._tree, self._runner.name)
        except (CopyError, OSError) as error:
            self._stop_observer(error)
        else:
            self._observer = self._resources.enter_context(closing(observer))

    def _stop_observer(self, error: Exception) -> None:
        self._runner.log(f"--- this setup cannot be reused: {error}")
        self._observer = None

    def _restore_caches(self) -> None:
        if (source := self._store.find_caches()) is None:
            return
        prepare_home(self._target.checkout.home)
        try:
            restore_files(
                self._store.locate(source),
                self._parent,
                select=lambda path: path.startswith(self._caches),
            )
        except CopyError:
            delete_tree(self._target.checkout.home)
        else:
            self._cached_since_ms = source.cached_since_ms

    def _pause(self, position: int, scratch: str) -> None:
        """Observe and save while the shell waits, after `position` stages have succeeded."""
        try:
            if self._observer and position > self._skipped_stages:
                self._observer.end_stage(self._stages[position - 1], scratch)
                if position in (self._install_stages, self._reusable_stages):
                    self._save_environment(self._observer, position)
            if self._observer:
                self._observer.start_stage(scratch)
        except (CopyError, OSError) as error:
            self._stop_observer(error)
        if self._observer is None:
            self._resources.close()
        if position == len(self._stages) and self._is_confined and self._is_submitted:
            source = self._store.find_caches()
            if not (self._skipped_stages or (source and source.inputs.tree == self._tree)):
                with suppress(CopyError, OSError):  # The packages are only downloaded again.
                    self._save_files(self._caches, 0, None)

    def _save_environment(self, observer: SetupObserver, stages: int) -> None:
        paths = [f"{self._name}/{path}" for path in observer.list_outputs()]
        environment = self._save_files([*paths, self._home], stages, observer)
        self._record_environment(environment)
        if not self._is_worth_saving(environment):
            self._observer = None

    def _save_files(
        self, paths: Sequence[str], stages: int, observer: SetupObserver | None
    ) -> Environment:
        # After a kill, this directory is deleted together with the checkout.
        staging = os.path.join(self._target.checkout.setup_directory, "staging")
        make_private_folder(staging)
        try:
            save_files(self._parent, paths, staging, is_confined=self._is_confined)
            if observer:
                observer.add_cloned_files(list_saved_digests(staging))
            environment = Environment(
                name=self._runner.peer.entropy.random_bytes(8).hex(),
                conditions=self._store.conditions,
                inputs=observer.inputs if observer else SetupInputs(tree=self._tree),
                stages=stages,
                is_submitted=self._is_submitted,
                created_ms=self._created_ms,
                cached_since_ms=self._cached_since_ms,
            )
            self._store.publish(environment, staging)
        finally:
            delete_tree(staging)
        return environment

    def _record_environment(self, environment: Environment | None) -> None:
        """Record the environment that the checkout has, for a later attempt in it."""
        make_private_folder(self._target.checkout.setup_directory)
        write_environment(self._target.checkout.setup_directory, environment)
