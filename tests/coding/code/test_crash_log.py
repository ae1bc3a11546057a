"""An unexpected exception in a worker appears in the log."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.commands import work
from tests.support.logs import read_log
from tests.support.peer_cli import make_network


def test_crash_of_the_merge_thread_and_its_worker_is_logged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli = make_network(tmp_path)
    monkeypatch.setattr(
        "peer.coding.tasks.worker.merge_thread.list_free_merge_queues", lambda _: ["queue"]
    )
    monkeypatch.setattr("peer.coding.code.queue.merge_queue.run_merge_queues", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        work.command.main(["--home", str(cli.home), "--as", "core"], standalone_mode=False)
    entries = read_log(str(cli.get_peer_dir("core")), "error")
    assert [entry["error"] for entry in entries] == ["ZeroDivisionError"] * 2
    assert "merge_thread.py" in entries[0]["traceback"]
    assert "ZeroDivisionError" in str(entries)
