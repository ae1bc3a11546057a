"""`peer task log`: read a task's log, or follow it."""

from __future__ import annotations

from contextlib import suppress
from itertools import count

import click

from peer.coding.tasks.commands.task import group
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.task import get_task, read_log
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import find_other_work, sync_tasks
from peer.coding.tasks.transfer import live_output
from peer.coding.tasks.transfer.attempt_logs import LogFollower, skip_shown
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.agent_facts import is_agent_home
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_id
from soma_protocol.errors import TimedOutError, UsageError

_INITIAL_LINES = 20
_FOLLOWED_LINES = 500
_POLL_INTERVAL_MS = 250
_POLLS_PER_SYNC = 8


@click.option("--follow", is_flag=True, help="Keep printing the output until the task ends")
def _show_log(invocation: Invocation, id: str, *, lines: int | None, follow: bool) -> None:
    peer = invocation.open_context()
    if not follow:
        result = read_log.run(peer, {"id": id, "lines": lines})
        print_operation_result(invocation, result, is_query=True)
    elif is_agent_home(peer.home):
        raise UsageError("an agent is woken when its task ends; remove --follow")
    elif lines is not None:
        raise UsageError("-n cannot be combined with --follow; remove one of them")
    elif find_other_work(peer, parse_id(id), "log"):
        _follow_other_work(invocation, peer, parse_id(id))
    else:
        follow_task(invocation, peer, parse_id(id))


group.add_command(build_command(read_log, _show_log))


def _follow_other_work(invocation: Invocation, peer: LocalPeer, id: str) -> None:
    """Ask the holder of some work for the end of its log, until the work ends or needs the user."""
    shown, last_problem = "", None
    with suppress(KeyboardInterrupt):
        while row := find_other_work(peer, id, "log"):
            try:
                result = read_log.run(peer, {"id": row.id, "lines": _FOLLOWED_LINES})
                log, problem = "".join(f"{line}\n" for line in result.value), None
            except TimedOutError as error:
                log, problem = shown, error.problem
            lines = skip_shown(log, shown).splitlines()
            for line in () if invocation.json else lines if shown else lines[-_INITIAL_LINES:]:
                click.echo(output.sanitize_text(line))
            output.print_warning(problem if problem != last_problem else None)
            shown, last_problem = log, problem
            if row.needs or row.state in ("done", "failed", "cancelled"):
                line = f"{output.bold(row.id[: output.ID_CHARS])}  {row.state}"
                output.print_result(invocation, row, [line].copy)
                return
            sleep_ms(live_output.get_interval_ms(peer))


def follow_task(invocation: Invocation, peer: LocalPeer, task_id: str) -> None:
    """Print a task's log live until the task finishes, needs review or Ctrl-C is pressed.

    Args:
        invocation: Selects the output format.
        peer: The peer that stores the task.
        task_id: The task's ID or a prefix of it.
    """
    task = get_task(peer, task_id)
    log = LogFollower(task.details["folder"])
    last_state = ""
    warning = None
    was_current = True
    try:
        for poll in count():
            if poll % _POLLS_PER_SYNC == 0:
                previous, warning = warning, sync_tasks(peer)
                output.print_warning(warning if warning != previous else None)
                was_current = _request_output(peer, task.id, was_current=was_current)
            task = get_task(peer, task.id)
            lines = log.read_lines()
            for line in lines if poll else lines[-_INITIAL_LINES:]:
                if not invocation.json:
                    click.echo(output.sanitize_text(line))
            if task.state in SETTLED_STATES and task.pending_action in (None, "merged"):
                break
            if (state := describe_task_state(task)) != last_state:
                last_state = state
                output.print_note(f"{task.id[: output.ID_CHARS]}  {state}")
            sleep_ms(_POLL_INTERVAL_MS)
    except KeyboardInterrupt:
        output.print_note(f"{task.id[: output.ID_CHARS]} continues in the background")
        return
    short_id = task.id[: output.ID_CHARS]
    output.print_result(
        invocation,
        task,
        lambda: [
            f"{output.bold(short_id)}  {describe_task_state(task)}: `peer task show {short_id}`"
        ],
    )


def _request_output(peer: LocalPeer, task_id: str, *, was_current: bool) -> bool:
    """Keep another peer's output coming, and return whether it does. Say so when it stops."""
    task = peer.home[TaskStore].get(task_id)
    is_current = live_output.request_output(peer, task)
    if was_current and not is_current:
        output.print_note(live_output.describe_delay(peer, task))
    return is_current
