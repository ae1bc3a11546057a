"""Run a turn as the user's own command or Python function, without a sandbox."""

from __future__ import annotations

import os
import sysconfig
from collections import deque

from peer.agents.runner.context import RunningTurn
from peer.agents.turns.store import TurnResult
from peer.home.agent_programs import list_named_programs
from peer.home.processes.child_process import TaskProcess
from peer.home.version import PEER_COMMAND
from peer.platform.encoding import decode_bytes
from peer.platform.shell import build_shell_command
from soma_protocol.errors import HumanNeededError

EXIT_UNAVAILABLE = 75  # EX_TEMPFAIL in sysexits.h.
MAX_OUTPUT_BYTES = 4_000_000


def run_command(turn: RunningTurn) -> TurnResult:
    """Run the agent's command or function with the briefing on stdin, and return its output.

    Raises:
        OSError: The process cannot be started.
    """
    config = turn.config
    if config.function:
        command = [*PEER_COMMAND, "--call", config.function]
    else:
        command = build_shell_command(config.command)
    # The command must find `peer`, even if the user runs that by its path.
    search_path = os.pathsep.join([os.environ.get("PATH", ""), sysconfig.get_path("scripts")])
    environment = {**os.environ, **turn.variables, "PATH": search_path}
    output = bytearray()
    last_error = deque[str](maxlen=1)

    def add_output(line: str) -> None:
        turn.write_log(line)
        turn.steps.add("output", line)

    def add_error(line: str) -> None:
        turn.write_log(line)
        turn.steps.add("output", line)
        last_error.extend(filter(None, [line.strip()]))

    briefing = turn.read_briefing()
    for name in list_named_programs(config.command):  # None of them may expand a mention (MCP-3).
        from peer.engines.selection.engines import load_engines

        briefing = load_engines()[name].escape_argument(briefing)
    process = TaskProcess(
        command,
        config.directory,
        environment,
        None,
        on_stderr=add_error,
        peer_folder=turn.peer.folder,
    )
    process.on_stdout = lambda chunk: output.extend(chunk[: MAX_OUTPUT_BYTES - len(output)])
    try:
        process.write(briefing, last=True)
        interruption = turn.follow_output(process, add_output)
    finally:
        exit_code = process.stop()
    if interruption is not None:
        return interruption
    decoded = decode_bytes(bytes(output), is_cut=len(output) == MAX_OUTPUT_BYTES)
    text = decoded.annotate().replace("\r\n", "\n").removesuffix("\n")
    is_waiting = turn.gateway is not None and turn.gateway.attempt.has_pending_call
    if exit_code == 0 or (is_waiting and exit_code == HumanNeededError.exit_code):
        return TurnResult(text=text, is_suspended=exit_code != 0)
    error = ": ".join([f"it exited with code {exit_code}", *last_error])
    return TurnResult(text=text, error=error, is_unavailable=exit_code == EXIT_UNAVAILABLE)
