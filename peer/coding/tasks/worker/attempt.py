"""One attempt at a task: its directories, log, sandbox, processes and reasons to stop early."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path

from peer.bus.delivery.between_ticks import fetch_orders
from peer.coding.tasks.dispatch.launcher import start_requested_worker
from peer.coding.tasks.equipment.loader import Equipment
from peer.coding.tasks.equipment.selection import load_task_equipment
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.lifecycle.context_files import collect_context_files
from peer.coding.tasks.lifecycle.leases import HEARTBEATS_PER_LEASE
from peer.coding.tasks.lifecycle.methods import Skill, UnusableSkillError, find_skill, uses_agent
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy import confinement, permissions
from peer.coding.tasks.policy.blockers import find_work_blocker
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import ATTEMPT_LOCK
from peer.coding.tasks.task_paths import FILES, INPUTS, LOG, get_task_dir
from peer.coding.tasks.task_secrets import select_mask
from peer.coding.tasks.transfer.result_files import (
    collect_working_directory,
    locate_working_directory,
)
from peer.coding.tasks.turns.supervision import stop_with_agent
from peer.coding.tasks.turns.task_records import list_hidden_directories, select_registries
from peer.coding.tasks.wire.task_messages import Lack
from peer.coding.tasks.wire.tasks import SHELL
from peer.coding.tasks.worker.open_attempts import record_attempt, record_directory
from peer.coding.tasks.workspace.resources import ResourceMonitor
from peer.engines.interface.engine import Engine
from peer.engines.sandbox.editable import redirect_variables
from peer.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.engines.sandbox.policy import (
    Sandbox,
    SandboxAdditions,
    SandboxMode,
    open_sandbox,
)
from peer.engines.sandbox.refusals import RefusalFinder
from peer.engines.sandbox.spawn import build_unconfined_environment, start_process
from peer.engines.wire import Refusal
from peer.home import lock
from peer.home.caller import AGENT_VARIABLE, PROGRAM_VARIABLE, TASK_VARIABLE
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer, load_announced_interval_ms
from peer.home.processes.child_process import TaskProcess
from peer.home.processes.departure import is_departing
from peer.home.secrets import mask_own_secrets
from peer.home.storage import state_keys
from peer.home.storage.paths import get_home_root, make_private_folder
from peer.platform.deletion import delete_tree
from soma_protocol import HOUR_MS, canonical
from soma_protocol.records import replace

SKILL_INPUT = "skill"  # In the inputs directory.
SETUP_OUTPUT = "setup-output.txt"  # Also there, if setup has failed.
_UNCONFINED_MARKER = "unconfined"  # In the task's folder.
POLL_INTERVAL_S = 0.5
_HALT_CHECK_INTERVAL_MS = 1_000
_LOCK_RETRY_MS = 100
MAX_LOG_BYTES = 256 * 1024 * 1024  # Per task. Further output is discarded.


class Attempt:
    """The resources for running one attempt of a task on the local machine.

    Its workspace is a plain directory, which is saved only after a cancellation. A task with a
    repository gets the subclass `RepositoryAttempt`.

    Attributes:
        peer: The local peer.
        task: The task as it was when the attempt started.
        lock_fd: The slot lock that child processes inherit, or None if leftover processes of an
            earlier task still hold it.
        is_trusted: Whether the user wrote the task and no other peer has influenced it.
        write_log: Appends a line to the task's log.
        lacks: The customisations that the agent does not get. They are reported with the outcome.
        remarks: Sections for the agent's next prompt about the state of its working directory.
        refusals: The resources that its setup, command or agent could not use.
        failure: The last exception that was turned into an outcome, if any.
    """

    def __init__(
        self, peer: LocalPeer, task: Task, lock_fd: int | None, log: Callable[[str], None]
    ) -> None:
        self.peer = peer
        self._detached_git_directory: str | None = None
        self.task = task
        self.lock_fd = lock_fd
        self.lacks: list[Lack] = []
        self.remarks: list[str] = []
        self.refusals: list[Refusal] = []
        self.failure: Exception | None = None
        self.write_log = log
        self._last_check_ms = peer.clock.monotonic_ms()
        self._heartbeat_seq = self._lease_age_ms = 0
        self.is_trusted = confinement.is_trusted(peer, task)

    @property
    def folder(self) -> str:
        """The task's directory in the peer's home."""
        return get_task_dir(self.peer, self.task.id)

    @property
    def name(self) -> str:
        """The attempt's unique ID, which its processes get in `PEER_TASK` as an idempotency key."""
        return format_attempt_id(self.peer, self.task)

    @property
    def workdir(self) -> str:
        """The working directory. It is untrusted: read it only with `untrusted_files`."""
        return locate_working_directory(self.peer, self.task)

    @property
    def inputs_directory(self) -> str:
        """The directory with copies of the task's inputs. It is never read back."""
        return os.path.join(self.folder, INPUTS)

    @cached_property
    def monitor(self) -> ResourceMonitor:
        """The attempt's use of resources since the first access."""
        return ResourceMonitor(self.peer, self.name, self.folder)

    @cached_property
    def equipment(self) -> Equipment:
        """The rules and skills of the task's agent; fixed while it runs."""
        return load_task_equipment(self.peer, self.task)

    @cached_property
    def _skill_or_error(self) -> Skill | UnusableSkillError | None:
        try:
            return find_skill(self.peer, self.task.method, self.task)
        except UnusableSkillError as error:
            return error

    @property
    def skill(self) -> Skill | None:
        """The skill that the task's method names, if it is usable; fixed while it runs."""
        return self._skill_or_error if isinstance(self._skill_or_error, Skill) else None

    def describe_missing_skill(self) -> str:
        """Explain why `skill` is None. Another peer is not told any local path."""
        error = self._skill_or_error
        method = self.task.method
        if not isinstance(error, UnusableSkillError):
            return f"the skill {method} was withdrawn, or is not available for this task"
        if not (self.task.is_foreign or self.task.is_replica):
            return str(error)
        return (
            f"the skill {method} cannot be used on {self.peer.name}: {error.cause}; run "
            "`peer agent engines` there"
        )

    @cached_property
    def sandbox_mode(self) -> SandboxMode:
        """Whether and how this attempt's commands are sandboxed; fixed while it runs."""
        origin = self.task.origin
        if self.task.code.has_agent_commits:  # Setup and the agent's commands run that code.
            origin = replace(origin, by_agent=True)
        mode = confinement.select_sandbox_mode(
            self.peer, self.task.options, origin, trusted=self.is_trusted
        )
        if mode in ("off", "unavailable"):
            Path(self.folder, _UNCONFINED_MARKER).write_text(mode, encoding="utf-8")
        return mode

    def weakest_sandbox_mode(self) -> str:
        """Return the sandbox mode to report: unconfined if any attempt at this task ran that way.

        A result includes the work of earlier attempts.
        """
        marker = Path(self.folder, _UNCONFINED_MARKER)
        return marker.read_text(encoding="utf-8") if marker.exists() else self.sandbox_mode

    def prepare_inputs(self) -> None:
        """Fill the inputs directory with the task's attachments, context files and skill.

        Raises:
            OSError: A file cannot be copied.
        """
        directory = self.inputs_directory
        delete_tree(directory)
        make_private_folder(directory)
        if self.task.options.files:
            shutil.copytree(os.path.join(self.folder, FILES), os.path.join(directory, FILES))
        for name, text in collect_context_files(self.peer, self.task).items():
            Path(directory, f"{name}.txt").write_bytes(text.encode())
        skill = self.skill
        if skill is None or not skill.folder:
            return
        is_own = permissions.get_access_level(self.peer, self.task) == "own"
        if is_own or skill.document.shares_files:
            shutil.copytree(
                skill.folder,
                os.path.join(directory, SKILL_INPUT),
                symlinks=True,
                ignore=shutil.ignore_patterns(".git" if is_own else ".*"),
            )

    def prepare_workspace(self) -> bool:
        """Bring the working directory up to date; return whether that has caused conflicts."""
        return False

    def run_setup(self) -> AttemptOutcome | None:
        """Run any setup, after `prepare_inputs`. Return an outcome if the agent must not start."""
        return None

    def save_after_cancellation(self, metadata: ResultMetadata) -> AttemptOutcome:
        """Save the files that the last attempt has left. The outcome's error names any others."""
        # The directory of one of the owner's own programs is not the submitter's to read.
        if self.task.method != SHELL and not uses_agent(self.peer, self.task.method):
            return AttemptOutcome(metadata=metadata)
        names, omitted = collect_working_directory(self.peer, self.task)
        place = f" on {self.peer.name}"
        if self.task.is_own:  # Another peer is not told any local path.
            place += f", {locate_working_directory(self.peer, self.task)}"
        error = f"{format_paths(omitted)} stayed in the workspace{place}" if omitted else ""
        return AttemptOutcome(error=error, metadata=replace(metadata, files=names))

    def save_workspace(self, outcome: AttemptOutcome, *, was_refused: bool) -> AttemptOutcome:
        """Save the files and describe them in the metadata, or raise ChangeRefusedError."""
        return outcome

    def delete_workspace(self) -> None:
        """Delete all that `prepare_workspace` has created."""

    def remind_if_unfinished(
        self, first: AttemptOutcome, run_again: Callable[[str], AttemptOutcome]
    ) -> AttemptOutcome:
        """Return the final outcome, after any call of `run_again` with a reminder for the agent."""
        return first

    def store_result(self, result: str | None, metadata: ResultMetadata) -> bool:
        """Store a result that outlasts the worker; return False if the attempt is over."""
        task = self.task
        with self.peer.home.transaction():
            return self.peer.home[TaskStore].submit_result(task.id, task.attempt, result, metadata)

    def mask_secrets(self, outcome: AttemptOutcome) -> AttemptOutcome:
        """Mask a command's output or an agent's last message, which no tool has checked."""
        mask = select_mask(self.peer, self.task)
        return replace(
            outcome,
            result=mask(outcome.result),
            error=mask(outcome.error),
            question=mask(outcome.question),
        )

    def check_interrupt(self) -> AttemptOutcome | None:
        """Return an outcome if the attempt must stop early, or None if it may continue.

        It must stop if the task was cancelled, the peer was halted, or the lease (the time-limited
        right to run another peer's task) is expiring. It also stops at the limits of this machine,
        and with the agent that added it.
        """
        current = self.peer.home[TaskStore].get_by_row_id(self.task.row_id)
        if current.state != "running" or not current.continues(self.task) or not current.runs_here:
            return AttemptOutcome(error="stopped", is_permanent=True)
        if self.peer.folder and (limit := self.monitor.poll(is_timed=True)):
            return AttemptOutcome(error=limit.message, is_permanent=True)
        elapsed_ms = self.peer.clock.monotonic_ms() - self._last_check_ms
        if elapsed_ms >= _HALT_CHECK_INTERVAL_MS or is_departing(self.peer.folder):
            self._last_check_ms += elapsed_ms
            start_requested_worker(self.peer)
            fetch_orders(self.peer)
            if reason := find_work_blocker(self.peer) or self._check_lease(elapsed_ms):
                # A future retry time declines a remote task, so that it can be reassigned at once.
                retry_at_ms = self.peer.clock.wall_ms() + HOUR_MS if self.task.is_replica else 0
                return AttemptOutcome(error=reason, retry_at_ms=retry_at_ms)
            return stop_with_agent(self.peer, self.task)
        return None

    def _check_lease(self, elapsed_ms: int) -> str:
        """Return a reason to stop if three quarters of the lease have passed without a heartbeat.

        A sleep counts as at most one tick interval, because the coordinator may have slept too.
        """
        heartbeat_seq = canonical.decode(
            self.peer.home.state.get(state_keys.TICK_REPORT) or b"{}"
        ).get("seq", 0)
        self._lease_age_ms += min(elapsed_ms, self.peer.next_tick_ms)
        if heartbeat_seq not in (0, self._heartbeat_seq):
            self._heartbeat_seq = heartbeat_seq
            self._lease_age_ms = 0
        # The lease grows if this peer has promised rarer heartbeats since the assignment.
        interval_ms = load_announced_interval_ms(self.peer.home, default_ms=0)
        lease_ms = self.task.lease_ms and max(
            self.task.lease_ms, HEARTBEATS_PER_LEASE * interval_ms
        )
        return (
            "no heartbeat could be written to renew the task's lease, so the task may be reassigned"
            if 4 * self._lease_age_ms > 3 * lease_ms > 0
            else ""
        )

    def identity_variables(self, sender: str, agent: str) -> dict[str, str]:
        """Return the variables that tell a child `peer` command its task, peer and agent name."""
        assert self.peer.folder is not None
        return {
            "PEER_HOME": get_home_root(self.peer.folder),
            "PEER_NETWORK": self.peer.identity.share,
            AGENT_VARIABLE: sender,
            PROGRAM_VARIABLE: agent,
            TASK_VARIABLE: self.name,
        }

    def unconfined_environment(self) -> dict[str, str]:
        """Return the environment for a program that runs outside the sandbox."""
        environment = build_unconfined_environment(self.peer, is_trusted=self.is_trusted)
        queue = self.peer.home[MergeQueueStore].find(self.task.code.queue)
        if queue is not None and self.sandbox_mode in ("off", "unavailable"):
            environment |= redirect_variables(environment, queue.path, self.workdir)
        return environment

    @contextmanager
    def open_sandbox(self, command: Sequence[str] = ()) -> Iterator[Sandbox | None]:
        """Build the sandbox policy for one run. Yield None if this attempt runs unconfined.

        Args:
            command: A command of the owner's. Its program and script are made readable.
        """
        if self.sandbox_mode in ("off", "unavailable"):
            yield None
            return
        with open_sandbox(
            self.peer,
            self.task.id[:8],
            self.workdir,
            git_directory=self._detached_git_directory,
            inputs=[self.inputs_directory],
            programs=[word for word in command[:2] if os.path.isabs(word) and os.path.isfile(word)],
            additions=replace(
                self._prepare_sandbox_additions(),
                registries=select_registries(self.peer, [self.task]),
            ),
        ) as sandbox:
            record_directory(self.peer, self.task.id, os.path.dirname(sandbox.control))
            self.monitor.directories.append(sandbox.scratch)
            yield sandbox
            self.monitor.inspect_disks()

    def _prepare_sandbox_additions(self) -> SandboxAdditions:
        return SandboxAdditions(private=list_hidden_directories(self.peer, [self.task]))

    @contextmanager
    def place_git_directory(self, engine: Engine) -> Iterator[None]:
        """Keep any git directory where an engine needs it. No sandbox may be running yet."""
        yield

    @contextmanager
    def collect_refusals(self, sandbox: Sandbox | None) -> Iterator[Callable[[str], None]]:
        """Yield a function that takes the output of commands, and extend `refusals` afterwards."""
        finder = RefusalFinder(self.peer, sandbox, may_probe=self.is_trusted)
        yield finder.add_output
        self.refusals += finder.list_refusals()

    def start_command(
        self,
        command: Sequence[str],
        sandbox: Sandbox | None,
        on_stderr: Callable[[str], None] | None = None,
    ) -> TaskProcess:
        """Start a shell task or one of the owner's programs in the working directory.

        Args:
            command: The program and its arguments.
            sandbox: The policy from `open_sandbox`, or None to run the command unconfined.
            on_stderr: As for `start`.

        Raises:
            OSError: The command cannot be started.
        """
        if sandbox is not None:
            return self.start(launch_in_sandbox(sandbox, command, {}), on_stderr)
        environment = self.unconfined_environment() | self.identity_variables(
            self.peer.address, "task"
        )
        return self.start(Launch(command, self.workdir, environment), on_stderr)

    def start(self, launch: Launch, on_stderr: Callable[[str], None] | None = None) -> TaskProcess:
        """Start a process for this attempt, through the user's `work.wrap` command if set.

        The attempt's name is put in the environment of the process.

        Args:
            launch: The command, its directory and its environment.
            on_stderr: Receives the lines of stderr, which are otherwise merged into the output.

        Raises:
            OSError: The program or the `work.wrap` command cannot be started.
        """
        try:
            process = start_process(self.peer, launch, self.name, self.lock_fd, on_stderr)
        except OSError as error:
            self.failure = error
            raise
        self.monitor.roots.add(process.pid)
        return process


