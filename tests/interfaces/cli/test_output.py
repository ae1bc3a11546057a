"""A failure to write output changes neither a command's effect nor what its exit code means.

A full disk is simulated with `/dev/full`. Broken pipes are tested in `test_errors.py`.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support import fork_server
from tests.support.peer_cli import CliResult, PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not os.path.exists("/dev/full"), reason="there is no /dev/full"),
]


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def run_on_full_disk(peer: PeerCli, *args: str, streams: tuple[int, ...] = (1,)) -> CliResult:
    """Run a command with the given standard descriptors redirected to a full disk."""
    outcome = fork_server.run_command(
        args, b"", peer.environment, peer.base, 60, full_disk_fds=streams
    )
    result = CliResult(outcome[0], outcome[1].decode(), outcome[2].decode())
    assert "Traceback" not in result.stderr, result.stderr
    return result


def test_send_succeeds_when_stdout_is_unwritable(peer: PeerCli) -> None:
    """HOST-1: a caller that saw a failure would send the message again."""
    result = run_on_full_disk(peer, "send", "--as", "core", "librarian", "pay the bill")
    silent_result = run_on_full_disk(
        peer, "send", "--as", "core", "librarian", "once", streams=(1, 2)
    )
    assert (result.exit_code, silent_result.exit_code) == (0, 0)
    peer.tick_all()
    first, second = peer("inbox", "--as", "librarian", "--json").json
    assert (first["text"], second["text"]) == ("pay the bill", "once")
    assert f"No space left on device); its output was: {first['id']}\n" in result.stderr


def test_message_stays_unread_when_stdout_is_unwritable(peer: PeerCli) -> None:
    """HOST-1."""
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    for args in (
        ("inbox", "--mark-read"),
        ("inbox", "--mark-read", "--json"),
        ("message", "show", row["id"]),
    ):
        result = run_on_full_disk(peer, *args, "--as", "librarian")
        assert result.exit_code == 1
        assert result.stderr == "peer: cannot write to stdout (No space left on device)\n"
    # The next opened file must not take the number of a closed standard descriptor.
    command = peer.build_argv("inbox", "--as", "librarian", "--mark-read")
    closed = subprocess.run(
        ["sh", "-c", '"$@" >&- 2>&- <&-', "sh", *command], env=peer.environment, timeout=60
    )
    assert closed.returncode == 1
    assert peer("inbox", "--as", "librarian", "--json").json == [row]


def test_tick_all_ticks_every_peer_when_output_is_unwritable(peer: PeerCli) -> None:
    before = {name: read_heartbeat(peer, name) for name in ("core", "librarian", "scout")}
    assert run_on_full_disk(peer, "tick", "--all", streams=(1, 2)).exit_code == 0
    assert [name for name in before if read_heartbeat(peer, name) == before[name]] == []


def test_daemon_keeps_running_when_output_is_unwritable(peer: PeerCli) -> None:
    before = read_heartbeat(peer, "core")
    with open("/dev/full", "wb") as full:
        daemon = ChildProcess(
            peer.build_argv("run", "--as", "core", "--json"),
            stdout=full,
            stderr=full,
            env=peer.environment,
        )
    wait_until(lambda: read_heartbeat(peer, "core") != before)
    daemon.terminate()
    assert daemon.wait(60) == 0


def read_heartbeat(peer: PeerCli, name: str) -> bytes:
    return (peer.share / "peers" / name / "heartbeat.json").read_bytes()


def test_tick_all_skips_peers_that_left(peer: PeerCli) -> None:
    """Otherwise a schedule for all peers would fail at every tick."""
    peer("member", "leave", "--as", "core")
    result = peer("tick", "--all", "--json")
    assert sorted(row["peer"] for row in result.json) == ["librarian", "scout"]
    assert result.stderr == ""
    peer("tick", "--as", "core", code=6)
