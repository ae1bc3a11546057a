"""Run an agent program on a pseudo-terminal, and relay that to a viewer.

The pseudo-terminal is not the program's controlling terminal. Its commands can therefore neither
open `/dev/tty` nor push keystrokes into it with `TIOCSTI`, which the interface would take for the
user's. The relay never blocks, so that a frozen viewer cannot delay a halt.
"""

from __future__ import annotations

import json
import os
import re
import select
import socket
import subprocess
from contextlib import suppress
from typing import Any

from peer.extensions.engines.sandbox.launch import Launch
from peer.extensions.tasks.terminal.viewer import CHUNK_BYTES
from peer.kernel.base.caller import TASK_VARIABLE
from peer.kernel.base.child_process import kill_leftover_processes, locate_group_records
from peer.kernel.base.clock import Clock
from peer.kernel.platform.process_trees import (
    signal_process_tree,
    start_process_tree,
)
from peer.kernel.platform.processes import (
    KILL,
    TERMINATE,
    find_processes_by_variable,
    signal_process,
)
from peer.kernel.platform.pseudo_terminal import RESIZE, open_pseudo_terminal, set_size
from peer.kernel.platform.unix_sockets import create_unix_socket, shorten_socket_path

_MAX_BUFFER_BYTES = 1 << 20  # Beyond this, the sender has to wait.
_RECENT_BYTES = 256 * 1024
_GREETING_TIMEOUT_S = 30
_GRACE_S = 5
_ESCAPE_SEQUENCE = re.compile(
    rb"\x1b(?:\[[0-?]*[ -/]*[@-~]|[\]P_][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])"
)
# Ctrl-Z in three keyboard protocols. No shell could resume a program that has suspended itself.
_SUSPEND_KEY = re.compile(rb"\x1a|\x1b\[122;5(?::\d)?u|\x1b\[27;5;122~")


def connect_viewer(path: str) -> tuple[socket.socket, dict[str, Any]] | None:
    """Return a connection to a viewer and its first message, or None if none is listening."""
    if not os.path.exists(path):
        return None
    connection = create_unix_socket()
    try:
        connection.settimeout(_GREETING_TIMEOUT_S)
        with shorten_socket_path(path) as address:
            connection.connect(address)
        with connection.makefile("rb", buffering=0) as stream:
            greeting = json.loads(stream.readline())
    except (OSError, ValueError):
        connection.close()
        return None
    connection.setblocking(False)
    return connection, greeting


