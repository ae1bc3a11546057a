"""Follow submitted work until it has started or ended."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, NoReturn, cast

import click

from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.progress.start import StartStatus, assess_start, has_passed_baseline
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.notifiers import summarize_notifiers
from peer.coding.tasks.views.tasks import summarize_task
from peer.coding.tasks.waiting import wait_for_start, wait_for_tasks
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, one_line
from peer.interfaces.cli.errors import print_error
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.operation import Operation
from peer.platform.terminal import is_foreground, is_terminal, poll_enter_key
from soma_protocol.errors import HumanNeededError, SomaError, TimedOutError

DEFAULT_TIMEOUT_S = 3600.0
_OUTPUT_LINES = 15
_PROGRESS_COLUMNS = 77  # This leaves room for the echo of Ctrl-C.
_STATUS_HINT = "check with `peer status`"

WAIT_START_OPTION = click.option(
    "--wait-start/--no-wait-start",
    default=None,
    help="Wait until the work can start  [default: at a terminal]",
)
TIMEOUT_OPTION = click.option(
    "--timeout",
    type=float,
    default=DEFAULT_TIMEOUT_S,
    metavar="SECONDS",
    help="Time limit for waiting  [default: 3600]",
)


class WaitOptions(NamedTuple):
    """The options `--timeout`, `--wait-start` (None without it or its negation) and `--wait`."""

    timeout_s: float = DEFAULT_TIMEOUT_S
    for_start: bool | None = None
    for_result: bool = False


def is_interactive(invocation: Invocation) -> bool:
    """Return whether the command can ask questions at a terminal."""
    is_attended = is_terminal(sys.stdin) and is_terminal(sys.stderr)
    return is_attended and not invocation.json and is_foreground()


def build_queueing_command(
    operation: Operation[LocalPeer, ..., Any],
) -> click.Command:
    """Return the command of an operation that queues tasks, which also reports their start."""

    def run(invocation: Invocation, /, **arguments: object) -> None:
        peer = invocation.open_context()
        result = operation.run(peer, arguments)
        if not isinstance(result.value, list):  # It is not in this machine's queue.
            print_operation_result(invocation, result)
            return
        for warning in result.warnings:
            output.print_warning(warning)
        waiting = WaitOptions(for_start=False if result.error else None)
        document = cast("Row", result.json)
        report_start(invocation, peer, result.value, result.lines, lambda _: document, waiting)
        if result.error:
            raise result.error

    return build_command(operation, run)


def report_start(
    invocation: Invocation,
    peer: LocalPeer,
    tasks: Sequence[TaskSummary],
    lines: Iterable[str],
    build_document: Callable[[list[TaskSummary]], Row],
    waiting: WaitOptions | None = None,
) -> list[TaskSummary]:
    """Print the result of a command that has queued tasks, and say whether they have started.

    At a terminal, the default is to wait for that. Only a wait ends with an error.

    Args:
        invocation: The command's common options.
        peer: The submitter.
        tasks: The queued tasks.
        lines: The text output, which precedes the wait.
        build_document: Returns the JSON output for the tasks as they are after the wait.
        waiting: The command's options, if it has any.

    Returns:
        The tasks after the wait.

    Raises:
        click.exceptions.Exit: The work cannot start, or the user has skipped the wait.
        TimedOutError: The start was not confirmed in time.
    """
    waiting = waiting or WaitOptions()
    ids = [task.id for task in tasks]
    options = [peer.home[TaskStore].get(task_id).options for task_id in ids]
    is_remote = any(option.is_remote for option in options)
    can_skip = is_interactive(invocation) and not peer.caller.is_agent
    waits = waiting.for_start
    if waits is None:
        waits = can_skip and (is_remote or any(option.repo for option in options))
    if not invocation.json:
        output.print_committed(invocation, None, lambda: lines)
    status = assess_start(peer, ids)
    try:
        if waits:
            status = _wait(peer, ids, waiting.timeout_s, can_skip=can_skip)
    except KeyboardInterrupt:
        status = assess_start(peer, ids)
        if waiting.for_start:  # The caller takes the exit code 0 as a confirmation.
            raise KeyboardInterrupt(
                f"{status.summary}; nothing is cancelled; {_STATUS_HINT}"
            ) from None
        output.print_note("stopped waiting; the work stays submitted")
        _print_status(peer, status)
        raise click.exceptions.Exit from None
    if waits:
        tasks = [summarize_task(peer, peer.home[TaskStore].get(task_id)) for task_id in ids]
    start, notes = _describe_start(peer, ids, status)
    if invocation.json:
        document = build_document([*tasks])
        output.print_committed(invocation, document | start, list)
    if waits and status.is_pending:
        raise TimedOutError(_describe(status), f"the work stays submitted; {_STATUS_HINT}")
    if waits and status.is_stopped:
        _print_output(peer, status)
        _exit_with_remedy(status)
    _print_assurances(peer, ids if waits else [], notes if is_remote else [])
    if waits or is_remote:
        _print_status(peer, status)
    return [*tasks]


def _describe_start(
    peer: LocalPeer, ids: Sequence[str], status: StartStatus
) -> tuple[Row, list[str]]:
    """Return the JSON fields about the start of tasks, and the notes on notifications."""
    from peer.channels.notifier_exchange import find_notifiers

    tasks = [*map(peer.home[TaskStore].get, ids)]
    fields: Row = {"may_sleep": status.may_sleep, "start": status}
    notifiers = find_notifiers(peer)
    is_confirmed = not (status.is_pending or status.is_stopped)
    summary = summarize_notifiers(peer, notifiers, tasks, is_confirmed=is_confirmed)
    return fields | {"notifiers": summary}, summary.summary.splitlines()


def _print_assurances(peer: LocalPeer, ids: Sequence[str], notes: Sequence[str]) -> None:
    """Say whether the baseline of the awaited tasks has passed, and print further notes."""
    rows = [row for row in map(peer.home[TaskStore].get, ids) if row.code.queue]
    if rows and all(has_passed_baseline(peer, row) for row in rows):
        output.print_note("the initial check passed on your commit")
    for line in notes:
        output.print_note(line)


def require_baseline(peer: LocalPeer, tasks: Sequence[TaskSummary]) -> None:
    """End the command with the output and the remedy if a baseline of these tasks has failed."""
    status = assess_start(peer, [task.id for task in tasks])
    if status.stage == "baseline_failed":
        _print_output(peer, status)
        _exit_with_remedy(status)


def wait_with_progress(
    peer: LocalPeer, tasks: list[TaskSummary], timeout_s: float
) -> list[TaskSummary]:
    """Wait for the results of a task or a plan, showing a progress line at a terminal."""
    ids = [task.id for task in tasks]
    subject, command = "the plan", "`peer task list`"
    if not tasks[0].plan:
        subject, command = f"task {ids[0][:8]}", f"`peer task log --follow {ids[0][:8]}`"

    def show(task: TaskSummary) -> None:
        state = " ".join(filter(None, [task.name, describe_task_state(task)]))
        progress.update(f"{one_line(state, _PROGRESS_COLUMNS - len(command) - 3)} · {command}")

    with Progress() as progress:
        on_change = show if progress.enabled else None
        try:
            return wait_for_tasks(
                peer, ids, timeout_s, on_change=on_change, on_stall=output.print_warning
            )
        except KeyboardInterrupt:
            progress.update(" " * (_PROGRESS_COLUMNS + len("^C")))
            raise KeyboardInterrupt(
                f"{subject} continues in the background; see {command}"
            ) from None


def _wait(peer: LocalPeer, ids: list[str], timeout_s: float, *, can_skip: bool) -> StartStatus:
    """Wait with a progress line.

    Raises:
        KeyboardInterrupt: The user pressed Ctrl-C or Enter.
    """
    progress = Progress()

    def show_progress(status: StartStatus, elapsed_s: float) -> None:
        minutes, seconds = divmod(int(elapsed_s), 60)
        progress.update(f"{minutes}:{seconds:02} {_describe(status)}")
        if can_skip and poll_enter_key():
            raise KeyboardInterrupt

    if can_skip and assess_start(peer, ids).is_pending:
        output.print_note(output.dim("waiting for the work to start; press Enter to skip"))
    with progress:
        return wait_for_start(peer, ids, timeout_s, show_progress)


def _describe(status: StartStatus) -> str:
    return output.sanitize_line(": ".join(filter(None, [status.summary, status.detail])))


def _print_status(peer: LocalPeer, status: StartStatus) -> None:
    if status.standby_summary and not status.is_stopped:
        output.print_note(status.standby_summary)
    if status.budget_warning:
        output.print_note(status.budget_warning)
    if status.is_pending or status.is_stopped:
        remedy = status.remedy if status.is_pending else ""
        output.print_note(f"{status.summary}; {remedy or _STATUS_HINT}")
        if peer.home[TaskStore].get(status.task).is_coordinated_here:
            output.print_note("keep this machine awake: it coordinates the work")
    elif status.stage != "idle":
        output.print_note(status.summary)


def _print_output(peer: LocalPeer, status: StartStatus) -> None:
    check = peer.home[TaskStore].get(status.task).result_metadata.check
    if check is not None and check.status and check.output:
        for line in check.output.splitlines()[-_OUTPUT_LINES:]:
            click.echo(output.MARGIN + output.sanitize_text(line), err=True)


def _exit_with_remedy(status: StartStatus) -> NoReturn:
    exit_code = (SomaError if status.stage == "failed" else HumanNeededError).exit_code
    print_error(_describe(status), exit_code)
    for step in status.remedy.splitlines():
        output.print_note(f"  → {output.sanitize_line(step)}")
    raise click.exceptions.Exit(exit_code)
