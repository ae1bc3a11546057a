"""Run one private tmux server for each task that has a detached terminal.

The server's socket is in the task's directory, out of every sandbox's reach. The server ignores the
user's tmux configuration and gets no secret: its only pane is a `viewer`.
"""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from typing import Any

from peer.kernel.base.text import one_line
from peer.kernel.base.version import python_command
from peer.kernel.platform.programs import find_program, require_program
from peer.kernel.platform.pseudo_terminal import HAS_PSEUDO_TERMINALS
from soma_protocol.errors import HumanNeededError

# Commands run in the task's directory, because a socket's absolute path may be too long.
SOCKET = "tmux.sock"
DETACH_KEY = "Ctrl-\\"
_TIMEOUT_S = 60
_DETACHED_SIZE = ("-x", "120", "-y", "40")
_VARIABLES = ("PATH", "HOME", "SHELL", "USER", "LANG", "LC_ALL", "LC_CTYPE")
_OPTIONS = {
    "default-terminal": "screen-256color",
    "escape-time": "10",  # Milliseconds. The agents use Escape to interrupt a turn.
    "focus-events": "on",
    "mouse": "on",
    "history-limit": "10000",
    "status-left-length": "80",
    "status-right": "",
    "window-status-current-format": "",
}
_PACKAGE_MANAGERS = {
    "apt-get": "sudo apt-get install tmux",
    "dnf": "sudo dnf install tmux",
    "pacman": "sudo pacman -S tmux",
    "zypper": "sudo zypper install tmux",
    "apk": "sudo apk add tmux",
    "brew": "brew install tmux",
}


class TmuxSession:
    """The tmux server and session of one task."""

    def __init__(self, task_folder: str) -> None:
        self._folder = task_folder

    def start(self, title: str) -> None:
        """Start the session, ending any that an earlier attempt has left behind.

        Raises:
            OSError: tmux is missing or has failed.
        """
        self.stop()
        arguments = ["start-server", ";", "bind-key", "-n", "C-\\", "detach-client", ";"]
        for name, value in (_OPTIONS | {"status-left": _format_status(title)}).items():
            arguments += ["set-option", "-g", name, value, ";"]
        arguments += ["new-session", "-d", "-s", "task", *_DETACHED_SIZE, "--"]
        self._run(*arguments, *python_command("peer.extensions.tasks.terminal.viewer"))

    def stop(self) -> None:
        """End the server, if it is running."""
        self._try("kill-server")
        with suppress(OSError):
            os.unlink(os.path.join(self._folder, SOCKET))

    def is_running(self) -> bool:
        """Return whether the session exists."""
        return bool(self._try("list-sessions"))

    def has_clients(self) -> bool:
        """Return whether any terminal shows the session."""
        return bool(self._try("list-clients"))

    def set_title(self, title: str) -> None:
        """Replace the text of the status line."""
        self._try("set-option", "-g", "status-left", _format_status(title))

    def read_screen(self) -> str:
        """Return the visible text, or "" if the session has ended."""
        return self._try("capture-pane", "-p", "-J")

    def join(self) -> bool:
        """Show the session in this terminal until it is left, and return False if tmux fails."""
        # tmux refuses to start inside another session if it sees that session's variable.
        environment = {name: value for name, value in os.environ.items() if name != "TMUX"}
        command = [*_build_prefix(), "attach-session", "-E"]
        return subprocess.call(command, cwd=self._folder, env=environment) == 0

    def _try(self, *arguments: str) -> str:
        if os.path.exists(os.path.join(self._folder, SOCKET)):
            with suppress(OSError):
                return self._run(*arguments)
        return ""

    def _run(self, *arguments: str) -> str:
        try:
            process = subprocess.run(
                [*_build_prefix(), *arguments],
                cwd=self._folder,
                env={name: os.environ[name] for name in _VARIABLES if name in os.environ},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=_TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise OSError("tmux does not respond") from error
        if process.returncode:
            raise OSError(f"tmux: {one_line(process.stderr.decode(errors='replace'), 200)}")
        return process.stdout.decode(errors="replace").strip()


def _build_prefix() -> list[str]:
    return [require_program("tmux"), "-u", "-f", os.devnull, "-S", f"./{SOCKET}"]


def _format_status(title: str) -> str:
    return f" {title} | {DETACH_KEY} detaches "


def describe_tmux() -> dict[str, Any]:
    """Return a JSON object that says whether tmux is installed, and how to install it."""
    program = find_program("tmux") if HAS_PSEUDO_TERMINALS else None
    version = None
    if program is not None:
        with suppress(OSError, subprocess.SubprocessError):
            output = subprocess.check_output([program, "-V"], encoding="utf-8", timeout=_TIMEOUT_S)
            version = one_line(output, 40).removeprefix("tmux ")
    return {
        "program": "tmux",
        "installed": version is not None,
        "version": version,
        "install": _get_install_hint(),
    }


def require_tmux() -> None:
    """Raise HumanNeededError, with the command that installs it, if tmux is missing."""
    tmux = describe_tmux()
    if not tmux["installed"]:
        raise HumanNeededError(f"--terminal needs tmux; to install it: {tmux['install']}")


def _get_install_hint() -> str:
    if not HAS_PSEUDO_TERMINALS:
        return "use WSL, since tmux does not run on Windows"
    for manager, command in _PACKAGE_MANAGERS.items():
        if find_program(manager) or find_program(manager, "/usr/bin:/bin:/sbin"):
            return command
    return "add the package tmux with your package manager"
