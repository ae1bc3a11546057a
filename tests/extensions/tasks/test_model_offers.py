"""The model that is named for a task before another peer runs it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.extensions.tasks.dispatch.model_offers import select_offered_model
from peer.extensions.tasks.formatting.equipment import describe_model
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.submission.prepare import prepare_tasks
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.views.tasks import summarize_task
from peer.kernel.base.config import settings
from tests.support.agents.stub_programs import install_programs
from tests.support.tasks.network import make_squad_network


def test_remote_task_names_the_models_that_its_workers_advertise(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", install_programs(tmp_path / "bin", "claude", "codex"))
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path))
    (tmp_path / "settings.json").write_text('{"model": "sonnet"}')
    network = make_squad_network("core", "scout", "librarian")
    network.peers["scout"].settings = settings.build_settings({})
    network.peers["librarian"].settings = settings.build_settings({"work.normal": "codex:gpt-x"})
    network.run_rounds(2)
    core = network.peers["core"]

    def add(**options: Any) -> TaskSummary:
        prepared = prepare_tasks(core, NewTask("count", options=TaskOptions(**options)), "script")
        return summarize_task(core, submit.submit_tasks(core, prepared).tasks[0])

    assert add(on="scout").model == "sonnet"
    assert add(on="scout", level="light").model == "haiku"
    assert add(on="scout", engine="codex").model is None
    assert add(on="librarian", engine="claude").model == "haiku"
    assert add(squad="dev", level="hard", engine="claude").model == "opus"
    mixed = add(squad="dev")
    assert (mixed.model, mixed.worker_models) == (None, {"scout": "sonnet", "librarian": "gpt-x"})
    assert "gpt-x" in describe_model(mixed)

    (tmp_path / "settings.json").write_text('{"model": "opus"}')
    network.run_rounds(2)
    assert add(on="scout").model == "opus"


@pytest.mark.parametrize("offer", ["", "normal:claude", "normal:claude:run `this`"])
def test_malformed_offer_names_no_model(offer: str) -> None:
    assert select_offered_model([offer], TaskOptions()) == ""
