"""Tests for ticking a bridge's two identities together in a real home."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from queue import Queue
from threading import Event
from typing import Any

import pytest

from peer import Peer
from peer.home import local_peer, lock
from peer.home.shared_folder import WatchdogShare
from peer.home.tick_report import TickReport
from peer.service.daemon.bootstrap import run_daemon
from peer.service.daemon.waiter import EventWaiter
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.links import ClusterCli, link_clusters

pytestmark = pytest.mark.integration


@pytest.fixture
def plant(tmp_path: Path) -> ClusterCli:
    return ClusterCli(tmp_path / "plant").create_cluster("plant", "pia")


@pytest.fixture
def lab(tmp_path: Path, plant: ClusterCli) -> ClusterCli:
    """Return the home of the bridge, whose identities are `gate@lab` and `lab@plant`."""
    side = ClusterCli(tmp_path / "lab").create_cluster("lab", "kay")
    side("join", str(side.share), "--name", "gate")
    side("member", "admit", "gate")
    link_clusters(side, plant, "--as", "gate")
    side("tick", "--as", "gate")
    return side


def read_texts(side: ClusterCli, name: str) -> list[str]:
    """Tick a peer and return the texts in its inbox."""
    side("tick", "--as", name)
    return [message["text"] for message in side("inbox", "--as", name, "--json").json]


@pytest.mark.parametrize("arguments", ["--as gate", "--as lab", "--all"])
def test_one_tick_command_forwards_in_both_directions(
    lab: ClusterCli, plant: ClusterCli, arguments: str
) -> None:
    lab("send", "pia@plant", "fire", "--as", "kay")
    plant("send", "kay@lab", "flood")
    reports = lab("tick", *arguments.split(), "--json").json
    assert "fire" in read_texts(plant, "pia")
    assert "flood" in read_texts(lab, "kay")
    if arguments == "--all":
        assert all(report["received"] for report in reports if report["peer"] != "kay")


@pytest.mark.parametrize("other_lock", [lock.DAEMON_LOCK, lock.WEB_LOCK])
def test_daemon_forwards_on_arrival_whether_or_not_the_other_identity_has_one(
    lab: ClusterCli, plant: ClusterCli, other_lock: str
) -> None:
    stop = Event()
    reports = Queue[TickReport]()

    def emit(event: str, **fields: Any) -> None:
        if event == "tick":
            reports.put(TickReport.from_json(fields["report"]))

    def serve() -> None:
        with Peer.open(home=str(lab.home), name="gate") as gate:
            peer = gate.local
            peer.raw_share = share = WatchdogShare(peer.raw_share, peer.clock)
            with lock.try_acquire(peer.folder, lock.DAEMON_LOCK):
                run_daemon(peer, share, EventWaiter(), stop.is_set, emit)

    with (
        Peer.open(home=str(lab.home), name="lab") as other,
        lock.try_acquire(other.folder, other_lock),
        ThreadPoolExecutor() as pool,
    ):
        daemon = pool.submit(serve)
        try:
            reports.get(timeout=120)
            lab("send", "pia@plant", "hello", "--as", "kay")
            while not reports.get(timeout=120).received:
                pass
        finally:
            stop.set()
        daemon.result()
    assert "hello" in read_texts(plant, "pia")


def test_missing_folder_of_the_linked_cluster_does_not_fail_the_tick(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    plant.share.rename(plant.share.with_name("unplugged"))
    assert lab("tick", "--as", "gate", "--json").json["problems"] == []


def test_reply_to_a_message_from_another_cluster_reaches_its_author(
    lab: ClusterCli, plant: ClusterCli
) -> None:
    message_id = plant("send", "kay@lab", "flood").stdout.strip()
    lab("tick", "--as", "gate")
    lab("tick", "--as", "kay")
    lab("message", "reply", message_id, "do you need help?", "--as", "kay")
    lab("tick", "--as", "gate")
    assert "do you need help?" in read_texts(plant, "pia")


@pytest.mark.parametrize("pattern", ["*.db", "*key*", "*.json"])
def test_damaged_linked_identity_does_not_fail_the_tick(lab: ClusterCli, pattern: str) -> None:
    with Peer.open(home=str(lab.home), name="lab") as other:
        paths = [path for path in Path(other.folder).rglob(pattern) if path.is_file()]
        assert paths
    for path in paths:
        path.write_bytes(b"\xff" * 5_000)
    lab("send", "gate", "hello", "--as", "kay")
    assert "hello" in read_texts(lab, "gate")


@pytest.mark.parametrize("damage", ["garbage", "directory", "file"])
def test_vandalized_linked_folder_does_not_fail_the_tick(
    lab: ClusterCli, plant: ClusterCli, damage: str
) -> None:
    for path in sorted(plant.share.glob("*/**/*"), reverse=True):
        if path.is_file() and damage == "garbage":
            path.write_bytes(b"[" * 5_000)
        elif path.is_file() and damage == "directory":
            path.unlink()
            path.mkdir()
        elif path.is_dir() and damage == "file":
            shutil.rmtree(path)
            path.touch()
    lab("message", "alert", "fire", "--severity", "critical", "--as", "kay")
    lab("send", "gate", "hello", "--as", "kay")
    assert "hello" in read_texts(lab, "gate")


def test_invalid_settings_of_the_linked_identity_do_not_fail_the_tick(lab: ClusterCli) -> None:
    lab("config", "set", "run.poll_s", "5", "--as", "lab")
    [path] = lab.home.glob("peers/lab.*/*.toml")
    path.write_bytes(b"[")
    assert lab("tick", "--as", "gate", "--json").json["problems"]


def test_linked_folder_that_hangs_after_its_marker_does_not_block_the_tick(
    lab: ClusterCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    thawed = Event()
    waited_out = Event()

    def freeze(seconds: float) -> None:
        if not waited_out.is_set() and not thawed.wait(seconds):
            waited_out.set()

    def open_hanging(*args: Any, **options: Any) -> local_peer.LocalPeer:
        remote = local_peer.open_peer(*args, **options)
        fault = Fault(name="slow", op="names", seconds=60)
        remote.raw_share = FaultyShare(remote.raw_share, [fault], sleep=freeze)
        return remote

    monkeypatch.setattr("peer.knowledge.gossip.link.open_peer", open_hanging)
    monkeypatch.setattr("peer.knowledge.gossip.link.MAX_REFRESH_MS", 200)
    with Peer.open(home=str(lab.home), name="gate") as gate:
        gate.tick()
    thawed.set()
    assert not waited_out.is_set()
