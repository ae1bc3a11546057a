"""An expired login pauses the engine and tells the user, but never fails a task."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines.selection import rate_limits
from peer.engines.selection.status import get_cooldown
from soma_protocol import HOUR_MS
from tests.support.homes import tasks as homes
from tests.support.peer_cli import make_network
from tests.support.tasks import submit
from tests.support.tasks.cli import add_script_engine, open_local_peer
from tests.support.tasks.engine_choice import name_engine
from tests.support.tasks.network import dispatch_task, make_squad_network

pytestmark = pytest.mark.integration

EXPIRED = "Your access token could not be refreshed. Please log out and sign in again."


def test_expired_login_pauses_a_custom_engine_and_needs_a_human(tmp_path: Path) -> None:
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    add_script_engine(cli, "mine", f"echo {EXPIRED}; exit 1")
    with open_local_peer(cli, "core") as core:
        task = submit.add_task(core, "fix it", options=TaskOptions())
        run_slot(core, 0, make_task_runner(0))
        task = homes.get_task(core, task.id)
        assert (task.state, task.failed_attempts) == ("waiting", 0)
        assert get_cooldown(core, "mine")
    assert "mine" in cli.run(["status", "attention"]).stdout


def test_remote_task_outlasts_an_expired_login_and_shows_the_command() -> None:
    network = make_squad_network("core", "scout")
    core = network.peers["core"]
    scout = network.peers["scout"]
    task = dispatch_task(network, "fix it", on="scout")
    for _ in range(transitions.MAX_INTERRUPTIONS + 1):
        rate_limits.start_cooldown(scout, "mine", EXPIRED, scout.clock.wall_ms() + 1, "mine login")
        run_slot(scout, 0, name_engine)
        network.clock.advance(1)
        network.run_rounds(2)
        task = homes.get_task(core, task.id)
        assert not task.is_finished
        assert task.failed_attempts == 0
        assert "mine login" in task.reason
        network.clock.advance(HOUR_MS)
        network.run_rounds()
        assign.dispatch_pending(core)
        network.run_rounds(2)
