"""Tell whether a chat with an agent is open on a machine of its owner, and what it has shown.

Each open chat renews a lease in a file of its machine, so one that is killed expires (LIVE-2). An
agent on that machine reads the file. An agent elsewhere reads the `Watch` that is derived from it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from peer.agents.replication.channel import WATCH_FILE, Channel
from peer.agents.replication.machines import list_other_machines
from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private
from soma_protocol.errors import SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.live import WATCH, Watch
from soma_registry.batch import get_batching

_FOLDER = "chats"  # In a machine's identity directory, with a file for each agent.
_LOCK = "chats.lock"
_SHARE_TIMEOUT_MS = 3_000


class Pace(NamedTuple):
    """The timing of watches and reports.

    Attributes:
        poll_ms: The shortest interval between two uses of the shared folder.
        renewal_ms: The interval at which an unchanged document is written again.
        lease_ms: How long it holds. This also covers the folder's delay and the clocks' difference.
    """

    poll_ms: int
    renewal_ms: int
    lease_ms: int


class Chats(NamedTuple):
    """One machine's chats with one agent.

    Attributes:
        leases: The wall-clock milliseconds at which each open chat last renewed its lease.
        shown: The ids that they have displayed, oldest first.
    """

    leases: dict[str, int]
    shown: list[str]


def get_pace(peer: LocalPeer) -> Pace:
    """Return the timing for a peer's shared folder, which is slow where each write is a push."""
    if get_batching(peer.raw_share).is_rate_limited:
        return Pace(15_000, 120_000, 300_000)
    return Pace(400, 15_000, 60_000)


def is_current(peer: LocalPeer, at_ms: int) -> bool:
    """Return whether a lease that was renewed at a wall-clock time still holds."""
    return abs(peer.clock.wall_ms() - at_ms) < get_pace(peer).lease_ms


@contextmanager
def open_channel(peer: LocalPeer, other: Member, agent: str) -> Iterator[Channel]:
    """Yield a `Channel` with these arguments that raises `ShareError` instead of hanging."""
    bounded = peer.with_deadline(peer.clock.monotonic_ms() + _SHARE_TIMEOUT_MS)
    with get_batching(peer.raw_share).snapshot(allow_cached=True):
        yield Channel(bounded, other, agent)


def load_chats(host_folder: str | None, name: str) -> Chats:
    """Return the chats with an agent on the machine with an identity directory."""
    if host_folder is not None:
        path = os.path.join(host_folder, _FOLDER, f"{name}.json")
        with suppress(OSError, TypeError, ValueError), open(path, "rb") as file:
            return Chats(*json.load(file))
    return Chats({}, [])


@contextmanager
def edit_chats(host_folder: str, name: str) -> Iterator[Chats]:
    """Yield the result of `load_chats` under a lock, and store it or raise `HomeError`."""
    folder = os.path.join(host_folder, _FOLDER)
    make_private_folder(folder)
    with lock.wait_for_lock(host_folder, _LOCK, lambda: None):
        chats = load_chats(host_folder, name)
        yield chats
        write_private(
            os.path.join(folder, f"{name}.json"), json.dumps(chats).encode(), durable=False
        )


def fetch_watches(agent: LocalPeer) -> Iterator[tuple[Member, Watch]]:
    """Yield the owner's other machines that have a valid watch, or raise `ShareError`."""
    for machine in list_other_machines(agent):
        with open_channel(agent, machine, agent.name) as channel:
            watch = channel.fetch_document(WATCH_FILE, WATCH, Watch)
        if watch is not None:
            yield machine, watch


def is_watched_locally(agent: LocalPeer) -> bool:
    """Return whether a chat with an agent is open on its own machine."""
    chats = load_chats(find_host_folder(agent.folder), agent.name)
    return any(is_current(agent, at_ms) for at_ms in chats.leases.values())


def is_watched(agent: LocalPeer) -> bool:
    """Return whether a chat with an agent is known to be open on any machine of its owner."""
    with suppress(SomaError):
        return is_watched_locally(agent) or any(
            is_current(agent, watch.at) for _, watch in fetch_watches(agent)
        )
    return False


def list_shown(agent: LocalPeer) -> set[str]:
    """Return the ids of the latest messages and approvals that open or closed chats have shown.

    During an outage of the shared folder, those of other machines are missing.
    """
    shown = set(load_chats(find_host_folder(agent.folder), agent.name).shown)
    with suppress(SomaError):
        for _, watch in fetch_watches(agent):
            shown.update(watch.shown)
    return shown
