"""The modules that the views of tasks import."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.support.agent_machines import create_laptop
from tests.support.imports import list_imports
from tests.support.tasks.git_repositories import RepositoryPeer

NEVER_FOR_VIEWS = {
    "pydantic_core",
    "peer.engines.selection.ranking",
    "tomlkit",
    "peer.coding.forge.clients.connection",
    "peer.bus.mail.send",
    "peer.engines.sandbox.launch",
    "peer.membership.stewards.signing",
    "peer.coding.tasks.lifecycle.transitions",
    "peer.coding.tasks.lifecycle.updates",
    "peer.coding.code.merging.refresh",
    "peer.coding.tasks.repository.repo_config",
    "peer.service.tick.phases",
}


@pytest.mark.integration
def test_status_and_task_list_do_not_import_the_code_that_runs_tasks(tmp_path: Path) -> None:
    """Each of these modules brings in dozens of others."""
    shop = RepositoryPeer(tmp_path)
    with closing(shop.peer.home):
        shop.add_task()
        shop.run_until_idle("echo right > price.txt")
    shop.cli("status", "--as", "core")  # Leave no new heartbeats or refs to read.
    shop.cli("task", "list", "--as", "core")
    assert not list_imports(shop.cli, "status", "--as", "core") & NEVER_FOR_VIEWS
    loaded = list_imports(shop.cli, "task", "list", "--as", "core")
    assert not loaded & {
        *NEVER_FOR_VIEWS,
        "peer.bus.delivery.receive",
        "peer.bus.delivery.spending",
    }


@pytest.mark.integration
def test_idle_tick_that_lists_tasks_imports_no_code_about_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop.invite("server", "--mine")
    laptop("do", "noop", "--no-repo", "--every", "30d")
    laptop("tick")
    imported = list_imports(laptop, "tick")
    assert "peer.agents.requests.listings" in imported
    assert not imported & {"peer.agents.request_summaries", "peer.agents.assignments.steps"}
