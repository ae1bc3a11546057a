"""Start, find and end processes, together with their descendants.

`harness.leftovers` fails a test that does not end the processes that it has started.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from typing import Any

import psutil

from tests.support.harness.process_tags import (
    OWN_TAGS,
    create_tag,
    read_tag,
    use_tag,
)
from tests.support.polling import wait_until


class ChildProcess(subprocess.Popen[Any]):
    """A `Popen` that kills the process and all of its descendants at the end of a `with` block."""

    def __init__(self, command: Sequence[Any], **options: Any) -> None:
        self._tag = create_tag()
        with use_tag(self._tag):
            super().__init__(command, **options)

    def __exit__(self, *exception: Any) -> None:
        self.end()

    def end(self) -> None:
        """Kill the process and its descendants, including detached ones, and close its pipes."""
        if self.poll() is None:
            end_process_tree(self.pid)
        end_processes(lambda: list_tagged_processes({self._tag}))
        with suppress(BrokenPipeError):
            super().__exit__(None, None, None)


def is_running(process: psutil.Process) -> bool:
    """Return whether a process has neither exited nor become a zombie."""
    with suppress(psutil.Error, OSError):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def read_arguments(process: psutil.Process) -> list[str]:
    """Return a process's command line without the fork server's padding, or [] if it is hidden."""
    with suppress(psutil.Error, OSError):
        return list(filter(None, process.cmdline()))
    return []


def list_tagged_processes(tags: Container[int] = OWN_TAGS) -> list[psutil.Process]:
    """Return the running processes with these tags; by default, those of this process's tests."""
    return _select_processes(lambda pid: read_tag(pid) in tags)


def find_processes(*arguments: object, **variables: object) -> list[psutil.Process]:
    """Return the running processes that have all of these arguments and environment variables.

    The whole machine is searched, so one value must be unique to the test, such as its directory.
    """
    assert arguments or variables
    words = set(map(str, arguments))
    environment = {name: str(value) for name, value in variables.items()}

    def matches(pid: int) -> bool:
        process = psutil.Process(pid)
        if words and not words.issubset(process.cmdline()):
            return False
        return not environment or environment.items() <= process.environ().items()

    return _select_processes(matches)


def list_all_processes() -> list[psutil.Process]:
    """Return every other running process of the machine, for inspection only."""
    return _select_processes(lambda pid: True)


def _select_processes(matches: Callable[[int], bool]) -> list[psutil.Process]:
    processes = []
    for pid in set(psutil.pids()) - {os.getpid()}:
        with suppress(psutil.Error, OSError):
            if matches(pid):
                processes.append(psutil.Process(pid))
    return list(filter(is_running, processes))


def add_descendants(processes: Iterable[psutil.Process]) -> list[psutil.Process]:
    """Return those of the processes and of their descendants that are running."""
    tree: dict[psutil.Process, None] = {}
    for process in processes:
        with suppress(psutil.Error, OSError):
            if process not in tree:
                tree |= dict.fromkeys([process, *process.children(recursive=True)])
    return list(filter(is_running, tree))


def end_processes(find: Callable[[], Iterable[psutil.Process]]) -> None:
    """Kill processes and their descendants at once, as a power cut does, and wait for their end.

    Args:
        find: Returns the processes. It is repeated until none is left, as they may start others.
    """
    while processes := freeze_processes(find):
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
        wait_until(lambda: list(filter(is_running, processes)), satisfies=lambda left: not left)


def end_process_tree(pid: int) -> None:
    """Kill a process and its descendants, unless it has exited, and wait for their end."""
    with suppress(psutil.NoSuchProcess):
        root = psutil.Process(pid)
        end_processes(lambda: [root])


def freeze_processes(find: Callable[[], Iterable[psutil.Process]]) -> set[psutil.Process]:
    """Suspend processes and their descendants until none can start another, and return them."""
    frozen: set[psutil.Process] = set()
    while running := set(add_descendants([*find(), *frozen])) - frozen:
        for process in running:
            with suppress(psutil.Error, OSError):
                process.suspend()
        frozen |= running
    return frozen
