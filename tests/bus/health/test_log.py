"""Tests of the JSON log's format, rotation and tolerance of I/O errors."""

from __future__ import annotations

import json
import multiprocessing
import os
import re
import stat
from contextlib import suppress
from pathlib import Path

import pytest

from peer.bus.health import log
from peer.bus.health.log import FILE, FOLDER, PeerLog
from peer.home import lock
from tests.support.logs import read_log
from tests.support.network import FakeClock


@pytest.fixture(autouse=True)
def small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "MAX_FILE_BYTES", 16 * 1024)
    monkeypatch.setattr(log, "MAX_FILES", 3)


def open_log(folder: Path, clock: FakeClock | None = None) -> PeerLog:
    return PeerLog(str(folder), "core", clock or FakeClock())


def read_lines(folder: Path) -> list[str]:
    return (folder / FOLDER / FILE).read_text().splitlines()


def test_log_line_is_one_json_object_with_utc_time(tmp_path: Path) -> None:
    clock = FakeClock()
    clock.advance(250)
    open_log(tmp_path, clock=clock).write("warning", "problem", tick=7, text="a drive\nis slow")
    (line,) = read_lines(tmp_path)
    assert json.loads(line) == {
        "time": "2026-09-21T14:13:20.250Z",
        "level": "warning",
        "event": "problem",
        "peer": "core",
        "tick": 7,
        "text": "a drive\nis slow",
    }
    assert re.fullmatch(r"[\x20-\x7e]+", line)


def test_log_escapes_terminal_control_characters(tmp_path: Path) -> None:
    hostile_text = "\x1b[2J\x7f\x9b31m\u202e\ud800 ß"
    open_log(tmp_path).write("info", "tick", text=hostile_text)
    (line,) = read_lines(tmp_path)
    assert re.fullmatch(r"[\x20-\x7e]+", line)
    assert json.loads(line)["text"] == hostile_text


def test_log_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        open_log(tmp_path).write("info", "tick")
    finally:
        os.umask(before)
    assert stat.S_IMODE((tmp_path / FOLDER / FILE).stat().st_mode) == 0o600
    assert stat.S_IMODE((tmp_path / FOLDER).stat().st_mode) == 0o700


def test_log_truncates_long_values(tmp_path: Path) -> None:
    open_log(tmp_path).write("info", "tick", text="x" * 100_000)
    assert len(read_lines(tmp_path)[0]) < log.MAX_VALUE_CHARS + 200


def test_log_rotates_at_size_limit_and_drops_oldest_file(tmp_path: Path) -> None:
    peer_log = open_log(tmp_path)
    for number in range(400):
        peer_log.write("info", "tick", tick=number, text="x" * 400)
    names = sorted(file.name for file in (tmp_path / FOLDER).iterdir() if file.name != "lock")
    assert names == [FILE, f"{FILE}.1", f"{FILE}.2"]
    sizes = [(tmp_path / FOLDER / name).stat().st_size for name in names]
    assert all(size <= 16 * 1024 for size in sizes)
    assert min(sizes[1:]) > 15 * 1024
    entries = read_log(tmp_path)
    ticks = [entry["tick"] for entry in entries]
    assert ticks == list(range(ticks[0], 400))


