"""Read or follow a task's log, and forward typed lines to its agent."""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Iterator
from itertools import count
from queue import SimpleQueue
from threading import Thread

import click

from peer.api.peer import Peer
from peer.cli.invocation import Invocation
from peer.core.clock import sleep_ms
from peer.core.task_paths import LOG
from peer.formatting import output
from peer.formatting.tasks import describe_task_state
from peer.platform.terminal import is_terminal
from soma_protocol.tasks import SETTLED_STATES

_INITIAL_LINES = 20
_POLL_INTERVAL_MS = 250
_POLLS_PER_SYNC = 8


def get_log_path(peer: Peer, task_id: str) -> str:
    """Return the path of a task's log file, which exists only once an attempt has started."""
    return os.path.join(peer.task(task_id).details["folder"], LOG)


def read_last_lines(path: str, max_lines: int) -> list[str]:
    """Return up to `max_lines` lines from the end of a file, or `[]` if it does not exist."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return [line.rstrip("\n") for line in deque(file, max_lines)]
    except FileNotFoundError:
        return []


def follow_task(invocation: Invocation, peer: Peer, task_id: str) -> None:
    """Print a task's log live until the task finishes, needs review or Ctrl-C is pressed.

    Lines typed at a terminal are sent to the task's agent as notes.

    Args:
        invocation: Selects the output format.
        peer: The peer that stores the task.
        task_id: The task's ID or a prefix of it.
    """
    task = peer.task(task_id)
    log = _tail_file(get_log_path(peer, task.id))
    input_lines = _start_stdin_reader()
    if is_terminal(sys.stdin) and task.state == "running" and task.agent:
        output.print_note(
            "lines that you type are sent to the agent; Ctrl-C stops watching, not the task"
        )
    last_state = ""
    try:
        for poll in count():
            if poll % _POLLS_PER_SYNC == 0:
                _sync_tasks(peer)
            task = peer.task(task.id)
            for line in iter(lambda: next(log), None):
                if not invocation.json:
                    click.echo(output.sanitize_text(line))
            if task.state in SETTLED_STATES and task.pending_action in (None, "merged"):
                break
            if (state := describe_task_state(task)) != last_state:
                last_state = state
                output.print_note(f"{task.id[: output.ID_CHARS]}  {state}")
            while not input_lines.empty():
                if text := input_lines.get().strip():
                    peer.tell_task(task.id, text)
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
    peer.sync_tasks()
    if peer.warning != previous_warning:
        output.print_warning(peer.warning)


def _tail_file(path: str) -> Iterator[str | None]:
    """Yield a file's last lines and then each new one, or None while no line is ready."""
    while not os.path.exists(path):
        yield None
    with open(path, "rb") as file:
        rest = b"".join(deque(file, _INITIAL_LINES))
        while True:
            *complete_lines, rest = (rest + file.read()).split(b"\n")
            yield from (line.decode(errors="replace") for line in complete_lines)
            yield None


def _start_stdin_reader() -> SimpleQueue[str]:
    """Return a queue that a background thread fills with the lines typed at a terminal."""
    lines: SimpleQueue[str] = SimpleQueue()

    def read() -> None:
        for line in sys.stdin:
            lines.put(line)

    if is_terminal(sys.stdin):
        Thread(target=read, daemon=True).start()
    return lines
