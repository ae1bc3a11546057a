"""Run a repository's setup and checks on a commit.

Every run gets a fresh checkout, so no file that an agent or an earlier run left behind can affect
it. The order is: copy the ignored files, run setup, run the repository's check, run the task's own.
A failed run is repeated once. Passes and failures are remembered for their tree, tags, commands and
copied files, and a check that has done both is flaky.

The commands come from the submitter's commit, but they run code that an agent wrote. They are
therefore confined as strictly as the least trusted task whose code they may run (`confinement`).
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import click

from peer.coding.code.workspace.check_slots import open_check_slot
from peer.coding.code.workspace.checkout import create_checkout, locate_checkout
from peer.coding.code.workspace.environments.prepare import SetupTarget, run_with_setup
from peer.coding.code.workspace.runner import (
    AccessNeededError,
    CheckBlockedError,
    CommandRunner,
    Step,
    StepResult,
)
from peer.coding.tasks.lifecycle.baselines import CANNOT_RUN_STATUSES, TIMEOUT_STATUS
from peer.coding.tasks.policy import confinement
from peer.coding.tasks.repository.copies import (
    CopiedFile,
    install_copies,
    load_copies,
    withholds_copies,
)
from peer.coding.tasks.repository.network_access import find_access_blocker
from peer.coding.tasks.repository.repositories import load_clone, open_mirror, require_mirror
from peer.coding.tasks.repository.repository_data import PASSES, locate_repository_data
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import FILES, WORKSPACE, get_task_dir
from peer.coding.tasks.turns.task_records import select_registries
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.coding.tasks.workspace.resources import ExceededLimit
from peer.engines.sandbox.policy import SandboxMode
from peer.engines.wire import Refusal
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private
from peer.home.text import one_line
from peer.platform.deletion import delete_tree
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.records import project, record, replace

MAX_REMEMBERED_PASSES = 500  # Per repository.
# A baseline also vouches for the machine, whose tools and services can change.
MAX_BASELINE_AGE_MS = 12 * HOUR_MS

_MAX_LINE_CHARS = 500
_SUMMARY = re.compile(
    r"""\b(\d{1,7})\ passed\b.*\ in\ \d      # pytest, Cargo
    | \bTests:?\ +(?:\d+\ \w+,\ )*(\d{1,7})\ passed  # Jest, Vitest
    | \b(\d{1,7})\ (?:passing\b|tests?\ passed|pass$)  # Mocha, AVA, Bun
    | [#\u2139]\ pass\ +(\d{1,7})$           # TAP, Node.js
    | ^Ran\ (\d{1,7})\ tests?\ in            # unittest
    | ^(\d{1,7})\ (?:examples?|tests?),\ 0\ failures$  # RSpec, ExUnit, Bats
    | Tests\ run:\ (\d{1,7}),.*Skipped:\ \d+$  # Maven
    """,
    re.VERBOSE,
)
# The totals of unittest and Maven include these.
_SKIPPED = re.compile(r"(?:^OK \(skipped=|Tests run: .*Skipped: (?=\d+$))(\d{1,7})")


@record
class CheckResult:
    """The result of setup and the checks.

    Attributes:
        status: The exit status of `command`; 0 means that everything passed.
        output: The end of its output, with line breaks. It is untrusted.
        command: The command that failed, or else the last one; "" if there was none.
        is_setup: Whether that is the setup command.
        sandbox: The sandbox mode in which it ran, or "" if nothing ran.
        is_task_check: Whether it is the task's own check.
        is_flaky: Whether a check has failed on the same files before this pass.
        refusals: The resources that a failed run could not use; `hints` explains them.
        limit: The limit of this machine at which the run was stopped, if any.
        tests_passed: The number of passed tests that the output reports, or 0 if it is unknown.
    """

    status: int = 0
    output: str = ""
    command: str = ""
    is_setup: bool = False
    sandbox: str = ""
    is_task_check: bool = False
    is_flaky: bool = False
    refusals: tuple[Refusal, ...] = ()
    limit: ExceededLimit | None = None
    tests_passed: int = 0

    @property
    def has_failed_check(self) -> bool:
        """Whether a check ran and failed, unlike a failed setup or a missing program."""
        return self.status not in (0, *CANNOT_RUN_STATUSES) and not self.is_setup

    def describe(self) -> str:
        """Return the reason for a failure as one line."""
        subject = f"{'setup' if self.is_setup else 'the check'} `{one_line(self.command, 120)}`"
        if self.limit:
            return f"{subject} {self.limit.message}"
        if self.status == TIMEOUT_STATUS:
            return f"{subject} timed out"
        return f"{subject} failed with exit code {self.status}"


def run_checks(
    peer: LocalPeer,
    queue: MergeQueue,
    commit: str,
    task: Task | None = None,
    *,
    included: Sequence[Task] = (),
    log: Callable[[str], None] = lambda line: None,
    should_stop: Callable[[], bool] = lambda: False,
    repeat: bool = True,
    is_base: bool = False,
) -> CheckResult:
    """Run setup and the checks on a commit. Must not be called inside a transaction.

    Args:
        peer: The local peer.
        queue: The merge queue, which has the commands.
        commit: A commit in the queue's mirror.
        task: The task whose own check runs last, if any. If it is `waiting`, this is its baseline.
        included: Further tasks whose code the commit has, such as those of other merge queues.
        log: Receives each line of output.
        should_stop: Polled several times a second.
        repeat: Whether to repeat a failure.
        is_base: Whether agents start from this commit if it passes, and can use setup's files.

    Raises:
        CheckBlockedError: This machine's owner must provide a sandbox or approve access first.
        CheckStoppedError: `should_stop` returned True.
        MachineFaultError: The run failed while this machine had a fault.
        OSError: The checkout or a process cannot be created.
        SomaError: Git failed.
    """
    config = queue.state.config
    task_check = task.options.check if task else ""
    is_baseline = task.state == "waiting" if task else commit == queue.state.root
    commands = (config.setup, config.check, task_check)
    # Without a check, setup must still pass: the next task could not start otherwise.
    if not any(commands):
        return CheckResult()
    try:
        copies = load_copies(peer, queue, task, *included)
    except UsageError as error:
        raise CheckBlockedError(str(error)) from error
    tree = require_mirror(peer, queue).git.resolve_tree(commit)
    locate_pass = partial(_locate_pass, peer, queue, tree, copies)
    failures = [locate_pass(command).with_suffix(".failed") for command in ("", task_check)]
    tasks = [*_list_contributing_tasks(peer, queue, task), *included]
    oldest_ms = peer.clock.wall_ms() - MAX_BASELINE_AGE_MS if is_baseline else 0
    passed = _load_pass(locate_pass(task_check), commands, oldest_ms)
    if passed and (not is_baseline or passed.sandbox == _select_confinement(peer, task, tasks)[0]):
        log("--- these files have passed already")
        return replace(passed, is_flaky=passed.is_flaky or any(map(Path.exists, failures)))
    if is_baseline and task_check and locate_pass("").exists():
        commands = (config.setup, "", task_check)

    def run_once() -> CheckResult:
        with open_runner(peer, task, tasks, config, log, should_stop) as (opened, directory):
            runner = replace(opened, is_for_user=not (tasks or queue.submitter))
            require_access(runner, queue)
            checkout = locate_checkout(directory, WORKSPACE)
            target = SetupTarget(queue, checkout, commit, copies, is_base)
            outcome = _run_in_checkout(runner, target, commands)
        if outcome.has_failed_check and not (is_baseline or outcome.limit):
            _store_result(failures[outcome.is_task_check], CheckResult())
        return outcome

    result = run_once()
    # A task's own check usually fails before the task is done.
    if repeat and not (is_baseline and result.is_task_check):
        result = _repeat_failure(result, run_once, log)
    if result.status == 0:
        is_flaky = not is_baseline and (result.is_flaky or any(map(Path.exists, failures)))
        result = replace(result, is_flaky=is_flaky)
        _store_result(locate_pass(task_check), result)
    if result.is_task_check and (result.status == 0 or is_baseline):
        _store_result(locate_pass(""), CheckResult(sandbox=result.sandbox))
    return result


def run_directory_check(
    peer: LocalPeer,
    task: Task,
    directory: str,
    *,
    log: Callable[[str], None] = lambda line: None,
    should_stop: Callable[[], bool] = lambda: False,
) -> CheckResult:
    """Run the check of a task without a repository, and repeat it once if it fails.

    Args:
        peer: The local peer.
        task: The task.
        directory: The directory with the task's files.
        log: Receives each line of output.
        should_stop: Polled several times a second.

    Raises:
        CheckBlockedError: The check needs a sandbox, and there is none.
        CheckStoppedError: `should_stop` returned True.
        OSError: The check cannot be started.
    """
    command = task.options.check
    inputs = [os.path.join(get_task_dir(peer, task.id), "inputs")]
    # An agent without a sandbox can have rewritten its copy of an attached script.
    if os.path.isdir(attached := os.path.join(get_task_dir(peer, task.id), FILES)):
        delete_tree(os.path.join(inputs[0], FILES))
        shutil.copytree(attached, os.path.join(inputs[0], FILES))

    def run_once() -> CheckResult:
        with open_runner(peer, task, [task], RepositoryConfig(), log, should_stop) as (runner, _):
            end = runner.run_steps([Step(command)], directory, inputs=inputs)
        return _build_result(("", "", command), 2, end, runner.sandbox_mode)

    return _repeat_failure(run_once(), run_once, log)


def build_task_check_script(config: RepositoryConfig, command: str) -> str:
    """Return a task's check, in the virtual environment that the repository's check activates."""
    activation = re.match(r"(\. [\w./-]+/activate) && ", config.check)
    if not (command and activation) or command.startswith(activation[1]):
        return command
    return f"{activation[1]}; {command}"


def identify_permissions(peer: LocalPeer, queue: MergeQueue, task: Task) -> tuple[str, bool]:
    """Return the sandbox mode that a task allows its checks, and whether they lack the copies."""
    return _select_confinement(peer, task, [task])[0], withholds_copies(peer, queue, task)


def require_access(runner: CommandRunner, queue: MergeQueue) -> None:
    """Raise CheckBlockedError if a sandbox would lack the hosts or ports that a queue requests."""
    if runner.sandbox_mode == "on" and (blocker := find_access_blocker(runner.peer, queue)):
        if blocker.reason_code == "access_needed":
            raise AccessNeededError(blocker.reason)
        raise CheckBlockedError(blocker.reason)


def _repeat_failure(
    result: CheckResult, run_again: Callable[[], CheckResult], log: Callable[[str], None]
) -> CheckResult:
    # Repeating a timeout would hold up the whole queue for as long again.
    if result.status in (0, TIMEOUT_STATUS) or result.limit:
        return result
    log(f"--- {result.describe()}; repeating it once")
    repeat = run_again()
    return replace(repeat, is_flaky=not (repeat.status or result.is_setup))


def _list_contributing_tasks(peer: LocalPeer, queue: MergeQueue, task: Task | None) -> list[Task]:
    """Return the tasks whose code or commands a check of a task, or of a whole queue, may run."""
    unmerged = [
        other for other in peer.home[TaskStore].list_by_queue(queue.id) if not other.code.merged
    ]
    if task is None:
        return [other for other in unmerged if other.code.landed or not other.is_finished]
    return [task, *(other for other in unmerged if other.code.landed)]


@contextmanager
def open_runner(
    peer: LocalPeer,
    task: Task | None,
    tasks: Sequence[Task],
    config: RepositoryConfig,
    log: Callable[[str], None],
    should_stop: Callable[[], bool],
) -> Iterator[tuple[CommandRunner, str]]:
    """Yield a runner that is confined as strictly as any of the tasks, and an empty directory."""
    sandbox_mode, is_trusted = _select_confinement(peer, task, tasks)
    with open_check_slot(peer, task) as slot:
        runner = CommandRunner(
            peer=peer,
            name=slot.name,
            lock_fd=slot.lock_fd,
            sandbox_mode=sandbox_mode,
            is_trusted=is_trusted,
            timeout_minutes=config.timeout,
            log=log,
            should_stop=should_stop,
            registries=select_registries(peer, filter(None, [task, *tasks])),
        )
        runner.require_shell("a check")
        yield runner, slot.directory


def _select_confinement(
    peer: LocalPeer, task: Task | None, tasks: Sequence[Task]
) -> tuple[SandboxMode, bool]:
    """Return the sandbox mode for the code of some tasks, and whether all of them are trusted."""
    is_trusted = bool(tasks) and all(
        not (other.is_foreign or other.is_replica) and confinement.is_trusted(peer, other)
        for other in tasks
    )
    origin = TaskOrigin(by_agent=any(other.origin.requires_sandbox for other in tasks))
    options = TaskOptions(
        no_sandbox=all(other.options.no_sandbox for other in ([task] if task else tasks)),
    )
    return confinement.select_sandbox_mode(peer, options, origin, trusted=is_trusted), is_trusted


def _run_in_checkout(
    runner: CommandRunner, target: SetupTarget, commands: tuple[str, str, str]
) -> CheckResult:
    """Run setup, the repository's check and the task's check; each may be empty."""
    peer, queue, checkout = runner.peer, target.queue, target.checkout
    create_checkout(peer, queue, open_mirror(peer, queue), target.commit, checkout)
    try:
        install_copies(target.copies, checkout.directory)
    except UsageError as error:
        return CheckResult(1, str(error), "copy", True, runner.sandbox_mode)
    positions = [0, *(position for position in (1, 2) if commands[position])]
    scripts = (*commands[:2], build_task_check_script(queue.state.config, commands[2]))
    steps = [Step(scripts[position]) for position in positions[1:]]
    counts = [0]  # One for each command, because a task's own check often repeats some tests.

    def count_tests(line: str) -> None:
        runner.log(line)
        if line.startswith("--- ") and line[4:] in scripts:
            counts.append(0)
        else:
            counts[-1] += count_passed_tests(line)

    end = run_with_setup(replace(runner, log=count_tests), target, steps, "share")
    result = _build_result(commands, positions[end.index], end, runner.sandbox_mode)
    return replace(result, tests_passed=max(counts))


def _build_result(
    commands: Sequence[str], position: int, end: StepResult, sandbox: str
) -> CheckResult:
    """Return the result of setup (position 0), the repository's check (1) or the task's (2)."""
    result = project(CheckResult, end, command=commands[position], sandbox=sandbox)
    return replace(result, is_setup=position == 0, is_task_check=position == 2)


def _locate_pass(
    peer: LocalPeer, queue: MergeQueue, tree: str, copies: Sequence[CopiedFile], task_check: str
) -> Path:
    """Return the file whose existence records that a tree has passed with these inputs."""
    hashes = [(copy.name, hashlib.sha256(copy.content).hexdigest()) for copy in copies]
    config = queue.state.config
    inputs = (
        tree,
        config.setup,
        config.check,
        [*config.hosts, *config.ports, config.timeout],
        task_check,
        hashes,
        load_clone(peer, queue).fingerprint,
    )
    name = hashlib.sha256(ascii(inputs).encode()).hexdigest()
    return Path(locate_repository_data(peer, queue, PASSES), name)


def _load_pass(path: Path, commands: Sequence[str], oldest_ms: int) -> CheckResult | None:
    try:
        if 1000 * path.stat().st_mtime < oldest_ms:
            return None
        header, _, output = path.read_bytes().decode(errors="replace").partition("\n")
    except OSError:
        return None
    last = max(position for position, command in enumerate(commands) if command)
    sandbox, *fields = header.split(" ")
    result = _build_result(commands, last, StepResult(last, 0, output), sandbox)
    count = next((int(field) for field in fields if field.isdecimal()), 0)
    return replace(result, is_flaky="flaky" in fields, tests_passed=count)


def _store_result(path: Path, result: CheckResult) -> None:
    with suppress(OSError, HomeError):  # The check only has to run again.
        make_private_folder(str(path.parent))
        flag = " flaky" if result.is_flaky else ""
        header = f"{result.sandbox} {result.tests_passed}{flag}"
        write_private(str(path), f"{header}\n{result.output}".encode())
        passes = sorted(path.parent.iterdir(), key=os.path.getmtime)
        for old_pass in passes[:-MAX_REMEMBERED_PASSES]:
            old_pass.unlink()


def count_passed_tests(line: str) -> int:
    """Return what one line of output adds to the total. It is 0 for an unknown format."""
    text = click.unstyle(line[:_MAX_LINE_CHARS]).rstrip()
    summary, skipped = _SUMMARY.search(text), _SKIPPED.search(text)
    total = int(next(filter(None, summary.groups()))) if summary else 0
    return total - int(skipped[1]) if skipped else total
