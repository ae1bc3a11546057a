"""Run a routine's `when`, and store its output as an event (ROUTINE-4).

The command writes to a file in the home. It may consume what it prints, so if this process is
killed, the next check uses that file instead of running the command again.
"""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress

from peer.agents.routines.checks import get_event_folder
from peer.agents.routines.runs import MAX_EVENT_BYTES, add_event
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import kill_leftover_processes, locate_group_records
from peer.home.processes.subprocesses import kill_process_tree, wait_for_exit
from peer.home.secrets import mask_secrets
from peer.home.storage.paths import make_private_folder, open_private
from peer.home.text import one_line
from peer.platform.encoding import decode_bytes
from peer.platform.process_trees import start_process_tree
from peer.platform.shell import build_shell_command
from soma_protocol import HOUR_MS

TIMEOUT_MS = 60_000
MAX_SILENT_FAILURES = 2
_CHECK_VARIABLE = "PEER_CHECK"  # It identifies the processes that a killed check leaves behind.
_OUTPUT_PREFIX = "output-"
_POLL_INTERVAL_S = 0.1
_MAX_QUOTE_CHARS = 200
_MAX_ERROR_BYTES = 4_000


def poll_condition(peer: LocalPeer, routine: StoredRoutine) -> None:
    """Run a condition that is due, and store the outcome. The caller holds the check's lock."""
    assert peer.folder is not None
    folder = os.path.join(peer.folder, get_event_folder(routine.name))
    make_private_folder(folder)
    path = os.path.join(folder, f"{_OUTPUT_PREFIX}{routine.poll_at}")
    if os.path.exists(path):
        kill_leftover_processes(peer.folder, folder, _CHECK_VARIABLE)
    error = "" if _read_output(path).strip() else _run_command(peer, routine.when, path)
    output = _read_output(path)
    with peer.home.transaction():
        # The definition may have changed in the meantime, but the output must not be lost.
        current = peer.home[RoutineStore].find(routine.name) or routine
        if error:
            _record_failure(peer, current, error, output)
        else:
            peer.home[RoutineStore].update(
                routine.name, poll_at=0, failures=0, condition_error="", is_failure_reported=False
            )
            if output.strip():
                add_event(peer, current, "when", output)
    for name in os.listdir(folder):
        if name.startswith(_OUTPUT_PREFIX):
            with suppress(OSError):
                os.unlink(os.path.join(folder, name))


def _read_output(path: str) -> bytes:
    with suppress(FileNotFoundError), open(path, "rb") as file:
        return file.read(MAX_EVENT_BYTES)
    return b""


def _run_command(peer: LocalPeer, script: str, path: str) -> str:
    """Run a script in the user's home directory, and return the reason for its failure, or ""."""
    folder = os.path.dirname(path)
    flags = os.O_RDWR | os.O_TRUNC
    with (
        open(open_private(path, flags), "r+b") as stdout,
        open(open_private(f"{path}.stderr", flags), "r+b") as stderr,
    ):
        try:
            process = start_process_tree(
                build_shell_command(script),
                cwd=os.path.expanduser("~"),
                env={**os.environ, _CHECK_VARIABLE: folder},
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                record_prefix=locate_group_records(peer.folder, folder),
            )
        except OSError as error:
            return f"it cannot be started ({error.strerror})"
        reason = _await_exit(peer, process, (stdout.fileno(), stderr.fileno()))
        kill_process_tree(process)
        kill_leftover_processes(peer.folder, folder, _CHECK_VARIABLE)
        stderr.seek(max(os.fstat(stderr.fileno()).st_size - _MAX_ERROR_BYTES, 0))
        last_lines = stderr.read().decode(errors="replace").strip().splitlines()[-1:]
    return ": ".join([reason, *last_lines]) if reason else ""


def _await_exit(peer: LocalPeer, process: subprocess.Popen[bytes], outputs: tuple[int, int]) -> str:
    deadline_ms = peer.clock.monotonic_ms() + TIMEOUT_MS
    while True:
        has_exited = wait_for_exit(process, _POLL_INTERVAL_S)
        if any(os.fstat(descriptor).st_size > MAX_EVENT_BYTES for descriptor in outputs):
            return f"it printed more than {MAX_EVENT_BYTES // 1_000_000} MB"
        if has_exited:
            return f"it exited with code {process.returncode}" if process.returncode else ""
        if peer.clock.monotonic_ms() > deadline_ms:
            return f"it took longer than {TIMEOUT_MS // 1000} seconds"


def _record_failure(peer: LocalPeer, routine: StoredRoutine, error: str, output: bytes) -> None:
    """Store a failure. The owner is told once: at once if it costs much, or else if it persists."""
    error = one_line(mask_secrets(error, peer), _MAX_QUOTE_CHARS)
    failures = routine.failures + 1
    peer.home[RoutineStore].update(
        routine.name, poll_at=0, failures=failures, condition_error=error
    )
    is_rare = routine.next_at - peer.clock.wall_ms() > HOUR_MS
    is_urgent = is_rare or output.strip() or failures > MAX_SILENT_FAILURES
    if routine.is_failure_reported or not is_urgent:
        return
    notice = f"The condition of {peer.name}'s routine {routine.name} fails: {error}"
    if output.strip():
        start = mask_secrets(decode_bytes(output).text[:_MAX_ERROR_BYTES], peer)
        notice += f"\nNo turn gets its output, which begins: {one_line(start, _MAX_QUOTE_CHARS)}"
    notice += "\nIt is tried again on its schedule. `peer status` shows whether it still fails."
    peer.home[RoutineStore].update(routine.name, notice=notice, is_failure_reported=True)
