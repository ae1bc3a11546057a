"""The log of scheduled ticks stays small, also while a scheduler appends to it."""

from __future__ import annotations

from pathlib import Path

from peer.scheduling import log


def test_the_newest_half_stays_and_appending_goes_on(tmp_path: Path) -> None:
    file = tmp_path / log.LOG_FILE_NAME
    with file.open("a") as appending:
        for number in range(100_000):
            appending.write(f"core  beat {number}\n")
        appending.flush()
        whole = file.read_text()
        assert len(whole) > log.MAX_LOG_BYTES
        log.trim_log(str(tmp_path))
        kept = file.read_text()
        assert log.RETAINED_BYTES - 100 < len(kept) <= log.RETAINED_BYTES
        assert whole.endswith("\n" + kept)
        appending.write("core  beat next\n")
        appending.flush()
        assert file.read_text() == kept + "core  beat next\n"
        log.trim_log(str(tmp_path))
        assert file.read_text() == kept + "core  beat next\n"


def test_a_log_that_is_not_there_or_no_file_is_no_fault(tmp_path: Path) -> None:
    log.trim_log(str(tmp_path))
    assert not list(tmp_path.iterdir())
    (tmp_path / log.LOG_FILE_NAME).mkdir()
    log.trim_log(str(tmp_path))