def format_attempt_id(peer: LocalPeer, task: Task) -> str:
    """Return the ID of a task's current attempt, as `ADDRESS/TASK:ATTEMPT`."""
    return f"{peer.address}/{task.id}:{task.attempt}"


@contextmanager
def _wait_for_previous_attempt(folder: str) -> Iterator[None]:
    """Hold a task's lock. A stopped attempt may still be ending its agent or saving its work."""
    while True:
        with lock.try_acquire(folder, ATTEMPT_LOCK) as is_acquired:
            if is_acquired:
                yield
                return
        sleep_ms(_LOCK_RETRY_MS)


@contextmanager
def open_attempt(
    peer: LocalPeer, slot: int, task: Task, attempt_class: type[Attempt]
) -> Iterator[Attempt]:
    """Create a task's directory, open its log and take its locks for the duration of an attempt.

    Args:
        peer: The local peer.
        slot: The worker's slot number.
        task: The task that the worker has claimed.
        attempt_class: The class that provides the task's workspace.
    """
    folder = get_task_dir(peer, task.id)
    make_private_folder(folder if task.options.repo else locate_working_directory(peer, task))
    assert peer.folder is not None
    with (
        _wait_for_previous_attempt(folder),
        record_attempt(peer, task.id, format_attempt_id(peer, task)),
        open_task_log(folder) as log,
        lock.try_acquire_inheritable(peer.folder, f"agent-{slot}.lock") as lock_fd,
    ):
        yield attempt_class(peer, task, lock_fd, log)


