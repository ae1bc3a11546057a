"""A turn that was killed before the upgrade from version 0.5 is cleaned up after it."""

from __future__ import annotations

import json
from pathlib import Path

from peer.agents.runner.protection import restore_directory


def test_record_without_a_baseline_removes_only_the_placeholders(tmp_path: Path) -> None:
    (directory := tmp_path.resolve() / "agent").mkdir()
    (placeholder := directory / "HEARTBEAT.md").touch()
    (own := directory / ".envrc").write_text("export A=1")
    record = [[str(placeholder)], {str(directory): [str(own)]}, {}]
    (tmp_path / "protection.json").write_text(json.dumps(record))
    restore_directory(str(tmp_path))
    assert [*directory.iterdir()] == [own]
