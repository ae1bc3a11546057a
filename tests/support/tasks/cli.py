"""Set up tasks and engines in a network that was created with `make_network`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli

UNUSED_SLOT = 7  # No worker uses this slot, so none touches a task that is claimed for it.


@contextmanager
def open_local_peer(peer: PeerCli, name: str) -> Iterator[LocalPeer]:
    """Open a peer in this process, so that tasks can be added without starting a worker."""
    local = open_peer(*select_identity(str(peer.home), "peers", name, None))
    yield local
    local.home.close()


def claim_next_task(local: LocalPeer) -> Task:
    """Mark the next ready task as running, as a worker would, and return it."""
    with local.home.transaction():
        task = homes.claim_task(local, UNUSED_SLOT, local.clock.wall_ms())
    assert task is not None
    return task


def add_script_engine(peer: PeerCli, name: str, script: str) -> None:
    """Register a shell script as the engine for normal tasks. It gets the prompt as `$1`."""
    file = peer.base / f"{name}.sh"
    file.write_text(script + "\n")
    peer("config", "set", f"engines.{name}", f"sh {file}")
    peer("config", "set", "work.normal", name)
