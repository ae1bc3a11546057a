"""Run a task with its method: a built-in function, a configured command, a shell or an agent.

Built-in methods run inside the worker and need neither a directory nor a process.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress

from peer.coding.tasks.dispatch.select_engine import reject_task
from peer.coding.tasks.lifecycle.evidence import qualify_state
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.confinement import describe_missing_sandbox
from peer.coding.tasks.settings import CUSTOM_METHODS
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import FILES
from peer.coding.tasks.wire.tasks import AGENT, SHELL, parse_sleep_seconds
from peer.coding.tasks.worker.agent_run import run_agent
from peer.coding.tasks.worker.attempt import Attempt, follow_output, open_attempt
from peer.coding.tasks.worker.fault_handling import pausing_on_full_disk, release_if_faulty
from peer.coding.tasks.worker.work import run_and_save, save_cancelled_work
from peer.engines.json_fields import clean_text
from peer.engines.sandbox.policy import Sandbox
from peer.engines.sandbox.probe import update_sandbox_problem
from peer.engines.sandbox.refusals import build_policy_refusal
from peer.home.clock import sleep_ms
from peer.home.config.settings import load_settings
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import is_departing
from peer.home.text import one_line
from peer.platform.shell import build_shell_command, split_command
from soma_protocol import canonical
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

_SLEEP_STEP_MS = 500
_SLOT_BUSY = "a process of an earlier task is still running and cannot be killed"
_SLOT_BUSY_RETRY_MS = 60_000
MAX_RESULT_CHARS = 60_000


def make_task_runner(slot: int) -> Callable[[LocalPeer, Task], AttemptOutcome]:
    """Return the function that runs one attempt of any task, in the worker's slot `slot`."""

    def run_task(peer: LocalPeer, task: Task) -> AttemptOutcome:
        builtin_runner = _BUILTIN_RUNNERS.get(task.method)
        if builtin_runner is not None:
            return builtin_runner(peer, task)
        reload_settings(peer)
        try:
            return run_attempt(peer, task)
        except (OSError, SomaError, RuntimeError) as error:  # The last is from starting a thread.
            if released := release_if_faulty(peer, task, error):
                return released
            raise

    def run_attempt(peer: LocalPeer, task: Task) -> AttemptOutcome:
        with (
            open_attempt(peer, slot, task, _select_attempt_class(task)) as attempt,
            pausing_on_full_disk(attempt),
        ):
            if task.state == "cancelled":
                return save_cancelled_work(attempt)
            if attempt.lock_fd is None:
                return AttemptOutcome(
                    error=_SLOT_BUSY, retry_at_ms=peer.clock.wall_ms() + _SLOT_BUSY_RETRY_MS
                )
            uses_sandbox = uses_agent(peer, task.method) or _is_command_confined(task)
            if uses_sandbox and attempt.sandbox_mode != "unavailable":
                update_sandbox_problem(peer, is_restricting=attempt.sandbox_mode == "no-shell")
            if need := _find_unmet_need(attempt):
                return release_if_faulty(peer, task, None) or reject_task(
                    peer, task, describe_missing_sandbox(peer, need)
                )
            return run_and_save(
                attempt, _run_agent_task if uses_agent(peer, task.method) else _run_command
            )

    return run_task


def _find_unmet_need(attempt: Attempt) -> str | None:
    """Return the part of a task that must not run because this machine has no sandbox."""
    task = attempt.task
    if task.options.check:
        need = "a task with a check"
    elif not uses_agent(attempt.peer, task.method) and _is_command_confined(task):
        need = "a shell task" if task.method == SHELL else f"an agent's call of {task.method}"
    else:
        return None
    return need if attempt.sandbox_mode == "no-shell" else None


def _is_command_confined(task: Task) -> bool:
    """Return whether a command belongs in the sandbox. The owner's methods normally do not."""
    return task.method == SHELL or task.origin.requires_sandbox


def reload_settings(peer: LocalPeer) -> None:
    """Reload the settings, which the user may have changed since the worker started."""
    if peer.folder is not None:
        with suppress(UsageError):
            peer.settings = load_settings(peer.folder, os.environ)


def _run_noop(peer: LocalPeer, task: Task) -> AttemptOutcome:
    return AttemptOutcome(result=task.text)


def _run_echo(peer: LocalPeer, task: Task) -> AttemptOutcome:
    return AttemptOutcome(result=task.text.strip().removeprefix("echo "))


def _run_sleep(peer: LocalPeer, task: Task) -> AttemptOutcome:
    """Sleep for the duration in the task's text, but stop early if the task is cancelled."""
    deadline_ms = peer.clock.monotonic_ms() + 1_000 * (parse_sleep_seconds(task.text) or 0)
    while (remaining_ms := deadline_ms - peer.clock.monotonic_ms()) > 0:
        sleep_ms(min(remaining_ms, _SLEEP_STEP_MS))
        if is_departing(peer.folder):
            return AttemptOutcome(error="stopped", retry_at_ms=0)
        if peer.home[TaskStore].get_by_row_id(task.row_id).state != "running":
            break
    return AttemptOutcome(result="slept")


