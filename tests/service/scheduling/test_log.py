"""The log of scheduled ticks stays small, even while a scheduler appends to it."""

from __future__ import annotations

from pathlib import Path

from peer.service.scheduling.service import LOG_FILE
from peer.service.tick import scheduled


def test_trimming_the_log_keeps_newest_lines_and_an_open_writer_can_continue(
    tmp_path: Path,
) -> None:
    file = tmp_path / LOG_FILE
    with file.open("a") as writer:
        for number in range(100_000):
            writer.write(f"core  beat {number}\n")
        writer.flush()
        full_text = file.read_text()
        assert len(full_text) > scheduled.MAX_LOG_BYTES
        scheduled.trim_log(str(tmp_path))
        trimmed = file.read_text()
        assert scheduled.RETAINED_BYTES - 100 < len(trimmed) <= scheduled.RETAINED_BYTES
        assert full_text.endswith("\n" + trimmed)
        writer.write("core  beat next\n")
        writer.flush()
        assert file.read_text() == trimmed + "core  beat next\n"
        scheduled.trim_log(str(tmp_path))
        assert file.read_text() == trimmed + "core  beat next\n"


def test_trimming_ignores_a_log_that_is_missing_or_is_a_directory(tmp_path: Path) -> None:
    scheduled.trim_log(str(tmp_path))
    assert not list(tmp_path.iterdir())
    (tmp_path / LOG_FILE).mkdir()
    scheduled.trim_log(str(tmp_path))
