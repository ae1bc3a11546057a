"""Delivery with real concurrent processes: parallel ticks and sends, kills and a hung share."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from peer.home.lock import try_acquire
from tests.support import homes
from tests.support.network import FIVE_PEERS, FolderNetwork, open_folder_peer, run_tick, send_note
from tests.support.processes import ChildProcess

ROOT = Path(__file__).parents[3]


def _start_driver(base: Path, *arguments: object) -> subprocess.Popen[str]:
    return ChildProcess(
        [sys.executable, "-m", "tests.support.process_driver", str(base), *map(str, arguments)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )


def _read_results(process: subprocess.Popen[str], code: int = 0) -> list[dict[str, object]]:
    stdout, stderr = process.communicate(timeout=60)
    assert process.returncode == code, stderr
    return [json.loads(line) for line in stdout.splitlines() if line.endswith("}")]


def _run_until_consistent(
    base: Path, names: tuple[str, ...], rounds: int = 4
) -> dict[str, list[str]]:
    """Tick all peers, check that they are consistent, and return each one's processed texts."""
    peers = [open_folder_peer(base, name) for name in names]
    try:
        for _ in range(rounds):
            for peer in peers:
                assert run_tick(peer).state == "idle"
        for peer in peers:
            assert homes.list_problems(peer) == []
            assert homes.list_quarantined(peer) == []
            for seqs in homes.list_stream_seqs(peer):
                assert seqs == list(range(1, len(seqs) + 1))
            for other in peers:
                assert homes.count_open_pages(peer, other.address) == 0
        return {peer.name: homes.list_processed_texts(peer) for peer in peers}
    finally:
        for peer in peers:
            peer.home.close()


@pytest.mark.integration
def test_concurrent_tick_reports_busy_and_does_nothing(tmp_path: Path) -> None:
    """TICK-1."""
    network = FolderNetwork(tmp_path)
    core, scout = (network.peers[name] for name in network.names)
    send_note(core, "scout", "one")
    heartbeat_file = Path(network.share, "peers/scout/heartbeat.json")
    with try_acquire(scout.folder) as has_lock:
        assert has_lock
        report = run_tick(scout)
        assert (report.state, report.received, report.seq) == ("busy", 0, 0)
        other = open_folder_peer(tmp_path, "scout")
        assert run_tick(other).state == "busy"
        [result] = _read_results(_start_driver(tmp_path, "ticks", "scout", 1))
        assert result["state"] == "busy"
        assert not heartbeat_file.exists()
        send_note(other, "core", "sending is not locked")
        other.home.close()
    assert run_tick(scout).state == "idle"
    assert homes.list_processed_texts(scout) == ["core: one"]
    network.close()


@pytest.mark.integration
def test_killed_process_releases_the_tick_lock(tmp_path: Path) -> None:
    """TICK-1, TICK-2."""
    network = FolderNetwork(tmp_path)
    network.close()
    process = _start_driver(tmp_path, "ticks", "scout", 10_000)
    assert process.stdout is not None
    process.stdout.readline()
    process.send_signal(signal.SIGKILL)
    process.communicate()
    scout = network.open("scout")
    assert run_tick(scout).state == "idle"
    network.close()


@pytest.mark.integration
def test_concurrent_sends_and_ticks_of_one_identity_deliver_everything_once(tmp_path: Path) -> None:
    """TICK-1, EPOCH-2."""
    names = ("core", "scout", "smith")
    network = FolderNetwork(tmp_path, names)
    network.run_rounds()
    network.close()
    processes = [
        _start_driver(tmp_path, "ticks", "core", 25),
        _start_driver(tmp_path, "send", "core", "scout", 100, 12),
        _start_driver(tmp_path, "send", "core", "scout,smith", 200, 12),
        _start_driver(tmp_path, "send", "core", "all", 300, 12),
        _start_driver(tmp_path, "ticks", "scout", 25),
    ]
    results = [_read_results(process) for process in processes]
    assert {line["state"] for line in results[0] + results[4]} == {"idle"}
    processed = _run_until_consistent(tmp_path, names)
    numbers = [*range(100, 112), *range(200, 212), *range(300, 312)]
    assert processed["scout"] == [f"core: {number}" for number in numbers]
    assert processed["smith"] == [f"core: {number}" for number in numbers if number >= 200]


@pytest.mark.slow
def test_five_peers_in_parallel_processes_receive_every_message_once(tmp_path: Path) -> None:
    """TICK-1, STREAM-6, TICK-2."""
    network = FolderNetwork(tmp_path, FIVE_PEERS)
    network.run_rounds()
    network.close()
    processes = []
    for number, name in enumerate(FIVE_PEERS):
        others = ",".join(other for other in FIVE_PEERS if other != name)
        processes.append(_start_driver(tmp_path, "send", name, others, 100 * number, 6))
        processes.append(_start_driver(tmp_path, "ticks", name, 12))
    for process in processes:
        _read_results(process)
    processed = _run_until_consistent(tmp_path, FIVE_PEERS)
    for name in FIVE_PEERS:
        assert processed[name] == sorted(
            f"{author}: {number}"
            for index, author in enumerate(FIVE_PEERS)
            if author != name
            for number in range(100 * index, 100 * index + 6)
        )


@pytest.mark.integration
def test_messages_reported_as_sent_arrive_after_the_sender_is_killed(tmp_path: Path) -> None:
    """SEND-1, SEND-2."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    network.close()
    reported: set[str] = set()
    for turn in range(4):
        process = _start_driver(tmp_path, "send", "core", "scout", 1_000 * turn, 1_000)
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(3 + 2 * turn)]
        process.send_signal(signal.SIGKILL)
        rest, _ = process.communicate(timeout=10)
        for line in [*lines, *rest.splitlines()]:
            if line.strip().endswith("}"):
                reported |= set(json.loads(line)["ids"])
    assert len(reported) >= 24
    _run_until_consistent(tmp_path, ("core", "scout"))
    scout = open_folder_peer(tmp_path, "scout")
    processed_ids = {item.id for item in homes.list_received(scout) if item.processed}
    scout.home.close()
    assert reported <= processed_ids


@pytest.mark.integration
def test_hung_shared_folder_makes_the_tick_exit_with_code_5(tmp_path: Path) -> None:
    """TICK-5."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    send_note(network.peers["scout"], "core", "one")
    network.close()
    process = _start_driver(tmp_path, "stall")
    stdout, stderr = process.communicate(timeout=30)
    assert process.returncode == 5, stderr
    assert stdout == ""
    assert "has not responded" in stderr
    assert _run_until_consistent(tmp_path, ("core", "scout"))["core"] == ["scout: one"]


def test_leftover_temporary_files_are_ignored(tmp_path: Path) -> None:
    """TICK-2."""
    network = FolderNetwork(tmp_path)
    network.run_rounds()
    send_note(network.peers["core"], "scout", "one")
    for folder in ("", "charter", "orders", "peers/scout", "peers/scout/inbox", "peers/core"):
        for name in (".core.abc", ".nfs0000", ".stfolder", ".syncthing.x.tmp"):
            Path(network.share, folder, name).write_bytes(b"half")
    Path(network.share, "peers/scout/inbox/~syncthing~x.tmp").write_bytes(b"half")
    network.run_rounds(2)
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]
    assert homes.list_quarantined(network.peers["scout"]) == []
    network.close()