def _run_aggregate(peer: LocalPeer, task: Task) -> AttemptOutcome:
    """Concatenate the results of the task's dependencies, noting those that are missing."""
    sections = [f"{task.text}\n"] if task.text else []
    for dependency in peer.home[TaskStore].list_dependencies(task):
        body = (
            dependency.result
            if dependency.state == "done"
            else f"no result ({dependency.state}): {dependency.reason}"
        )
        sections.append(
            f"## {qualify_state(dependency, one_line(dependency.text, 80))}\n\n{body}\n"
        )
    return AttemptOutcome(result="\n".join(sections)[:MAX_RESULT_CHARS])


_BUILTIN_RUNNERS = {
    "noop": _run_noop,
    "echo": _run_echo,
    "sleep": _run_sleep,
    "aggregate": _run_aggregate,
}


def _run_command(attempt: Attempt) -> AttemptOutcome:
    """Run a shell task or one of the owner's programs. Its output is the result."""
    task = attempt.task
    try:
        command = (
            build_shell_command(task.text) if task.method == SHELL else _get_method_command(attempt)
        )
        with (
            attempt.open_sandbox(command)
            if _is_command_confined(task)
            else nullcontext() as sandbox,
            attempt.collect_refusals(sandbox) as scan_output,
        ):
            return _collect_output(attempt, command, sandbox, scan_output)
    except OSError as error:
        program = error.filename or task.method
        return AttemptOutcome(error=f"cannot run {program} ({error.strerror})", is_permanent=True)


def _collect_output(
    attempt: Attempt,
    command: list[str],
    sandbox: Sandbox | None,
    scan_output: Callable[[str], None],
) -> AttemptOutcome:
    """Run a command. Only a shell task's result includes stderr, as in a terminal."""
    task = attempt.task
    lines = deque[str]()
    kept_chars = 0
    stderr_lines = deque[str](maxlen=1)

    def handle_line(line: str) -> None:
        nonlocal kept_chars
        lines.append(clean_text(line))
        kept_chars += len(lines[-1]) + 1
        while kept_chars - len(lines[0]) > 2 * MAX_RESULT_CHARS:  # Blank lines are stripped later.
            kept_chars -= len(lines.popleft()) + 1
        attempt.write_log(line)
        scan_output(line)

    def handle_stderr(line: str) -> None:
        if line.strip():
            stderr_lines.append(clean_text(line))
        attempt.write_log(line)

    on_stderr = None if task.method == SHELL else handle_stderr
    process = attempt.start_command(command, sandbox, on_stderr)
    files = [os.path.join(attempt.inputs_directory, FILES, name) for name in task.options.files]
    request = {"id": task.id, "attempt": task.attempt, "text": task.text, "files": files}
    process.write(canonical.encode(request).decode() if task.method != SHELL else "", last=True)
    interruption = follow_output(process, handle_line, attempt.check_interrupt)
    if interruption is not None:
        return interruption
    exit_code = process.stop()
    output = "\n".join(lines).strip()[-MAX_RESULT_CHARS:]
    if exit_code:
        last_line = one_line((stderr_lines or lines or ["no output"])[-1], 200)
        is_confined = _is_command_confined(task) and attempt.sandbox_mode == "on"
        if is_confined:
            attempt.refusals.append(build_policy_refusal(attempt.peer))
        location = " in the sandbox" if is_confined else ""
        return AttemptOutcome(
            error=f"the command exited with code {exit_code}{location}: {last_line}"
        )
    mode = attempt.weakest_sandbox_mode() if _is_command_confined(task) else None
    metadata = ResultMetadata(sandbox=mode)
    if task.is_replica or task.is_foreign:
        # A configured command may contain a secret, so other peers see only its method name.
        shown_command = task.text if task.method == SHELL else task.method
        metadata = replace(metadata, command=shown_command, status=exit_code)
    return AttemptOutcome(result=output, metadata=metadata)


def _get_method_command(attempt: Attempt) -> list[str]:
    return [
        os.path.expanduser(word)
        for word in split_command(attempt.peer.settings[CUSTOM_METHODS][attempt.task.method])
    ]


def _run_agent_task(attempt: Attempt) -> AttemptOutcome:
    method = attempt.task.method
    if method != AGENT and attempt.skill is None:
        return reject_task(attempt.peer, attempt.task, attempt.describe_missing_skill())
    return run_agent(attempt)


def _select_attempt_class(task: Task) -> type[Attempt]:
    """Give a task with a repository a checkout, and any other a plain directory."""
    if not task.options.repo:
        return Attempt
    from peer.coding.code.attempts.attempt import RepositoryAttempt

    return RepositoryAttempt
