"""File locks, concurrent appends and files that another program has open."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from peer.home.storage.paths import write_private
from peer.platform.locks import is_locked, try_lock
from soma_protocol.errors import HomeError
from tests.support.processes import ChildProcess

_LOG_WRITER = """
import sys
from peer.home.clock import SystemClock
from peer.bus.health.log import PeerLog

log = PeerLog(sys.argv[1], sys.argv[2], SystemClock())
print(flush=True)
sys.stdin.read()
for number in range(500):
    log.write("error", "counted", number=number)
"""


def test_lock_excludes_others_at_any_file_position_and_leaves_content_readable(
    tmp_path: Path,
) -> None:
    path = tmp_path / "partial"
    with path.open("ab", buffering=0) as holder:
        assert try_lock(holder.fileno())
        holder.write(b"content")
        with path.open("ab") as rival:
            assert not try_lock(rival.fileno())
            assert is_locked(rival.fileno())
        assert path.read_bytes() == b"content"
    with path.open("ab") as successor:
        assert try_lock(successor.fileno())


def test_concurrent_checks_do_not_mistake_each_other_for_the_holder(tmp_path: Path) -> None:
    path = tmp_path / "lock"
    path.touch()
    with path.open("rb") as first, path.open("rb") as second:
        assert not is_locked(first.fileno())
        assert not is_locked(second.fileno())


@pytest.mark.integration
def test_concurrent_processes_lose_no_log_lines(tmp_path: Path) -> None:
    command = [sys.executable, "-c", _LOG_WRITER, str(tmp_path)]
    writers = [
        ChildProcess([*command, name], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for name in "abc"
    ]
    for writer in writers:
        assert writer.stdout is not None
        writer.stdout.readline()
        writer.stdout.close()
    for writer in writers:
        assert writer.stdin is not None
        writer.stdin.close()
    assert [writer.wait() for writer in writers] == [0, 0, 0]
    lines = filter(None, (tmp_path / "log" / "peer.jsonl").read_bytes().splitlines())
    assert len({(entry["peer"], entry["number"]) for entry in map(json.loads, lines)}) == 1_500


@pytest.mark.integration
@pytest.mark.windows
def test_open_file_is_replaced_only_if_its_reader_closes_it_in_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "settings.toml"
    path.write_bytes(b"old")
    with path.open("rb") as reader:
        with pytest.raises(HomeError):
            write_private(str(path), b"new")
        assert list(tmp_path.iterdir()) == [path]
        monkeypatch.setattr("time.sleep", lambda seconds: reader.close())
        write_private(str(path), b"new")
    assert path.read_bytes() == b"new"
