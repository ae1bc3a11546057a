"""Tests for `peer network move`, which moves a running cluster to another shared folder."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from peer.membership.stewards.move_network import move_network
from soma_registry.folder import FolderShare
from tests.simulation.simulator.drive import Killed
from tests.support.daemon_process import DaemonProcess, read_processed_texts, start_daemon
from tests.support.network import FolderNetwork
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until

Run = Callable[..., DaemonProcess]
__all__ = ["start_daemon"]


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_inbox(cli: PeerCli, name: str) -> list[str]:
    """Return the texts in a peer's inbox."""
    return [message["text"] for message in cli("inbox", "--as", name, "--json").json]


def list_unmoved(cli: PeerCli) -> list[str]:
    """Return the members that have not followed the move."""
    names: list[str] = cli("network", "show", "--json").json["unmoved_members"]
    return names


@pytest.mark.integration
def test_messages_arrive_once_across_a_move_and_a_move_back(cli: PeerCli) -> None:
    """PLACE-1."""
    new = cli.base / "new"
    old = cli.share
    cli("send", "scout", "sent before", "--as", "core")
    moved = cli("network", "move", str(new), "--json").json
    assert moved == {"from": str(old), "to": str(new), "changed": True}
    cli("send", "scout", "sent by one who has not heard of it", "--as", "librarian")
    cli("tick", "--as", "core")
    assert {"librarian", "scout"} <= set(list_unmoved(cli))
    assert "core" not in list_unmoved(cli)
    cli("send", "scout", "sent from the new place", "--as", "core")
    cli.tick_all(3)
    assert list_unmoved(cli) == []
    shutil.rmtree(old)
    cli.tick_all()
    assert sorted(list_inbox(cli, "scout")) == [
        "sent before",
        "sent by one who has not heard of it",
        "sent from the new place",
    ]

    # Installed schedules keep using the old path.
    cli("tick", "--as", "core", "--network", str(old))
    assert cli("network", "move", str(old), "--json").json["changed"]
    cli("send", "core", "sent on the way back", "--as", "scout")
    cli.tick_all(3)
    shutil.rmtree(new)
    cli.tick_all()
    assert list_inbox(cli, "core") == ["sent on the way back"]
    assert len(list_inbox(cli, "scout")) == 3
    assert not cli("network", "move", str(old), "--json").json["changed"]


@pytest.mark.integration
def test_peer_that_cannot_reach_new_folder_stays_and_gets_notice(
    cli: PeerCli, tmp_path: Path
) -> None:
    """The drive may be mounted at a different path on another machine (PLACE-1)."""
    new = cli.base / "new"
    mount = cli.base / "mounted elsewhere"
    cli("network", "move", str(new))
    new.rename(mount)
    cli("tick", "--as", "core")
    output = cli("status", "attention", "--as", "core").stdout
    assert str(new) in output
    assert "peer join DIR --name core" in output
    assert not (mount / "peers" / "core").exists()
    cli("join", str(mount), "--name", "core")
    cli("tick", "--as", "core")
    assert (mount / "peers" / "core" / "heartbeat.json").exists()
    assert cli("status", "attention", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_joining_through_old_folder_registers_peer_in_new_folder(cli: PeerCli) -> None:
    new = cli.base / "new"
    code = cli("member", "invite", "late", "--json").json["code"]
    cli("network", "move", str(new))
    joined = cli("join", str(cli.share), "--code", code, env={"PEER_HOME": "other"}).stdout
    assert "late" in joined
    cli.tick_all()
    cli("tick", env={"PEER_HOME": "other"})
    assert (new / "peers" / "late" / "card.json").exists()
    assert "late" not in list_unmoved(cli)


@pytest.mark.integration
def test_running_daemon_follows_move_and_watches_new_folder(
    cli: PeerCli, start_daemon: Run
) -> None:
    """PLACE-1."""
    new = cli.base / "new"
    daemon = start_daemon(cli, "--as", "core", "--network", str(cli.share)).wait_until_ready()
    cli("network", "move", str(new))
    wait_until((new / "peers" / "core" / "heartbeat.json").exists)
    cli("tick", "--as", "scout")
    cli("send", "core", "awake?", "--as", "scout")
    wait_until(lambda: read_processed_texts(cli, "core") == ["scout: awake?"])
    assert daemon.stop() == 0


@pytest.mark.integration
def test_move_to_nonempty_or_invalid_destination_is_refused(cli: PeerCli) -> None:
    full = cli.base / "full"
    full.mkdir()
    (full / "thesis.txt").write_text("mine")
    assert "not empty" in cli("network", "move", str(full), code=2).stderr
    assert "does not exist" in cli("network", "move", "no/such/folder", code=5).stderr
    assert r"two\nlines'" in cli("network", "move", "two\nlines", code=2).stderr
    assert "inside" in cli("network", "move", "share/new", code=2).stderr
    cli.tick_all()
    assert not list(full.glob("peers"))
    assert cli("network", "show", "--json").json["unmoved_members"] is None


@pytest.mark.integration
def test_old_heartbeats_do_not_count_peers_as_moved_when_network_returns_to_a_folder(
    cli: PeerCli,
) -> None:
    cli("network", "move", "new")
    cli.tick_all()
    cli("network", "move", "share")
    cli("tick", "--as", "core")
    cli("member", "invite", "late")  # A later roster does not change who has moved.
    assert list_unmoved(cli) == ["librarian", "scout"]


@pytest.mark.integration
def test_peer_that_missed_two_moves_follows_from_its_original_folder(cli: PeerCli) -> None:
    keys = {"PEER_HOME": str(cli.base / "keys")}  # A home without peers.
    (cli.base / "keys").mkdir(mode=0o700)
    (cli.home / "stewards").rename(cli.base / "keys" / "stewards")
    for destination in ("second", "third"):
        cli("network", "move", destination, env=keys)
    shutil.rmtree(cli.base / "second")
    cli.tick_all()
    shutil.rmtree(cli.share)
    assert cli("network", "show", "--json", env=keys).json["unmoved_members"] == []


@pytest.mark.parametrize("writes", range(6))
def test_interrupted_move_is_completed_by_repeating_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    network = FolderNetwork(tmp_path, ("core",))
    new = tmp_path / "new"
    real_write = FolderShare.write
    remaining = list(range(writes))

    def write_or_crash(share: FolderShare, path: str, data: bytes) -> None:
        if not remaining:
            raise Killed
        remaining.pop()
        real_write(share, path, data)

    with monkeypatch.context() as patch:
        patch.setattr(FolderShare, "write", write_or_crash)
        with pytest.raises(Killed):
            move_network(network.signing(), str(new))
    move_network(network.signing(), str(new))
    # The peer must learn of the move from the old folder.
    shutil.rmtree(Path(network.home, "stewards"))
    network.tick("core")
    network.close()
    assert (new / "peers" / "core" / "heartbeat.json").exists()


@pytest.mark.integration
def test_peer_with_malformed_heartbeat_is_not_counted_as_moved_to_the_new_folder(
    cli: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli("network", "move", "new")
    monkeypatch.setattr(
        "peer.bus.delivery.write_heartbeat.get_heartbeat_heads", lambda peer: ({}, {"signed": 1})
    )
    cli.tick_all()
    assert list_unmoved(cli) == ["core", "librarian", "scout"]
