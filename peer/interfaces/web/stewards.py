"""Sign as a steward from the dashboard, by running the same command as in a terminal.

The key is unlocked only in a short-lived subprocess. The passphrase reaches it through a pipe and
is never stored, logged or shown. Only the dashboard of the steward's own peer can sign, and only if
the key is in this home. Other dashboards do not show the buttons.
"""

from __future__ import annotations

import errno
import os
import subprocess
from collections.abc import Sequence

from peer.home import keys
from peer.home.storage import state_keys
from peer.home.storage.paths import get_home_root
from peer.home.version import PEER_COMMAND
from peer.interfaces.api.peer import Peer
from peer.interfaces.locator import Locator
from peer.interfaces.web.models import FieldError
from peer.trust.governance.refresh import read_local_documents
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    SomaError,
    TimedOutError,
    UsageError,
)
from soma_protocol.records import record

_COMMAND_TIMEOUT_S = 90
_PASSPHRASE_OPTION = "--passphrase-file"


@record
class LocalSteward:
    """A steward whose key is in this home, and the ways to unlock it."""

    name: str
    key: str
    protection: keys.KeyProtection


def find_local_steward(peer: Peer) -> LocalSteward | None:
    """Return the steward whose own peer this is, or None if this home has no key for it."""
    try:
        folder, identity = _make_locator(peer).steward()
    except NotFoundError, UsageError:
        return None
    if (identity.address, identity.network) != (peer.address, peer.identity.network):
        return None
    return LocalSteward(identity.name, identity.key, keys.read_protection(folder))


def run_as_steward(peer: Peer, words: Sequence[str], passphrase: str) -> str:
    """Run a command line, which contains `--`, as the local steward, and return its output.

    Raises:
        HumanNeededError: This home has no steward key for the peer.
        TimedOutError: The command did not finish in time.
        SomaError: The command failed. The message is the command's own.
    """
    steward = find_local_steward(peer)
    if steward is None:
        raise HumanNeededError(
            f"the dashboard of {peer.name} cannot sign as a steward",
            "do this on the machine that has the steward's key",
        )
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("PEER_")
    }
    options = [
        "--home",
        get_home_root(peer.folder),
        "--network",
        peer.identity.share,
        "--as",
        steward.name,
    ]
    if passphrase:
        end = words.index("--")
        words = [*words[:end], _PASSPHRASE_OPTION, "-", *words[end:]]
    try:
        result = subprocess.run(
            [*PEER_COMMAND, *options, *words],
            input=passphrase.encode(),
            capture_output=True,
            env=environment,
            cwd=peer.folder,
            timeout=_COMMAND_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise TimedOutError(
            "the command timed out; reload the page to see whether anything was signed"
        ) from error
    except (ValueError, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.E2BIG:
            raise
        raise UsageError("the input is too long, or has a null character", "correct it") from error
    if result.returncode:
        last_line = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise _restore_error(result.returncode, last_line.removeprefix("peer: "))
    read_local_documents(peer.local)  # Make the result visible without waiting for a tick.
    # A poll no longer finds that document new, but the agents have yet to read it.
    with peer.local.home.transaction(durable=False):
        peer.local.home.state.put(state_keys.TICK_REQUESTED_AT, peer.local.clock.wall_ms())
    return result.stdout.decode(errors="replace").strip()


def _restore_error(exit_code: int, message: str) -> SomaError:
    """Return the error that a command has reported with its exit code and message."""
    if _PASSPHRASE_OPTION in message:
        return FieldError("passphrase", message.partition("; ")[0], "enter the key's passphrase")
    kinds = {kind.exit_code: kind for kind in (UsageError, NotFoundError)}
    return kinds.get(exit_code, SomaError)(message or "the command failed")


def _make_locator(peer: Peer) -> Locator:
    home = get_home_root(peer.folder)
    share = peer.identity.share
    return Locator(home=home, network=share, name=peer.name, environment={})