@contextmanager
def open_task_log(folder: str) -> Iterator[Callable[[str], None]]:
    """Yield a function that appends a line to the log in a task's folder."""
    path = os.path.join(folder, LOG)
    with open(path, "ab", buffering=0) as file:  # On a full disk, closing a buffer would fail.

        def write_line(text: str) -> None:
            with suppress(OSError):  # A full disk must not abort the task.
                if file.tell() < MAX_LOG_BYTES:
                    file.write(f"{mask_own_secrets(text)}\n".encode(errors="replace"))

        yield write_line


def follow_output(
    process: TaskProcess,
    on_line: Callable[[str], None],
    check_interrupt: Callable[[], AttemptOutcome | None],
) -> AttemptOutcome | None:
    """Pass a process's output lines to a callback until it exits or is interrupted, then stop it.

    Args:
        process: The running process.
        on_line: Called with each line.
        check_interrupt: Polled regularly. It returns an outcome to stop the process early.

    Returns:
        The outcome from `check_interrupt`, or None if the process exited by itself.
    """
    try:
        for line in process.read_lines(POLL_INTERVAL_S):
            if line is not None:
                on_line(line)
            if (outcome := check_interrupt()) is not None:
                return outcome
    finally:  # Stop the process even if a callback fails, for example on a full disk.
        process.stop()
    # A shutdown signals the process too, whose exit must not be taken for its result.
    return check_interrupt() if is_departing(None) else None
