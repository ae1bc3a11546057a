"""Tell which members still run version 0.2, which exchanges only messages and knowledge with 0.3.

`Heartbeat.is_outdated` decides, and a tick stores the result with each neighbour. The version of a
peer that has sent no heartbeat, or that belongs to another cluster, is unknown. Such a peer is
treated as current.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.core.local_peer import LocalPeer
    from peer.storage import Home
    from soma_protocol.governance.documents import Roster

UPGRADE_REMEDY = "upgrade soma-network there and wait for the next tick"
UPGRADE_NOTICE_KEY = "upgrade"
_MAX_LISTED_NAMES = 10


def is_outdated(peer: LocalPeer, name: str) -> bool:
    """Return whether the last heartbeat of a peer, given by name or address, showed version 0.2."""
    neighbour = peer.home.neighbours.all().get(peer.short_name(name))
    return neighbour is not None and bool(neighbour.outdated)


def list_outdated_members(home: Home, roster: Roster | None) -> list[str]:
    """Return the names of the active members that run version 0.2 and have not left."""
    neighbours = home.neighbours.all().values()
    names = {row.name for row in neighbours if row.outdated and row.lifecycle != "left"}
    members = roster.members if roster and names else ()
    return [member.name for member in members if member.active and member.name in names]


def describe_outdated(names: Sequence[str]) -> str:
    """Return the start of a message, such as "core, scout run version 0.2"."""
    listed = ", ".join(names[:_MAX_LISTED_NAMES])
    if len(names) > _MAX_LISTED_NAMES:
        listed += f" and {len(names) - _MAX_LISTED_NAMES} more"
    return f"{listed} {'runs' if len(names) == 1 else 'run'} version 0.2"


def describe_upgrade_need(names: Sequence[str]) -> tuple[str, str]:
    """Return the problem and the remedy that `peer status` and `peer doctor` show."""
    limits = "messages and knowledge work, but tasks, sessions, cluster budgets and resets do not"
    return describe_outdated(names), f"upgrade soma-network there; until then, {limits}"
