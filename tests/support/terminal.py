"""Run an interactive program in a tmux server of its own, and type into it."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from peer.platform.programs import require_program
from tests.support.polling import WaitTimeoutError, pause, wait_until
from tests.support.processes import add_descendants, end_processes, find_processes, is_running

TIMEOUT_S = 120.0  # Generous, because the programs start slowly on a busy machine.
_MARKER_VARIABLE = "TEST_TERMINAL"  # Identifies the terminal's processes, even after they detach.


class Terminal:
    """A terminal in which one interactive program runs."""

    def __init__(self, socket: Path, columns: int) -> None:
        self._columns = columns
        self._socket = socket

    def start(
        self, command: Sequence[str], directory: Path, environment: Mapping[str, str]
    ) -> None:
        """Start the program. Its last screen stays readable after it exits."""
        size = ["-x", str(self._columns), "-y", "50"]
        self._run_tmux(
            *("start-server", ";", "set-option", "-g", "remain-on-exit", "on", ";"),
            *("new-session", "-d", *size, "-c", str(directory), "--", "env", *command),
            environment={**environment, _MARKER_VARIABLE: str(self._socket)},
        )

    @property
    def pid(self) -> int:
        """The process id of the program."""
        return int(self._run_tmux("display-message", "-p", "#{pane_pid}"))

    def read_screen(self) -> str:
        """Return the text on the screen and in the scrollback."""
        return self._run_tmux("capture-pane", "-p", "-J", "-S", "-")

    def type_text(self, text: str) -> None:
        """Type text without pressing Enter, and wait until the program displays it."""
        count = self.read_screen().count(text)
        self._run_tmux("send-keys", "-l", "--", text)
        self.wait_until(lambda: self.read_screen().count(text) > count, f"the echo of {text!r}")

    def paste(self, text: str) -> None:
        """Paste text as a terminal does, in brackets if the program has asked for them."""
        self._run_tmux("set-buffer", "--", text, ";", "paste-buffer", "-p", "-d")

    def wait_for_exit(self) -> None:
        """Wait until the program has ended."""
        self.wait_until(
            lambda: "1" in self._run_tmux("display-message", "-p", "#{pane_dead}"), "the exit"
        )

    def press(self, *keys: str) -> None:
        """Press keys by their names in tmux, such as `Enter`, `Escape` or `C-c`."""
        self._run_tmux("send-keys", *keys)

    def enable_clipboard(self) -> None:
        """Let the program set the clipboard, as many terminals do."""
        self._run_tmux("set-option", "-g", "set-clipboard", "on")

    def read_clipboard(self) -> str:
        """Return the start of each text that has been copied."""
        return self._run_tmux("list-buffers")

    def resize(self, columns: int, rows: int) -> None:
        """Change the size of the window."""
        self._run_tmux("resize-window", "-x", str(columns), "-y", str(rows))

    def submit(self, text: str) -> None:
        """Type a prompt and press Enter."""
        self.type_text(text)
        pause(0.5, "the programs treat an immediate Enter as part of pasted text")
        self.press("Enter")

    def wait_for_text(self, text: str) -> None:
        """Wait until the screen contains a text."""
        self.wait_until(lambda: text in self.read_screen(), repr(text))

    def wait_until(
        self, condition: Callable[[], object], description: str, timeout_s: float = TIMEOUT_S
    ) -> None:
        """Poll until `condition` returns a true value. On timeout, fail and show the screen."""
        wait_until(
            condition,
            lambda: f"waiting for {description}:\n{self.read_screen().rstrip()}",
            timeout_s=timeout_s,
            interval_s=0.1,
        )

    def list_processes(self) -> list[psutil.Process]:
        """Return the live processes that were started from this terminal, except tmux."""
        processes = find_processes(**{_MARKER_VARIABLE: self._socket})
        return add_descendants(process for process in processes if not _is_tmux(process))

    def kill_program(self) -> None:
        """Kill only the program with SIGKILL, as a crash would. Its children are left alone."""
        os.kill(self.pid, signal.SIGKILL)

    def close(self) -> None:
        """Close the terminal as a user closes its window, then kill any remaining process."""
        processes = self.list_processes()
        with suppress(subprocess.CalledProcessError):
            self._run_tmux("kill-server")
        with suppress(WaitTimeoutError):
            wait_until(lambda: not any(map(is_running, processes)), timeout_s=5)
        end_processes(lambda: [*processes, *self.list_processes()])

    def _run_tmux(self, *arguments: str, environment: Mapping[str, str] | None = None) -> str:
        tmux = [require_program("tmux"), "-u", "-f", os.devnull, "-S", str(self._socket)]
        return subprocess.run(
            [*tmux, *arguments], env=environment, capture_output=True, text=True, check=True
        ).stdout


@contextmanager
def open_terminal(
    command: Sequence[str], directory: Path, environment: Mapping[str, str], columns: int = 160
) -> Iterator[Terminal]:
    """Run an interactive program, and end it and all of its processes on exit.

    Args:
        command: The program, which is looked up on the environment's PATH, and its arguments.
        directory: The working directory.
        environment: The program's complete environment.
        columns: The width of the terminal.
    """
    with tempfile.TemporaryDirectory(prefix="tmux-") as socket_directory:
        terminal = Terminal(Path(socket_directory) / "socket", columns)
        try:
            terminal.start(command, directory, environment)
            yield terminal
        finally:
            terminal.close()


def _is_tmux(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return process.name().startswith("tmux")
    return False
