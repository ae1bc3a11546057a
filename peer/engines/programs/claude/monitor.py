"""The plugin monitor: a command that prints a notice whenever its session should wake.

Claude Code starts `peer hook Monitor` with each interactive session. The monitor decides nothing.
The session's watcher leaves a notice in a file of the peer's directory, and the monitor prints it.
Both name that file after the process of the agent program. The monitor holds a lock while it runs,
and exits when that process has ended, because a program that is killed does not stop it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import suppress

from peer.home import lock
from peer.home.clock import sleep_ms
from peer.platform.files import replace_file
from peer.platform.processes import find_host_pid, is_process_running

_POLL_INTERVAL_MS = 250
_POLLS_PER_HOST_CHECK = 20


def run_monitor(folder: str, print_line: Callable[[str], None]) -> None:
    """Print the notices for the calling session until its program ends.

    Args:
        folder: The peer's directory.
        print_line: Writes a line to the program, without buffering it.
    """
    host_pid = find_host_pid()
    notice_path = _get_notice_path(folder, host_pid)
    _remove_abandoned_files(folder)
    with suppress(FileNotFoundError):  # An earlier process with this id may have left one.
        os.unlink(notice_path)
    with lock.wait_for_lock(folder, _get_lock_name(host_pid), lambda: None):
        while is_process_running(host_pid):
            for _ in range(_POLLS_PER_HOST_CHECK):
                if os.path.exists(notice_path):
                    print_line(_take_notice(notice_path))
                sleep_ms(_POLL_INTERVAL_MS)


def _remove_abandoned_files(folder: str) -> None:
    """Delete the files of monitors whose program has ended. Monitors are usually killed."""
    for name in os.listdir(folder):
        match = re.match(r"monitor-(\d+)\.", name)
        if (
            match
            and not is_process_running(int(match[1]))
            and not is_running(folder, int(match[1]))
        ):
            with suppress(OSError):
                os.unlink(os.path.join(folder, name))


def is_running(folder: str, host_pid: int) -> bool:
    """Return whether the program with this process id runs a monitor for the peer in `folder`."""
    return lock.is_held(folder, _get_lock_name(host_pid))


def post_notice(folder: str, host_pid: int, notice: str) -> None:
    """Hand a notice to a monitor.

    Args:
        folder: The peer's directory.
        host_pid: The process id of the agent program.
        notice: One line of text.
    """
    path = _get_notice_path(folder, host_pid)
    with open(f"{path}.new", "w", encoding="utf-8") as file:
        file.write(notice)
    replace_file(f"{path}.new", path)


def _take_notice(path: str) -> str:
    with open(path, encoding="utf-8") as file:
        notice = file.read()
    os.unlink(path)
    return notice


def _get_lock_name(host_pid: int) -> str:
    return f"monitor-{host_pid}.lock"


def _get_notice_path(folder: str, host_pid: int) -> str:
    return os.path.join(folder, f"monitor-{host_pid}.notice")
