"""Programs that do tasks are heard to their last word."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.worker.process import TaskProcess


def test_what_a_program_says_as_it_ends_is_heard_on_a_busy_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    said = "sleep 0.3; echo the answer"
    program = TaskProcess(["sh", "-c", said], str(tmp_path), dict(os.environ), lock_fd=None)
    # Between "nothing has come" and "does it still run?" it speaks, and ends.
    monkeypatch.setattr(program._process, "poll", program._process.wait)
    assert "the answer" in list(program.read_lines(idle_s=0.1))
    program.stop()
