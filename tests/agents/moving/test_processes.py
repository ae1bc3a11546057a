"""A real service stops a running turn for a move, and the other machine repeats it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.agent_machines import create_laptop
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess

pytestmark = [pytest.mark.integration, pytest.mark.posix]

COMMAND = "if [ -e draft ]; then cat draft; else echo half done >draft; sleep 100; fi"


def test_turn_that_is_running_continues_with_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-12."""
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    server.add_agent("books", "--run", COMMAND)
    laptop("member", "admit", "books")
    server("tick")
    laptop("send", "books", "How far?", "--kind", "question")
    with ChildProcess(server.build_argv("run"), env=server.environment):
        wait_until((server.base / "books/draft").exists)
        moved = laptop("agent", "move", "books", "books", "--yes", "--json").json
        assert moved["copy"]["is_final"]
        inbox = wait_until(lambda: laptop("inbox", "--json").json)
    assert [message["text"] for message in inbox] == ["half done"]
    log = laptop("agent", "log", "books", "--json").json
    assert [turn["outcome"] for turn in log] == ["failed", "done"]
