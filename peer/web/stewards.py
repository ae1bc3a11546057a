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
from peer.governance.refresh import read_signed_here
from peer.storage.paths import home_of
from protocol.errors import HumanNeededError, NotFoundError, SomaError, TimedOutError, UsageError
from protocol.records import record

_SECONDS = 90


@record
class Steward:
    """Whose key is in this home; `is_locked`: a passphrase opens it."""

    name: str
    is_locked: bool


def of(peer: Peer) -> Steward | None:
    """Return the steward whose own peer this is, or None if this home has no key for it."""
    try:
        folder, identity = _locator(peer).steward()
    except (NotFoundError, UsageError):
        return None
    if (identity.address, identity.network) != (peer.address, peer.identity.network):
        return None
    return Steward(identity.name, keys.is_encrypted(folder))


def run(peer: Peer, command: str, what: str, passphrase: str, because: str = "") -> str:
    """Run `peer COMMAND WHAT` as that steward; what it says.

    Whatever it refuses is raised, in its words.
    """
    who = of(peer)
    if who is None:
        raise HumanNeededError(
            f"the dashboard of {peer.name} cannot sign as a steward; run `peer {command} {what}`"
            " on the machine that has the steward's key"
        )
    mine = {name: value for name, value in os.environ.items() if not name.startswith("PEER_")}
    words = ["--home", home_of(peer.folder), "--network", peer.identity.share, "--as", who.name]
    words += [f"--because={because}"] if because else []
    try:
        done = subprocess.run(
            [*PEER_COMMAND, command, *words, "--passphrase-fd", "0", "--", what],
            input=passphrase.encode(), capture_output=True, env=mine, cwd=peer.folder,
            timeout=_SECONDS, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired as error:
        raise TimedOutError("that took too long; `peer audit` shows what was signed") from error
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise SomaError(said.removeprefix("peer: ") or "that failed")
    read_signed_here(peer.running)  # the next page shows it, before any tick
    return done.stdout.decode(errors="replace").strip()


def _locator(peer: Peer) -> Locator:
    home, share = home_of(peer.folder), peer.identity.share
    return Locator(home=home, network=share, name=peer.name, environment={})
