"""Reading the output of a task's child process."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from peer.home.processes.child_process import TaskProcess

pytestmark = pytest.mark.integration


def test_output_printed_just_before_exit_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = "sleep 0.3; echo the answer"
    program = TaskProcess(["sh", "-c", script], str(tmp_path), dict(os.environ), lock_fd=None)
    # The process prints and exits between the read timeout and the check for its exit.
    monkeypatch.setattr(program._process, "poll", program._process.wait)
    assert "the answer" in list(program.read_lines(idle_s=0.1))
    program.stop()
