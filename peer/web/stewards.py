"""What a steward signs from a page: by the very command that a terminal has for it.

Rules: the key is unlocked in a process of its own, which ends at once; the passphrase goes there
through a pipe, and is kept, logged and shown nowhere. Only the dashboard of the steward's own
peer signs, and only if the key is in this home. Any other dashboard has no such buttons.
"""

from __future__ import annotations

import os
import subprocess

from peer.api.identity import Locator
from peer.api.peer import Peer
from peer.core import keys
from peer.core.version import PEER_COMMAND
from peer.governance.refresh import read_local_documents
from peer.storage.paths import get_home_root
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    SomaError,
    TimedOutError,
    UsageError,
)
from soma_protocol.records import record

_COMMAND_TIMEOUT_S = 90


@record
class LocalSteward:
    """Whose key is in this home; `is_locked`: a passphrase opens it."""

    name: str
    is_locked: bool


def find_local_steward(peer: Peer) -> LocalSteward | None:
    """Return the steward whose own peer this is, or None if this home has no key for it."""
    try:
        folder, identity = _make_locator(peer).steward()
    except (NotFoundError, UsageError):
        return None
    if (identity.address, identity.network) != (peer.address, peer.identity.network):
        return None
    return LocalSteward(identity.name, keys.is_key_encrypted(folder))


def run_steward_command(
    peer: Peer, command: str, target: str, passphrase: str, reason: str = ""
) -> str:
    """Run `peer COMMAND WHAT` as that steward; what it says.

    Whatever it refuses is raised, in its words.
    """
    who = find_local_steward(peer)
    if who is None:
        raise HumanNeededError(
            f"the dashboard of {peer.name} cannot sign as a steward; run `peer {command} {target}`"
            " on the machine that has the steward's key"
        )
    mine = {name: value for name, value in os.environ.items() if not name.startswith("PEER_")}
    words = [
        "--home",
        get_home_root(peer.folder),
        "--network",
        peer.identity.share,
        "--as",
        who.name,
    ]
    words += [f"--because={reason}"] if reason else []
    try:
        done = subprocess.run(
            [*PEER_COMMAND, command, *words, "--passphrase-fd", "0", "--", target],
            input=passphrase.encode(),
            capture_output=True,
            env=mine,
            cwd=peer.folder,
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise TimedOutError("that took too long; `peer audit` shows what was signed") from error
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise SomaError(said.removeprefix("peer: ") or "that failed")
    read_local_documents(peer.context)  # the next page shows it, before any tick
    return done.stdout.decode(errors="replace").strip()


def _make_locator(peer: Peer) -> Locator:
    home = get_home_root(peer.folder)
    share = peer.identity.share
    return Locator(home=home, network=share, name=peer.name, environment={})
