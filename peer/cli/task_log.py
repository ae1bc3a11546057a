"""What a task's agent or program prints: its last lines, or live, with what people type to it."""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Iterator
from queue import Empty, SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING

import click

from peer.core.clock import sleep_ms
from peer.formatting import output
from soma_protocol.tasks import FINISHED_STATES

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.cli.invocation import Invocation

_INITIAL_LINES = 20
_POLL_INTERVAL_MS = 250


def get_log_path(peer: Peer, task_id: str) -> str:
    """The file into which a task's agent is written down; it is made when one begins."""
    from peer.tasks.queue import LOG

    return os.path.join(peer.task(task_id).more["folder"], LOG)


def read_last_lines(path: str, max_lines: int) -> list[str]:
    """The last lines of it."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return [line.rstrip("\n") for line in deque(file, max_lines)]
    except FileNotFoundError:
        return []


def follow_task(invocation: Invocation, peer: Peer, task_id: str) -> None:
    """Print what comes, and pass on what is typed, until the task is over or waits for a person."""
    from peer.formatting.tasks import describe_task_state

    task = peer.task(task_id)
    log = _tail_file(get_log_path(peer, task.id))
    typed = _start_stdin_reader()
    if sys.stdin.isatty() and task.state == "running" and task.agent:
        output.print_note("what you type here its agent hears; with Ctrl-C it goes on without you")
    said = ""
    try:
        while True:
            task = peer.task(task.id)
            for line in iter(lambda: next(log), None):
                if not invocation.json:
                    click.echo(output.sanitize_text(line))
            if task.state in (*FINISHED_STATES, "review"):
                break
            if (now := describe_task_state(task)) != said:
                said = now
                output.print_note(f"{task.id[: output.ID_CHARS]}  {now}")
            for text in _drain_input(typed):
                peer.tell_task(task.id, text)
            sleep_ms(_POLL_INTERVAL_MS)
    except KeyboardInterrupt:
        output.print_note(f"{task.id[: output.ID_CHARS]} goes on")
        return
    short = task.id[: output.ID_CHARS]
    output.print_result(
        invocation,
        task,
        lambda: [f"{output.bold(short)}  {describe_task_state(task)}: `peer task show {short}`"],
    )


def _tail_file(path: str) -> Iterator[str | None]:
    """The last lines of a file and all that come; None: there is no whole one now."""
    while not os.path.exists(path):
        yield None
    with open(path, "rb") as file:
        rest = b"".join(deque(file, _INITIAL_LINES))
        while True:
            *whole, rest = (rest + file.read()).split(b"\n")
            yield from (line.decode(errors="replace") for line in whole)
            yield None


def _start_stdin_reader() -> SimpleQueue[str]:
    """Lines as somebody types them at a terminal."""
    lines: SimpleQueue[str] = SimpleQueue()

    def read() -> None:
        for line in sys.stdin:
            lines.put(line)

    if sys.stdin is not None and sys.stdin.isatty():
        Thread(target=read, daemon=True).start()
    return lines


def _drain_input(input_lines: SimpleQueue[str]) -> Iterator[str]:
    while True:
        try:
            text = input_lines.get_nowait().strip()
        except Empty:
            return
        if text:
            yield text
