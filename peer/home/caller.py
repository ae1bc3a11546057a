"""Tell the user from the agents that act for the user through the same peer.

An agent has its owner's tasks, squads and trust, but none of a human's authority. A peer's name or
role therefore never shows that a human is calling; only `get_agent_name` does.
"""

from __future__ import annotations

import os
import re
from _thread import get_ident
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import NoReturn

from peer.home.agent_programs import (
    FRAMEWORK_MARKERS,
    PROGRAM_MARKERS,
    USER_SHELL_MARK,
    find_marked_program,
)
from soma_protocol import limits, names
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import record

# The session id of an agent that is not a registered session, such as a scripted run.
UNREGISTERED = 0
PROGRAM_VARIABLE = "PEER_PROGRAM"  # `peer connect` sets it for the MCP server and the shell.
UNNAMED_AGENT = "agent"  # The name of an agent whose program is unknown.
TURN_PROGRAM = "turn"  # The program name under which an agent's own turns write.
# As the `agent` of a machine's note or goal, these keep it from counting as the owner's message.
NOTE_PROGRAM = "status"
GOAL_PROGRAM = "charter"
TURN_VARIABLE = "PEER_TURN"  # The path of the data of the turn that a process belongs to.
RESTRICTED_VARIABLE = "PEER_RESTRICTED"  # It is set in a turn that answers a linked cluster.
TASK_VARIABLE = "PEER_TASK"  # The attempt that a process belongs to, as `ADDRESS/TASK:ATTEMPT`.
RUN_VARIABLES = (TASK_VARIABLE, TURN_VARIABLE)  # Each process of a background run has one of these.
AGENT_VARIABLE = "PEER_AGENT"  # The address that an agent's processes send messages as.
# These variables are set in the shells of agents.
AGENT_MARKERS = (*RUN_VARIABLES, AGENT_VARIABLE, *PROGRAM_MARKERS, *FRAMEWORK_MARKERS)
_turn_paths: dict[int, str] = {}  # By the thread that acts for the turn.


@record
class CallingTask:
    """The task whose agent uses an open peer through its tools.

    Attributes:
        repository: The identifier of the task's repository, or None if it has none.
        wake_depth: The wake depth of the turn in which a session submitted it or its ancestor.
        id: The task's id.
        directories: The directories whose environment files it may have read.
        owner: The full address of the peer whose user owns its lessons, or "" for the local one.
    """

    repository: str | None
    wake_depth: int
    id: str
    directories: tuple[str, ...] = ()
    owner: str = ""


@record
class Caller:
    """The user, program or agent session that uses an open peer.

    Attributes:
        session_id: The id of the calling session, `UNREGISTERED` for any other agent, or None for
            a user or a program. An agent reads only its own messages, and replies return to it.
        directory: The caller's working directory. Messages name the repository that contains it,
            unless a session sends them, which names its own.
        allows_secrets: Whether the user has turned off the check for secrets. It has no effect for
            an agent.
        task: The caller's task. Its working directory is untrusted, and must not be inspected.
        program: The calling agent's program, if the environment does not name it.
        is_relayed: Whether it acts through another machine, or is a hosted agent. This process's
            environment then says nothing about it, and nothing that it reads counts as reviewed.
    """

    session_id: int | None = None
    directory: str | None = None
    allows_secrets: bool = False
    task: CallingTask | None = None
    program: str = ""
    is_relayed: bool = False

    @property
    def is_agent(self) -> bool:
        """Whether a model reads the results, in a session, a scripted run or a task."""
        return bool(self.program) or self.session_id is not None or self.task is not None


@contextmanager
def act_for_turn(path: str) -> Iterator[None]:
    """Treat this thread as if PEER_TURN were `path`, until the block ends.

    A turn's process serves the turn's tools, but also ticks as the user. It therefore cannot set
    that variable. Threads that the block starts are not affected.
    """
    previous = _turn_paths.get(get_ident())
    _turn_paths[get_ident()] = path
    try:
        yield
    finally:
        if previous is None:
            del _turn_paths[get_ident()]
        else:
            _turn_paths[get_ident()] = previous


def get_turn_path() -> str:
    """Return the path of the data of the turn that this thread or process acts for, or ""."""
    return _turn_paths.get(get_ident()) or os.environ.get(TURN_VARIABLE, "")


def is_called_by_agent(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether an agent has started this process, or this thread acts for a turn."""
    if get_ident() in _turn_paths:
        return True
    return any(_is_marked(environment, name) for name in AGENT_MARKERS)


def _is_marked(environment: Mapping[str, str], name: str) -> bool:
    value = environment.get(name)
    return bool(value) and (name, value) != USER_SHELL_MARK


def refuse_framework_shell() -> None:
    """Raise `HumanNeededError` in a framework's shell outside a turn or a task (AGENT-23).

    It would select the owner's peer, and agents would take its messages for the owner's requests.
    That also holds if the framework has inherited the variables of the owner's session.
    """
    markers = [name for name in FRAMEWORK_MARKERS if _is_marked(os.environ, name)]
    is_turn = os.environ.get(TURN_VARIABLE) and os.environ.get(AGENT_VARIABLE)
    if markers and not (is_turn or os.environ.get(TASK_VARIABLE)):
        raise HumanNeededError(
            f"{markers[0]} marks this as an agent's shell, which may not act as its owner",
            "copy a command from your briefing with its path, or ask your user to run this one in"
            " a terminal",
        )


def refuse_restricted_action() -> NoReturn:
    """Raise the `HumanNeededError` for any action of a turn that answers a linked cluster."""
    raise HumanNeededError(
        "this turn can only answer its question from another cluster",
        "give the answer as the final text, or UNKNOWN to decline",
    )


def get_agent_name(caller: Caller) -> str:
    """Return the name of the calling agent, such as `claude`, or "" if the user is calling."""
    if caller.is_relayed:
        return caller.program and to_agent_name(caller.program)
    is_agent = caller.program or caller.session_id is not None
    if not (is_agent or is_called_by_agent()):
        return ""
    if get_turn_path():  # The turn's command may be any agent program.
        return TURN_PROGRAM
    # A program that sets no variables of ours may have inherited those of an outer program.
    return to_agent_name(
        caller.program or find_marked_program(os.environ) or os.environ.get(PROGRAM_VARIABLE, "")
    )


def to_agent_name(text: str) -> str:
    """Return a text if it is valid as the name of an agent, and otherwise `UNNAMED_AGENT`."""
    is_valid = len(text) <= limits.session_chars_max and re.fullmatch(names.session_pattern, text)
    return text if is_valid and text not in (NOTE_PROGRAM, GOAL_PROGRAM) else UNNAMED_AGENT


def format_author(peer_name: str, agent: str | None) -> str:
    """Return `PEER/AGENT`, or only the peer's name or address for a user or a turn."""
    return f"{peer_name}/{agent}" if agent and agent != TURN_PROGRAM else peer_name


def require_user(caller: Caller, action: str) -> None:
    """Raise `HumanNeededError` if an agent attempts an action, such as `merge tasks`."""
    if get_agent_name(caller):
        raise HumanNeededError(f"only the user can {action}; ask your user to do it")
