"""Find the Codex thread that started this MCP server, follow its state and wake it.

The thread runs in a daemon that all terminals share. It is woken through its message queue, and
only if Codex runs the hooks that enforce halts. With `--no-daemon`, `--profile` or `-c`, a thread
is not registered, and gets its mail through the hooks.

Codex keeps a thread and its MCP server for a minute after the user has quit or typed `/new`. Such a
thread counts as closed, or it would answer messages out of the user's sight.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

from peer.engines.interface.waker import ProgramState, WakeError, WakeMechanism
from peer.engines.programs.codex import transcript
from peer.engines.programs.codex.daemon import (
    SERVER_NAME,
    DaemonClient,
    DaemonError,
    connect_daemon,
)
from peer.home.clock import SystemClock, SystemEntropy
from peer.platform.processes import find_host_pid, read_command_line

_TERMINAL_SERVER_NAME = "codex_tui"  # Each terminal serves its threads some tools on a local port.
_LOCK_DIRECTORY = "thread-writer-locks"  # It has a file for each loaded thread.
_REQUIRED_HOOKS = ("PreToolUse", "UserPromptSubmit", "Stop")
_WAITING_FLAGS = frozenset({"waitingOnApproval", "waitingOnUserInput"})
_UNLOAD_DELAY_MS = 70_000  # Codex unloads an abandoned thread after 60 seconds.
_LOAD_DURATION_MS = 5_000  # The daemon describes a thread only some time after it has locked it.


def find_thread(capabilities: Mapping[str, Any]) -> DaemonThread | None:
    """Return the interactive thread whose MCP server has these unique capabilities, or None."""
    if "app-server" not in read_command_line(find_host_pid()):
        return None
    codex_home = os.environ.get("CODEX_HOME") or os.path.expanduser("~/.codex")
    with suppress(DaemonError), connect_daemon(codex_home) as daemon:
        for thread in daemon.list_threads():
            if thread["originator"] not in transcript.INTERACTIVE_ORIGINATORS:
                continue
            status = daemon.read_server_status(thread["id"], SERVER_NAME)
            if (status.get("serverCapabilities") or {}).get("experimental") == capabilities:
                return DaemonThread(codex_home, thread["id"], thread["path"] or "")
    return None


class DaemonThread:
    """A thread that runs in the shared daemon.

    An idle session must cost next to nothing, so the daemon is asked only after one of the files
    has changed that record the settings, the loaded threads and this thread's turns.
    """

    def __init__(self, codex_home: str, thread_id: str, transcript_path: str) -> None:
        self._codex_home = codex_home
        self._id = thread_id
        self._watched_paths = (
            transcript_path,
            os.path.join(codex_home, "config.toml"),
            os.path.join(codex_home, _LOCK_DIRECTORY),
        )
        self._modification_times: list[float] = []
        self._has_query_failed = False
        self._terminal_url = ""
        self._replaced_until_ms = 0.0
        self._is_active = False
        self._waiting_since_ms = 0
        self._is_limited: bool | None = None
        self._is_unattended: bool | None = None
        self._problem = ""

    def has_changed(self) -> bool:
        """Return whether a thread has been loaded or unloaded just now, or since the last query."""
        locks_changed_ms = _read_modification_ms(self._watched_paths[-1])
        is_loading = abs(SystemClock().wall_ms() - locks_changed_ms) < _LOAD_DURATION_MS
        return is_loading or [locks_changed_ms] != self._modification_times[-1:]

    def inspect(self) -> ProgramState | None:
        """Return the thread's state, or None if its terminal has closed or shows another thread."""
        must_query = self._is_active or self._has_query_failed or self.has_changed()
        path = transcript.find_continuation(self._watched_paths[0], self._id)
        self._watched_paths = (path, *self._watched_paths[1:])
        previous_times = self._modification_times
        self._modification_times = [_read_modification_ms(path) for path in self._watched_paths]
        if must_query or self._modification_times != previous_times:
            try:
                with connect_daemon(self._codex_home) as daemon:
                    self._query(daemon)
                self._has_query_failed = False
            except DaemonError as error:
                self._problem = str(error)
                self._has_query_failed = True
        if not self._is_open():
            return None
        # A thread is still active during its Stop hook, so only hooks report that it is busy.
        return ProgramState(
            session_id=self._id,
            is_unattended=self._is_unattended,
            is_busy=None if self._is_active else False,
            waiting_since_ms=self._waiting_since_ms,
            is_limited=self._is_limited,
        )

    def get_mechanism(self) -> WakeMechanism:
        """Return the daemon's queue.

        Raises:
            WakeError: The daemon does not answer, or Codex does not run the hooks.
        """
        if self._problem:
            raise WakeError(self._problem)
        return WakeMechanism("daemon queue", self._wake)

    def _query(self, daemon: DaemonClient) -> None:
        threads = {thread["id"]: thread for thread in daemon.list_threads()}
        thread = threads.pop(self._id)
        self._is_active = thread["status"]["type"] == "active"
        path = self._watched_paths[0]
        is_waiting = _WAITING_FLAGS.intersection(thread["status"].get("activeFlags", ()))
        # The transcript ends with the call that opened the dialog.
        self._waiting_since_ms = int(_read_modification_ms(path)) if is_waiting else 0
        self._is_limited = (
            None if self._is_active else transcript.is_limited(path, self._read_load_ms(thread))
        )
        self._terminal_url = _read_terminal_url(daemon, self._id)
        last_use_ms = max(self._read_load_ms(thread), (thread["recencyAt"] or 0) * 1000)
        replacement_times = [
            self._read_load_ms(other)
            for other in threads.values()
            if self._terminal_url and _read_terminal_url(daemon, other["id"]) == self._terminal_url
        ]
        # A thread that outlasts the delay is still attached, as one of several in its terminal.
        replaced_ms = max(replacement_times, default=0)
        self._replaced_until_ms = replaced_ms + _UNLOAD_DELAY_MS if replaced_ms > last_use_ms else 0
        self._problem = _describe_hook_problem(daemon.list_hooks(thread["cwd"]))
        # This attaches to the thread, which would delay its unloading or receive its approvals.
        if self._is_open() and not self._is_active:
            self._is_unattended = daemon.is_unattended(self._id)

    def _read_load_ms(self, thread: Mapping[str, Any]) -> float:
        """Return the time at which a thread was created or resumed."""
        lock_path = _get_lock_path(self._codex_home, thread["id"])
        return _read_modification_ms(lock_path) or thread["createdAt"] * 1000

    def _is_open(self) -> bool:
        if SystemClock().wall_ms() < self._replaced_until_ms:
            return False
        return not self._terminal_url or _is_listening(self._terminal_url)

    def _wake(self, notice: str) -> None:
        """Queue a notice, after checking again the facts on which the wake-up was allowed."""
        try:
            with connect_daemon(self._codex_home) as daemon:
                was_unattended = self._is_unattended
                self._query(daemon)
                if self._problem or not self._is_open():
                    raise WakeError(self._problem or "the terminal has closed")
                if self._is_unattended and was_unattended is False:
                    raise WakeError("the session has begun to bypass permission prompts")
                daemon.queue_message(self._id, notice, SystemEntropy().random_bytes(16).hex())
        except DaemonError as error:
            raise WakeError(str(error)) from error


