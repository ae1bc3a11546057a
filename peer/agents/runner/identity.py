"""The environment variables with which a process acts as an agent, in one of its turns.

A runner passes them on. A process that has not inherited them gets them from `peer --turn`.
"""

from __future__ import annotations

import os
from contextlib import closing

from peer.agents.runner.launcher import DATA_FILE, get_turn_folder
from peer.agents.turns.store import TurnStore
from peer.engines.environment import apply_user_environment
from peer.home.caller import (
    AGENT_VARIABLE,
    PROGRAM_VARIABLE,
    TASK_VARIABLE,
    TURN_PROGRAM,
    TURN_VARIABLE,
    refuse_restricted_action,
)
from peer.home.storage import open_home_in
from peer.home.storage.paths import Identity, check_owner, get_home_root, read_identity
from soma_protocol.errors import UsageError


def build_turn_variables(folder: str, identity: Identity, turn_id: int) -> dict[str, str]:
    """Return the variables of a turn, given the identity directory of its agent."""
    return {
        "PEER_HOME": get_home_root(folder),
        "PEER_NETWORK": identity.share,
        AGENT_VARIABLE: identity.address,
        PROGRAM_VARIABLE: TURN_PROGRAM,
        TURN_VARIABLE: os.path.join(get_turn_folder(folder, turn_id), DATA_FILE),
    }


def enter_turn(turn_folder: str) -> None:
    """Give this process the variables of the running turn that has this directory.

    Raises:
        UsageError: No running turn has the directory.
        HomeError: The agent's home cannot be used.
    """
    turn_folder = os.path.abspath(turn_folder)
    folder = os.path.dirname(os.path.dirname(turn_folder))
    turn = None
    if os.path.isfile(os.path.join(turn_folder, DATA_FILE)):
        check_owner(get_home_root(folder))
        identity = read_identity(folder)
        with closing(open_home_in(folder)) as home:
            turn = home[TurnStore].get_running_turn()
    if turn is None or get_turn_folder(folder, turn.id) != turn_folder:
        raise UsageError(
            "this command belongs to a turn that has ended",
            "in a later turn, use the commands of that turn's briefing",
        )
    if turn.is_restricted:
        refuse_restricted_action()
    os.environ.pop(TASK_VARIABLE, None)
    os.environ.update(build_turn_variables(folder, identity, turn.id))
    apply_user_environment(get_home_root(folder))  # The shared folder may need git or a proxy.
