"""The fast path of the hook that runs for every prompt, while the user waits.

It gives the same answer as the command `peer hook`, but does not load the command line. After an
error it leaves the call to that command, which reports the error.
"""

from __future__ import annotations

import json
import os
import sqlite3
import sys
from collections.abc import Sequence

from peer.coding.sessions.hooks.fast_hook import read_input
from peer.coding.sessions.hooks.hooks import handle_hook
from peer.engines.json_fields import parse_object
from peer.interfaces.api.peer import Peer
from peer.interfaces.locator import Locator
from soma_protocol.errors import SomaError

# These variables tell a hook who started it. All other PEER_ variables are ignored.
_CALLER_VARIABLES = ("PEER_AGENT", "PEER_TASK")


def answer_prompt_hook(argv: Sequence[str]) -> bool:
    """Answer the hook call for a prompt, and return False if the command has to do so instead.

    Args:
        argv: The arguments: `hook`, the event, `--as ADDRESS` and optionally `--home DIR`.
    """
    options = dict(zip(argv[2::2], argv[3::2], strict=False))
    is_plain = len(argv) % 2 == 0 and options.keys() - {"--home"} == {"--as"}
    if not is_plain or {"PEER_TASK", "PEER_TURN"} & os.environ.keys() or sys.stdout is None:
        return False
    home = options.get("--home") or os.environ.get("PEER_HOME")
    inherited = dict(os.environ)
    try:
        identity = Locator(home=home, name=options["--as"], environment={}).identity()
        drop_inherited_settings()
        peer = Peer(*identity, defer_key=True)
        output = handle_hook(peer, argv[1], parse_object(read_input())).output
        if output is not None:
            sys.stdout.write(f"{json.dumps(output)}\n")
            sys.stdout.flush()
    except SomaError, OSError, sqlite3.Error:
        os.environ.update(inherited)
        return False
    return True


def drop_inherited_settings() -> None:
    """Remove the settings from this process's environment.

    An agent inherits them from a shell, or from the worker of another network. They could make the
    hook or its background sync fail, and a failed halt check blocks every tool.
    """
    for name in list(os.environ):
        if name.startswith("PEER_") and name not in _CALLER_VARIABLES:
            del os.environ[name]
