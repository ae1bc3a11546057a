"""The advice that the commands for tasks give to a new user."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.storage.options import TaskOptions
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer

KAY = ("--as", "kay")


CORE = ("--as", "core")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def mailbox(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "kay")
    peer("member", "admit", "kay", "--steward")


@pytest.fixture
def laptop(tmp_path: Path) -> PeerCli:
    """Return a second machine with an empty home."""
    return PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "laptop")})


@pytest.mark.costly
def test_new_squad_accepts_tasks_before_next_tick(peer: PeerCli) -> None:
    peer("squad", "add", "dev", "librarian", "scout")
    assert "steward" not in peer("do", "--squad", "dev", "echo one", *CORE).stderr
    assert "steward" not in peer("do", "--on", "scout", "count", "--as", "librarian").stderr
    assert "dev: librarian, scout\n" in peer("network", "show").stdout


@pytest.mark.costly
@pytest.mark.usefixtures("mailbox")
def test_approval_request_in_inbox_points_to_approvals_command(peer: PeerCli) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.tick_all()
    peer("tick", *KAY)
    stdout = peer("inbox", *KAY).stdout
    assert "asks for approval to run this task" in stdout
    assert "echo one" in stdout
    assert "peer approve" in stdout


@pytest.mark.costly
@pytest.mark.usefixtures("mailbox")
def test_task_awaiting_approval_is_listed_as_waiting_and_approve_shows_one_hash(
    peer: PeerCli,
) -> None:
    rule = '[[policy]]\neffect = "run"\nkind = "echo"\nverdict = "approve"\n'
    (peer.base / "charter.toml").write_text(f'scope = "*"\nreplaces = 1\n{rule}')
    peer("charter", "sign", "charter.toml")
    peer("do", "echo one", *CORE, code=6)
    peer.tick_all()
    peer("tick", *KAY)
    stderr = peer("approve", peer("approve", "--json").json[0]["id"]).stderr
    assert len(set(re.findall("[0-9a-f]{64}", stderr))) == 1
    assert "waits for a steward's approval" in peer("task", "list", *CORE).stdout


@pytest.mark.costly
def test_remote_task_can_be_looked_up_on_the_executing_peer_by_the_submitters_id(
    peer: PeerCli,
) -> None:
    with open_local_peer(peer, "core") as core:  # No worker is started.
        id_ = submit.add_task(core, "echo one", options=TaskOptions(on="scout")).id[:8]
        assign.dispatch_pending(core)
    peer.tick_all()
    assert id_ in peer("task", "show", id_, "--as", "scout").stdout
    with open_local_peer(peer, "core") as core:
        task = homes.get_task(core, id_)
        run_id = homes.start_run(core, task, "scout@other", core.clock.wall_ms())
        homes.set_run_usage(core, run_id, 10, 10)
    assert "unknown, run by scout" in peer("status", "spend", *CORE).stdout


@pytest.mark.costly
def test_member_first_seen_between_ticks_gets_a_squad_task(peer: PeerCli, laptop: PeerCli) -> None:
    joined = laptop("join", str(peer.share), "--name", "server", "--json").json
    peer("member", "admit", "server", "--fingerprint", joined["fingerprint"])
    peer("squad", "add", "dev", "core", "server")
    laptop("tick")
    peer("agent", "sessions", *CORE)
    with open_local_peer(peer, "core") as core:
        task = submit.add_task(core, "noop", options=TaskOptions(squad="dev"))
        assert assign.select_assignee(core, task) == "server"


@pytest.mark.integration
def test_task_of_a_halted_peer_names_the_resume_command(peer: PeerCli) -> None:
    peer("halt", "--reason", "smoke")
    assert "`peer resume`" in peer("do", "echo one", *CORE).stderr