def _describe_hook_problem(hooks: Iterable[Mapping[str, Any]]) -> str:
    """Return the reason why halts would not be enforced in a woken turn, or an empty string."""
    commands = [
        str(hook.get("command"))
        for hook in hooks
        if hook.get("enabled") and hook.get("trustStatus") in ("trusted", "managed")
    ]
    for event in _REQUIRED_HOOKS:
        if not any(f" hook {event} --home " in command for command in commands):
            return f"Codex does not run the {event} hook; type /hooks in Codex to trust it"
    return ""


def _read_terminal_url(daemon: DaemonClient, thread_id: str) -> str:
    return str(daemon.read_server_status(thread_id, _TERMINAL_SERVER_NAME).get("httpOrigin") or "")


def _is_listening(url: str) -> bool:
    """Return False only if the local port of a URL is certainly closed."""
    try:
        socket.create_connection(("127.0.0.1", urlsplit(url).port or 0), timeout=1).close()
    except (OSError, ValueError) as error:
        return not isinstance(error, ConnectionRefusedError)
    return True


def _get_lock_path(codex_home: str, thread_id: str) -> str:
    return os.path.join(codex_home, _LOCK_DIRECTORY, f"{thread_id}.lock")


def _read_modification_ms(path: str) -> float:
    """Return a file's modification time, or 0 if it is missing."""
    try:
        return os.stat(path).st_mtime * 1000
    except OSError:
        return 0
