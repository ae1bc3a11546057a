"""Start the processes of attempts and checks, and run a sequence of commands in one sandbox.

Setup and the checks share one sandbox, because starting one costs more than a short check, and
because a server that setup starts is then still running for the checks.
"""

from __future__ import annotations

import hashlib
import os
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from peer.coding.tasks.lifecycle import faults
from peer.coding.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.coding.tasks.policy.confinement import describe_missing_sandbox
from peer.coding.tasks.workspace.resources import ExceededLimit, ResourceMonitor
from peer.engines.sandbox.editable import redirect_variables
from peer.engines.sandbox.launch import Launch, launch_in_sandbox
from peer.engines.sandbox.policy import (
    NO_ADDITIONS,
    Sandbox,
    SandboxAdditions,
    SandboxMode,
    open_sandbox,
)
from peer.engines.sandbox.probe import update_sandbox_problem
from peer.engines.sandbox.refusals import RefusalFinder, build_policy_refusal
from peer.engines.sandbox.registries import ALL_REGISTRIES
from peer.engines.sandbox.spawn import build_unconfined_environment, start_process
from peer.engines.wire import MAX_REFUSALS, Refusal
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess
from peer.home.text import one_line
from peer.platform.shell import build_shell_command, find_posix_shell, join_posix
from soma_protocol.errors import HumanNeededError, MachineFaultError, SomaError
from soma_protocol.records import record, replace

MAX_OUTPUT_LINES = 80
MAX_OUTPUT_CHARS = 8_000
_KILLED_STATUS = 137  # As a shell reports SIGKILL.
_MINUTE_MS = 60_000
_POLL_INTERVAL_S = 0.5
_STOP_CHECK_INTERVAL_MS = 250


class CheckStoppedError(SomaError):
    """Setup or a check was stopped at the caller's request, so it has no result."""


class CheckBlockedError(HumanNeededError):
    """Setup or a check cannot run until the owner provides `sh`, a sandbox or an approval."""


class AccessNeededError(CheckBlockedError):
    """The owner has not approved the hosts or ports that a repository requests."""


@record
class Step:
    """A shell command in a sequence.

    Attributes:
        command: The command, or "" only to pause. It runs in a new shell, in the working directory.
        on_start: Called while the command waits to start.
    """

    command: str
    on_start: Callable[[], None] | None = None


@record
class StepResult:
    """The end of a sequence of steps.

    Attributes:
        index: The position of the last step that started.
        status: Its exit status.
        output: The end of its output.
        refusals: The resources that the steps could not use, if they failed.
        limit: The limit of this machine at which they were stopped, if any.
    """

    index: int
    status: int
    output: str
    refusals: tuple[Refusal, ...] = ()
    limit: ExceededLimit | None = None


@record(kw_only=True)
class CommandRunner:
    """The identity, confinement and callbacks of one run of setup or checks.

    Attributes:
        peer: The local peer.
        name: The ID by which leftover processes are found.
        lock_fd: The descriptor of a lock for the processes to inherit, if any.
        sandbox_mode: How the commands are confined.
        is_trusted: Whether no other peer or agent has influenced the commands or the code.
        timeout_minutes: The time limit of all steps together. Exceeding it is `TIMEOUT_STATUS`.
        log: Receives each line of output, and a heading for each step.
        should_stop: Polled several times a second.
        is_for_user: Whether the run belongs to no task, so that only the user sees its result.
        registries: The package registries that the commands may reach.
        monitor: The monitor of the attempt to which the run belongs, if any.
    """

    peer: LocalPeer
    name: str
    lock_fd: int | None
    sandbox_mode: SandboxMode
    is_trusted: bool
    timeout_minutes: int
    log: Callable[[str], None]
    should_stop: Callable[[], bool]
    is_for_user: bool = False
    registries: tuple[str, ...] = ALL_REGISTRIES
    monitor: ResourceMonitor | None = None

    def require_shell(self, need: str) -> None:
        """Raise CheckBlockedError, which names the `need`, if no command may run here."""
        if self.sandbox_mode == "no-shell":
            update_sandbox_problem(self.peer, is_restricting=True)
            raise CheckBlockedError(describe_missing_sandbox(self.peer, need))
        if find_posix_shell() is None:  # In cmd.exe, a check such as `echo x; false` would pass.
            raise CheckBlockedError(f"{need} needs `sh`", "install Git for Windows")

    def run_steps(
        self,
        steps: Sequence[Step],
        directory: str,
        *,
        inputs: Sequence[str] = (),
        additions: SandboxAdditions = NO_ADDITIONS,
    ) -> StepResult:
        """Run steps until one fails, then end all of their processes.

        Args:
            steps: The steps, in order.
            directory: The working directory.
            inputs: Further paths that the sandbox can read.
            additions: The sandbox's HOME, hosts and ports.

        Raises:
            CheckBlockedError: The commands need `sh` or a sandbox, and there is none.
            CheckStoppedError: `should_stop` returned True.
            MachineFaultError: A step failed while the machine had a fault.
            OSError: The shell or the sandbox cannot be started.
        """
        self.require_shell("the command")
        sandbox: Sandbox | None = None
        monitor = self.monitor or ResourceMonitor(self.peer, self.name, os.path.dirname(directory))

        def start(command: Sequence[str]) -> TaskProcess:
            if sandbox is not None:
                launch = launch_in_sandbox(sandbox, command, {})
            else:
                environment = build_unconfined_environment(self.peer, is_trusted=self.is_trusted)
                environment |= redirect_variables(environment, additions.clone, directory)
                launch = Launch(command, directory, environment)
            process = start_process(self.peer, launch, self.name, self.lock_fd)
            monitor.roots.add(process.pid)
            return process

        with ExitStack() as stack:
            if self.sandbox_mode == "on":
                sandbox = stack.enter_context(
                    open_sandbox(
                        self.peer,
                        hashlib.sha256(os.fsencode(directory)).hexdigest()[:8],
                        directory,
                        inputs=inputs,
                        additions=replace(additions, registries=self.registries),
                    )
                )
                monitor.directories.append(sandbox.scratch)
            finder = RefusalFinder(
                self.peer, sandbox, may_probe=self.is_trusted or self.is_for_user
            )
            result = _follow_steps(self, steps, start, finder, monitor)
            monitor.inspect_disks()
        return self._attribute_failure(result, monitor)

    def _attribute_failure(self, result: StepResult, monitor: ResourceMonitor) -> StepResult:
        """Add an exceeded limit or the sandbox to a failure; raise if the machine is to blame."""
        if limit := monitor.exceeded:
            self.log(limit.message)
            output = f"{result.output}\n{limit.message}"[-MAX_OUTPUT_CHARS:]
            return StepResult(max(result.index, 0), _KILLED_STATUS, output, limit=limit)
        if result.status:
            is_suspect = result.index < 0 and self.sandbox_mode == "on"
            if (
                fault := faults.diagnose_failure(self.peer, uses_sandbox=is_suspect)
                or monitor.fault
            ):
                raise MachineFaultError(fault, faults.describe_remedy(fault))
        if result.index < 0:
            raise OSError(f"the command did not start: {one_line(result.output, 200)}")
        if result.status and self.sandbox_mode == "on":
            refusals = (build_policy_refusal(self.peer), *result.refusals)
            return replace(result, refusals=refusals[:MAX_REFUSALS])
        return result


