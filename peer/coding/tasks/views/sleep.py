"""The doctor's test of whether tasks can keep the machine awake."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from peer.engines.settings import WORK
from peer.home.agent_facts import find_host_folder
from peer.home.findings import Findings, finding_ok, finding_warn
from peer.home.local_peer import open_peer
from peer.home.storage.paths import Identity, list_identities
from peer.platform.sleep import probe_inhibitor
from soma_protocol.errors import SomaError


def check_sleep_inhibitor(home: str, identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Test once for the machine whether sleep can be prevented, unless no peer wants that.

    Args:
        home: The home directory.
        identities: The local peers, each with its directory.
    """
    name = next(
        (identity.name for folder, identity in identities if _inhibits_sleep(folder, identity)), ""
    )
    if not name:
        return
    if problem := probe_inhibitor():
        folders = [folder for folder, _ in list_identities(home, "peers", errors=[])]
        option = (
            f" --as {name}" if sum(not find_host_folder(entry) for entry in folders) > 1 else ""
        )
        yield finding_warn(
            "sleep",
            f"tasks cannot keep this machine awake: {problem}",
            "turn off automatic sleep in the system settings, then run "
            f"`peer config set work.awake no{option}`",
        )
    else:
        yield finding_ok("sleep", "the system can be kept awake during tasks")


def _inhibits_sleep(folder: str, identity: Identity) -> bool:
    try:
        peer = open_peer(folder, identity)
    except SomaError:
        return False  # Other checks report a peer that cannot be opened.
    with closing(peer.home):
        return peer.settings[WORK].awake == "yes"
