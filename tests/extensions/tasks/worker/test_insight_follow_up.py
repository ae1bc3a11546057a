"""The further turn for an agent whose program reports no tool call to the worker."""

from __future__ import annotations

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.extensions.engines.base.transcript import EntryKind, TranscriptEntry
from peer.extensions.memory.selection.situation import Situation
from peer.extensions.tasks.worker import tool_insights
from peer.kernel.mail.send import build_insight, send_items
from peer.knowledge.insights.relevance import build_scope
from tests.support.network import make_network


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("is_repaired", [False, True])
def test_further_turn_covers_only_changed_files_and_unrepaired_failures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_changed: bool, is_repaired: bool
) -> None:
    """TRIGGER-4."""
    peer = make_network("core").peers["core"]
    notes = ("ledger.py has a TEMPLATE.", "On `database is locked`, set SHOP_DB.")
    send_items(peer, ["all"], [build_insight(note, (), 0.5) for note in notes])
    situation = Situation(build_scope(peer, None), "task")
    monkeypatch.setattr(tool_insights, "build_task_situation", lambda attempt: situation)
    monkeypatch.setattr(tool_insights, "record_shown_insights", Mock())
    insights = tool_insights.TaskInsights(Mock(peer=peer, workdir=str(tmp_path)))
    (tmp_path / "ledger.py").touch()
    modified_s = peer.clock.wall_ms() / 1000 + (5 if is_changed else -5)
    os.utime(tmp_path / "ledger.py", (modified_s, modified_s))

    def run(kind: EntryKind, output: str) -> None:
        call = TranscriptEntry("call", "command: python ledger.py", "1", "shell")
        insights.track([call, TranscriptEntry(kind, output, "1")])

    run("error", "database is locked")
    if is_repaired:
        run("result", "ok")
    prompt = insights.take_follow_up()
    assert ("TEMPLATE" in prompt, "SHOP_DB" in prompt) == (is_changed, not is_repaired)
    run("error", "database is locked")
    assert not insights.take_follow_up()