def _follow_steps(
    runner: CommandRunner,
    steps: Sequence[Step],
    start: Callable[[Sequence[str]], TaskProcess],
    finder: RefusalFinder,
    monitor: ResourceMonitor,
) -> StepResult:
    marker = f"peer-step-{runner.peer.entropy.random_bytes(8).hex()}"
    last_lines = deque[str](maxlen=MAX_OUTPUT_LINES)
    index = -1
    checked_ms = runner.peer.clock.monotonic_ms()
    deadline_ms = checked_ms + runner.timeout_minutes * _MINUTE_MS
    has_timed_out = False
    process = start(build_shell_command("".join(_build_script(step, marker) for step in steps)))
    try:
        process.write("", last=not any(step.on_start for step in steps))
        for line in process.read_lines(_POLL_INTERVAL_S):
            if line is not None:
                # The previous step's output may not end with a line break.
                text, has_marker, _ = line.replace("\0", "").rstrip("\r").partition(marker)
                if text or not has_marker:
                    last_lines.append(text[-MAX_OUTPUT_CHARS:])
                    runner.log(text)
                    finder.add_output(text)
                if has_marker and index + 1 < len(steps):
                    index += 1
                    deadline_ms += _start_step(runner, process, steps[index:])
                    if steps[index].command:
                        last_lines.clear()
                        finder.clear_output()
                        runner.log(f"--- {steps[index].command}")
            now_ms = runner.peer.clock.monotonic_ms()
            if now_ms - checked_ms >= _STOP_CHECK_INTERVAL_MS:
                checked_ms = now_ms
                if runner.should_stop():
                    raise CheckStoppedError("the check was stopped")
            if (has_timed_out := now_ms > deadline_ms) or monitor.poll():
                break
    finally:
        process.write("", last=True)
        status = process.stop()
    if has_timed_out:
        status = TIMEOUT_STATUS
        last_lines.append(
            f"stopped after {runner.timeout_minutes} min; `timeout` in .peer.toml sets this"
        )
        runner.log(last_lines[-1])
    elif status == 0 and index + 1 < len(steps):
        status = 1  # A sandbox that was killed may report success.
    refusals = finder.list_refusals() if status else ()
    return StepResult(index, status, "\n".join(last_lines)[-MAX_OUTPUT_CHARS:], refusals)


def _start_step(runner: CommandRunner, process: TaskProcess, remaining: Sequence[Step]) -> int:
    """End the pause before the first remaining step, if it has one; return its length in ms."""
    paused_ms = runner.peer.clock.monotonic_ms()
    if on_start := remaining[0].on_start:
        on_start()
        process.write("\n", last=not any(step.on_start for step in remaining[1:]))
    return runner.peer.clock.monotonic_ms() - paused_ms


def _build_script(step: Step, marker: str) -> str:
    # In a script of several lines, a failure must not be hidden by the success of the last line.
    command = f"set -e\n{step.command}" if "\n" in step.command.strip() else step.command
    pause = "read -r reply || exit\n" if step.on_start else ""
    return f"echo {marker}\n{pause}{join_posix(['sh', '-c', command or ':'])} </dev/null || exit\n"
