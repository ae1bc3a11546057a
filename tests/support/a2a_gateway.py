"""A network in which an A2A client acts as scout, and the test plays the agent of core."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.worker.loop import run_slot
from peer.extensions.a2a.sync import THREAD_NAME
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks.cli import add_script_engine, open_local_peer


@pytest.fixture
def cli(tmp_path: Path) -> Iterator[PeerCli]:
    """Yield a network in which core's only worker slot is reserved for `run_agent`."""
    network = make_network(tmp_path)
    network.env["PEER_NAME"] = "core"
    add_script_engine(network, "unused", "exit 1")
    network("config", "set", "work.slots", "1")
    del network.env["PEER_NAME"]
    with lock.try_acquire(str(network.get_peer_dir("core")), slot_lock_name(0)):
        yield network
        wait_until(lambda: all(thread.name != THREAD_NAME for thread in threading.enumerate()))


def form_squad(cli: PeerCli) -> None:
    """Let core run scout's tasks without a steward's approval."""
    cli("squad", "add", "dev", "core", "scout")
    for name in ("core", "scout"):
        cli("tick", "--as", name)


def run_agent(cli: PeerCli, runner: Callable[[LocalPeer, Task], AttemptOutcome]) -> None:
    """Wait until core has a task that is ready, and run one attempt. This never ticks."""
    with open_local_peer(cli, "core") as core:
        wait_until(lambda: run_slot(core, 0, runner))


def reply_as_core(cli: PeerCli, text: str) -> str:
    """Wait for one unread message in core's inbox, reply to it, and return its text."""
    with Peer.open(home=str(cli.home), name="core") as core:
        wait_until(core.inbox)
        [message] = core.inbox()
        core.reply(message.id, text)
        return message.text
