"""Output that cannot be written changes neither what a command does, nor what a caller may think.

A full disk is `/dev/full`; a reader who went away is in `test_cli_faults.py`.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.cli.test_run import eventually
from tests.support import fork_server
from tests.support.peer_cli import CliResult, PeerCli, make_network

pytestmark = pytest.mark.skipif(not os.path.exists("/dev/full"), reason="there is no /dev/full")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def on_full_disk(peer: PeerCli, *words: str, streams: tuple[int, ...] = (1,)) -> CliResult:
    """Run a command whose output goes to a full disk."""
    done = fork_server.run_command(
        words, b"", peer.environment, peer.base, 60, full_disk_fds=streams
    )
    said = CliResult(done[0], done[1].decode(), done[2].decode())
    assert "Traceback" not in said.stderr, said.stderr
    return said


def test_a_message_that_went_is_never_called_a_failure(peer: PeerCli) -> None:
    """HOST-1: whoever was told that it failed would send it again."""
    said = on_full_disk(peer, "send", "--as", "core", "librarian", "pay the bill")
    blind = on_full_disk(peer, "send", "--as", "core", "librarian", "once", streams=(1, 2))
    assert (said.exit_code, blind.exit_code) == (0, 0)
    peer.tick_all()
    first, second = peer("inbox", "--as", "librarian", "--json").json
    assert (first["text"], second["text"]) == ("pay the bill", "once")
    assert f"No space left on device); it says: {first['id']}\n" in said.stderr


def test_what_nobody_saw_is_not_read(peer: PeerCli) -> None:
    """HOST-1."""
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    for words in (
        ("inbox", "--mark-read"),
        ("inbox", "--mark-read", "--json"),
        ("read", row["id"]),
    ):
        said = on_full_disk(peer, *words, "--as", "librarian")
        assert said.exit_code == 1
        assert said.stderr == "peer: stdout cannot be written (No space left on device)\n"
    # A descriptor that was closed before we began; the next file must not get its number.
    command = peer.build_argv("inbox", "--as", "librarian", "--mark-read")
    closed = subprocess.run(
        ["sh", "-c", '"$@" >&- 2>&- <&-', "sh", *command], env=peer.environment, timeout=60
    )
    assert closed.returncode == 1
    assert peer("inbox", "--as", "librarian", "--json").json == [row]


def test_a_full_log_keeps_nobody_from_the_tick(peer: PeerCli) -> None:
    before = {name: beat(peer, name) for name in ("core", "librarian", "scout")}
    assert on_full_disk(peer, "tick", "--all", streams=(1, 2)).exit_code == 0
    assert [name for name in before if beat(peer, name) == before[name]] == []


def test_a_resident_lives_on_without_its_log(peer: PeerCli) -> None:
    before = beat(peer, "core")
    with open("/dev/full", "wb") as full:
        resident = subprocess.Popen(
            peer.build_argv("run", "--as", "core", "--json"),
            stdout=full,
            stderr=full,
            env=peer.environment,
        )
    eventually(lambda: beat(peer, "core") != before)
    resident.terminate()
    assert resident.wait(60) == 0


def beat(peer: PeerCli, name: str) -> bytes:
    return (peer.share / "peers" / name / "heartbeat.json").read_bytes()


def test_who_has_left_or_moved_is_ticked_no_more(peer: PeerCli) -> None:
    """Else a schedule for all would fail at every tick, for ever."""
    peer("leave", "--as", "core")
    peer("export", "moved.peer", "--as", "scout")
    said = peer("tick", "--all", "--json")
    assert sorted(row["peer"] for row in said.json) == ["librarian"]
    assert said.stderr == ""
    peer("tick", "--as", "core", code=6)
