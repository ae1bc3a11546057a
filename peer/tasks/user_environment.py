"""Record the parts of the user's shell environment that workers need."""

from __future__ import annotations

import os

from peer.core.context import Context
from peer.sandbox.indexes import record_index_variables
from peer.tasks.environment import USER_PATH_KEY, is_called_by_agent


def record_user_path(peer: Context) -> None:
    """Remember the user's PATH and package indexes, because schedulers start ticks without them.

    An agent's PATH is ignored, because the sandbox can read every directory on it.
    """
    if is_called_by_agent():
        return
    record_index_variables(peer)
    path = os.environ.get("PATH", "")
    if path and peer.home.state.get_text(USER_PATH_KEY) != path:
        with peer.home.transaction(durable=False):
            peer.home.state.put(USER_PATH_KEY, path)