class Screen:
    """A running agent program, its pseudo-terminal and the connection to its viewer.

    Attributes:
        has_viewer: Whether the viewer is still connected.
        output_ms: The monotonic time of the program's last output.
    """

    def __init__(
        self,
        launch: Launch,
        lock_fd: int | None,
        viewer: socket.socket,
        size: tuple[int, int],
        clock: Clock,
        *,
        peer_folder: str | None = None,
    ) -> None:
        """Start the program.

        Args:
            launch: The resolved command, with the attempt's ID in its environment.
            lock_fd: The descriptor of a lock for the program to inherit, if any.
            viewer: The connection from `connect_viewer`, which the caller closes.
            size: The rows and columns of the viewer's terminal.
            clock: The clock for `output_ms`.
            peer_folder: The directory of the peer that records the process tree, if any.

        Raises:
            OSError: The program cannot be started.
        """
        self._attempt_id = launch.environment[TASK_VARIABLE]
        self._peer_folder = peer_folder
        self._terminal, device = open_pseudo_terminal()
        try:
            set_size(self._terminal, *size)
            self._process = start_process_tree(
                launch.command,
                cwd=launch.directory,
                env=dict(launch.environment),
                stdin=device,
                stdout=device,
                stderr=device,
                lock_fd=lock_fd,
                record_prefix=locate_group_records(peer_folder, self._attempt_id),
            )
        except OSError:
            os.close(self._terminal)
            raise
        finally:
            os.close(device)
        self._viewer = viewer
        self._clock = clock
        self._is_terminal_open = True
        self._to_viewer = bytearray()
        self._to_program = bytearray()
        self._from_viewer = b""
        self._recent_output = b""
        self.has_viewer = True
        self.output_ms = clock.monotonic_ms()

    @property
    def exit_code(self) -> int | None:
        """The program's exit status, or None while it is running."""
        return self._process.poll()

    def get_recent_text(self) -> str:
        """Return the output since the last `send_keys`, without escape sequences."""
        return _ESCAPE_SEQUENCE.sub(b" ", self._recent_output).decode(errors="replace")

    def send_keys(self, keys: bytes) -> None:
        """Type into the program."""
        self._to_program += keys
        self._recent_output = b""

    def relay(self, duration_ms: int) -> bytes:
        """Pass output and keys on for some time, and return the keys that the viewer has sent."""
        keys = b""
        deadline_ms = self._clock.monotonic_ms() + duration_ms
        while (remaining_ms := deadline_ms - self._clock.monotonic_ms()) > 0:
            viewer = self._viewer.fileno()
            readers = list[int]()
            writers = list[int]()
            if self._is_terminal_open:
                readers += [self._terminal] if len(self._to_viewer) < _MAX_BUFFER_BYTES else []
                writers += [self._terminal] if self._to_program else []
            if self.has_viewer:
                readers += [viewer] if len(self._to_program) < _MAX_BUFFER_BYTES else []
                writers += [viewer] if self._to_viewer else []
            readable, writable, _ = select.select(readers, writers, [], remaining_ms / 1000)
            self._serve_program(self._terminal in readable, self._terminal in writable)
            keys += self._serve_viewer(viewer in readable, viewer in writable)
        return keys

    def _serve_program(self, can_read: bool, can_write: bool) -> None:
        try:
            if can_read:
                output = os.read(self._terminal, CHUNK_BYTES)
                self._is_terminal_open = bool(output)
                self._to_viewer += output
                self._recent_output = (self._recent_output + output)[-_RECENT_BYTES:]
                self.output_ms = self._clock.monotonic_ms()
            if can_write:
                del self._to_program[: os.write(self._terminal, self._to_program)]
        except BlockingIOError:
            pass
        except OSError:  # Linux reports the end of a terminal as an error.
            self._is_terminal_open = False

    def _serve_viewer(self, can_read: bool, can_write: bool) -> bytes:
        try:
            if can_write:
                del self._to_viewer[: self._viewer.send(self._to_viewer)]
            if can_read:
                data = self._viewer.recv(CHUNK_BYTES)
                self.has_viewer = bool(data)
                *lines, self._from_viewer = (self._from_viewer + data).split(b"\n")
                return b"".join(self._apply_message(json.loads(line)) for line in lines)
        except BlockingIOError:
            pass
        except OSError:
            self.has_viewer = False
        return b""

    def _apply_message(self, message: dict[str, Any]) -> bytes:
        if "size" in message:
            set_size(self._terminal, *message["size"])
            for pid in find_processes_by_variable(TASK_VARIABLE, self._attempt_id):
                signal_process(pid, RESIZE)
        keys = _SUSPEND_KEY.sub(b"", message.get("keys", "").encode("latin-1"))
        self._to_program += keys
        return keys

    def stop(self) -> None:
        """End the program and its descendants, giving it time to save its session."""
        deadline_ms = self._clock.monotonic_ms() + _GRACE_S * 1000
        if self.exit_code is None:
            signal_process_tree(self._process, TERMINATE)
        self.relay(50)
        while self.exit_code is None and self._clock.monotonic_ms() < deadline_ms:
            self.relay(50)
        os.close(self._terminal)
        kill_leftover_processes(self._peer_folder, self._attempt_id)
        if self.exit_code is None:
            signal_process_tree(self._process, KILL)
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(_GRACE_S)
