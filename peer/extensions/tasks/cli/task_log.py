"""Read or follow a task's log, and forward typed lines to its agent."""

from __future__ import annotations

import os
import sys
from collections import deque
from contextlib import suppress
from itertools import count
from queue import SimpleQueue
from threading import Thread

import click

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.formatting.tasks import describe_task_state
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.task_paths import LOG
from peer.extensions.tasks.transfer import live_output
from peer.extensions.tasks.transfer.attempt_logs import LogFollower, load_preview
from peer.extensions.tasks.wire.tasks import SETTLED_STATES
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.clock import sleep_ms
from peer.kernel.platform.terminal import is_terminal

_INITIAL_LINES = 20
_POLL_INTERVAL_MS = 250
_POLLS_PER_SYNC = 8


def read_last_lines(folder: str, max_lines: int) -> list[str]:
    """Return up to `max_lines` lines from the end of the log and live output in a task's folder."""
    lines = deque[str](maxlen=max_lines)
    path = os.path.join(folder, LOG)
    with suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace") as file:
        lines.extend(file)
    if preview := load_preview(folder):
        lines.extend(preview.log.splitlines())
    return [line.rstrip("\n") for line in lines]


def follow_task(invocation: Invocation, peer: Peer, task_id: str) -> None:
    """Print a task's log live until the task finishes, needs review or Ctrl-C is pressed.

    Lines typed at a terminal are sent to the task's agent as notes.

    Args:
        invocation: Selects the output format.
        peer: The peer that stores the task.
        task_id: The task's ID or a prefix of it.
    """
    task = Tasks(peer).task(task_id)
    log = LogFollower(task.details["folder"])
    input_lines = _start_stdin_reader()
    if is_terminal(sys.stdin) and task.state == "running" and task.agent:
        output.print_note(
            "lines that you type are sent to the agent; Ctrl-C stops watching, not the task"
        )
    last_state = ""
    was_current = True
    try:
        for poll in count():
            if poll % _POLLS_PER_SYNC == 0:
                _sync_tasks(peer)
                was_current = _request_output(peer, task.id, was_current=was_current)
            task = Tasks(peer).task(task.id)
            lines = log.read_lines()
            for line in lines if poll else lines[-_INITIAL_LINES:]:
                if not invocation.json:
                    click.echo(output.sanitize_text(line))
            if task.state in SETTLED_STATES and task.pending_action in (None, "merged"):
                break
            if (state := describe_task_state(task)) != last_state:
                last_state = state
                output.print_note(f"{task.id[: output.ID_CHARS]}  {state}")
            while not input_lines.empty():
                if text := input_lines.get().strip():
                    Tasks(peer).tell_task(task.id, text)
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


def _sync_tasks(peer: Peer) -> None:
    """Receive the state of tasks on other peers, and print a warning only when it is new."""
    previous_warning = peer.warning
    Tasks(peer).sync_tasks()
    if peer.warning != previous_warning:
        output.print_warning(peer.warning)


def _request_output(peer: Peer, task_id: str, *, was_current: bool) -> bool:
    """Keep another peer's output coming, and return whether it does. Say so when it stops."""
    task = peer.home[TaskStore].get(task_id)
    is_current = live_output.request_output(peer.local, task)
    if was_current and not is_current:
        output.print_note(live_output.describe_delay(peer.local, task))
    return is_current


def _start_stdin_reader() -> SimpleQueue[str]:
    """Return a queue that a background thread fills with the lines typed at a terminal."""
    lines: SimpleQueue[str] = SimpleQueue()

    def read() -> None:
        for line in sys.stdin:
            lines.put(line)

    if is_terminal(sys.stdin):
        Thread(target=read, daemon=True).start()
    return lines
