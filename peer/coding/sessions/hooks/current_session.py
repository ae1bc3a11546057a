"""Find the session that a hook or a shell command belongs to (SESS-34).

Most programs run one process per session. That process identifies the session, so it stays the same
when the conversation is cleared, resumed or compacted, and a nested run is never taken for its
parent. Codex serves all its sessions from one process, and is identified by its own session id.

This module is loaded by every `peer send` in an agent's shell, so it imports no waker.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.coding.sessions.storage.agent_sessions import AgentSession, AgentSessionStore
from peer.engines.catalog import get_program, list_programs
from peer.home.agent_programs import find_marked_program
from peer.home.caller import PROGRAM_VARIABLE, UNREGISTERED
from peer.home.storage import Home
from peer.platform.processes import find_ancestor

NAME_VARIABLE = "PEER_SESSION"


def find_session_by_process(home: Home, program: str, pid: int | str) -> AgentSession | None:
    """Return the live session that a process of an agent program runs, or None."""
    for session in list_live_sessions(home):
        if session.program == program and session.instance.startswith(f"{pid}:"):
            return session
    return None


def find_session_by_handle(home: Home, program: str, handle: object) -> AgentSession | None:
    """Return the live session that has an agent program's own session id, or None."""
    for session in reversed(list_live_sessions(home)):
        if handle and (session.program, session.handle) == (program, handle):
            return session
    return None


def find_shell_session_id(home: Home, environment: Mapping[str, str]) -> int:
    """Return the id of the session whose agent runs this command, or `UNREGISTERED`."""
    if environment.get("PEER_TASK") or not home[AgentSessionStore].list_open():
        return UNREGISTERED
    session = _find_shell_session(home, environment)
    return UNREGISTERED if session is None else session.id


def _find_shell_session(home: Home, environment: Mapping[str, str]) -> AgentSession | None:
    executables = [program.name for program in list_programs() if program.waker]
    # A program that sets no variables of ours may have inherited those of an outer program.
    program = "" if find_marked_program(environment) else environment.get(PROGRAM_VARIABLE, "")
    pid = None
    if not program and (ancestor := find_ancestor(executables)):
        program, pid = ancestor
    if variable := get_program(program).session_id_variable:
        handle = environment.get(variable)
        return find_session_by_handle(home, program, handle)
    if named_pid := environment.get(get_program(program).pid_variable):
        return find_session_by_process(home, program, named_pid)
    if pid is None and program and (ancestor := find_ancestor(executables)):
        pid = ancestor[1]
    return None if pid is None else find_session_by_process(home, program, pid)