@pytest.mark.parametrize("die_at", [0, 1])
def test_crash_during_log_rotation_loses_at_most_oldest_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, die_at: int
) -> None:
    peer_log = open_log(tmp_path)
    for number in range(75):
        peer_log.write("info", "tick", tick=number, text="x" * 400)
    before = [entry["tick"] for entry in read_log(tmp_path)]
    assert (tmp_path / FOLDER / f"{FILE}.2").exists()
    in_oldest = len((tmp_path / FOLDER / f"{FILE}.2").read_text().splitlines())
    replace = os.replace
    calls: list[str] = []

    class Crash(BaseException):
        pass

    def dying(source: str, target: str) -> None:
        if len(calls) == die_at:
            raise Crash
        calls.append(source)
        replace(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", dying)
        died_at = 75
        with suppress(Crash):
            while died_at < 150:
                peer_log.write("info", "tick", tick=died_at, text="x" * 400)
                died_at += 1
        assert died_at < 150
    retained = [entry["tick"] for entry in read_log(tmp_path)]
    assert retained == list(range(before[in_oldest if die_at else 0], died_at))
    # The next write rotates into the gap that the crash left.
    peer_log.write("info", "tick", tick=died_at, text="x" * 400)
    after = [entry["tick"] for entry in read_log(tmp_path)]
    assert after[-1] == died_at
    assert after[0] == before[in_oldest]


def test_log_is_not_rotated_while_another_process_holds_lock(tmp_path: Path) -> None:
    peer_log = open_log(tmp_path)
    (tmp_path / FOLDER).mkdir()
    with lock.try_acquire(str(tmp_path / FOLDER)):
        for _ in range(60):
            peer_log.write("info", "tick", text="x" * 400)
    assert len(read_lines(tmp_path)) == 60
    peer_log.write("info", "tick", text="x" * 400)
    assert len(read_lines(tmp_path)) == 1


def _write_many(folder: str, name: str, count: int) -> None:
    log.MAX_FILE_BYTES = 16 * 1024
    log.MAX_FILES = 100
    peer_log = PeerLog(folder, name, FakeClock())
    for number in range(count):
        peer_log.write("info", "tick", tick=number, text="y" * 300)


@pytest.mark.costly
def test_concurrent_log_writers_lose_no_line(tmp_path: Path) -> None:
    context = multiprocessing.get_context("spawn")
    writers = [
        context.Process(target=_write_many, args=(str(tmp_path), name, 400)) for name in ("a", "b")
    ]
    for writer in writers:
        writer.start()
    for writer in writers:
        writer.join(60)
    assert [writer.exitcode for writer in writers] == [0, 0]
    entries = read_log(tmp_path)
    assert len(list((tmp_path / FOLDER).iterdir())) > 5
    for name in ("a", "b"):
        ticks = sorted(entry["tick"] for entry in entries if entry["peer"] == name)
        assert ticks == list(range(400))


def test_truncated_log_line_does_not_corrupt_next_entry(tmp_path: Path) -> None:
    peer_log = open_log(tmp_path)
    peer_log.write("info", "tick", tick=1)
    path = tmp_path / FOLDER / FILE
    path.write_bytes(path.read_bytes() + b'{"time": "2026-')
    peer_log.write("info", "tick", tick=2)
    peer_log.write("info", "tick", tick=3)
    assert [entry["tick"] for entry in read_log(tmp_path)] == [1, 2, 3]


def test_log_entry_is_written_even_if_rotation_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def in_use(source: str, target: str) -> None:
        raise PermissionError(13, "the file is in use")

    monkeypatch.setattr(os, "replace", in_use)
    peer_log = open_log(tmp_path)
    for number in range(60):
        peer_log.write("info", "tick", tick=number, text="x" * 400)
    assert [entry["tick"] for entry in read_log(tmp_path)] == list(range(60))


def test_unwritable_log_raises_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int, data: bytes) -> int:
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", full)
        open_log(tmp_path).write("info", "tick")
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / FOLDER).write_text("a file where the folder belongs")
    open_log(tmp_path / "other").write("info", "tick")
    assert read_log(tmp_path / "other") == []
    assert read_log(tmp_path) == []


def test_logging_without_directory_is_a_no_op() -> None:
    PeerLog(None, "core", FakeClock()).write("error", "failure")


def test_log_does_not_bring_back_the_directory_of_a_removed_peer(tmp_path: Path) -> None:
    PeerLog(str(tmp_path / "removed"), "core", FakeClock()).write("info", "tick")
    assert not (tmp_path / "removed").exists()
