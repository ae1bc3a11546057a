"""Tasks for peers that have just joined or left."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.membership.join import leave_network
from soma_protocol.errors import UsageError
from tests.support.network import make_network
from tests.support.peer_cli import PeerCli


def test_task_for_a_peer_that_has_left_is_refused() -> None:
    network = make_network("core", "scout")
    request = NewTask("hello", "echo", TaskOptions(on="scout"))
    prepare_tasks(network.peers["core"], request, "interactive")
    leave_network(network.peers["scout"])
    network.tick("core")
    with pytest.raises(UsageError):
        prepare_tasks(network.peers["core"], request, "interactive")


@pytest.mark.integration
def test_coordinator_gets_a_task_that_was_submitted_before_its_first_tick(tmp_path: Path) -> None:
    """JOIN-12: the submitter may then sleep, without another tick."""
    share = str(tmp_path / "share")
    kay, server = (PeerCli(tmp_path / name) for name in ("kay", "server"))
    for machine in (kay, server):
        machine.base.mkdir()
    kay("init", share, "--as", "kay", "--no-passphrase", "--every", "never")
    code = kay("member", "invite", "server", "--squad", "dev", "--json").json["code"]
    server("join", share, "--code", code, "--every", "never")
    task = kay("do", "--squad", "dev", "--engine", "stub", "Say hello.", "--json").json
    assert [row["id"] for row in server("task", "list", "--json").json] == [task["id"]]
