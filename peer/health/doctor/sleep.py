"""The doctor's test of whether tasks can keep the machine awake."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from peer.core.local_peer import open_peer
from peer.health.doctor.findings import Findings, finding_ok, finding_warn
from peer.platform.sleep import probe_inhibitor
from peer.storage.paths import Identity
from soma_protocol.errors import SomaError

_CHECK = "sleep"


def check_sleep_inhibitor(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Test once for the machine whether sleep can be prevented, unless no peer wants that.

    Args:
        identities: The local peers, each with its directory.
    """
    name = next((identity.name for folder, identity in identities if _is_on(folder, identity)), "")
    if not name:
        return
    if problem := probe_inhibitor():
        yield finding_warn(
            _CHECK,
            f"tasks cannot keep this machine awake: {problem}",
            "turn off automatic sleep in the system settings, then run "
            f"`peer config set work.awake no --as {name}`",
        )
    else:
        yield finding_ok(_CHECK, "the system accepts requests to stay awake during tasks")


def _is_on(folder: str, identity: Identity) -> bool:
    try:
        peer = open_peer(folder, identity)
    except SomaError:
        return False  # Other checks report a peer that cannot be opened.
    with closing(peer.home):
        return peer.settings.work.awake == "yes"
