"""The processes that ticks start on a machine without the service."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.service.tick import channels as jobs
from tests.support.agent_machines import create_laptop
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json

pytestmark = pytest.mark.integration

SECRET = "copper-key"


def test_answer_is_sent_and_retried_without_a_further_tick(tmp_path: Path) -> None:
    """NOTIFY-10."""
    with pytest.MonkeyPatch.context() as patch:
        laptop = create_laptop(tmp_path, patch)
        laptop.add_agent("books", "--run", "echo ANSWER")
    statuses = [503]
    with serve_json(lambda _: (statuses.pop() if statuses else 200, {})) as (url, requests):
        laptop("config", "set", "notify.urls", url)
        laptop("send", "books", "What is our margin?", "--kind", "question")
        laptop("tick", "--as", "books")
        wait_until(lambda: sum("ANSWER" in request["text"] for request in requests) == 2)


def test_only_a_successful_tick_pings_and_the_url_is_never_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """NOTIFY-13."""

    def has_problem() -> bool:
        items = laptop("status", "--json").json["action_items"]
        return any(item["kind"] == "ping" for item in items)

    laptop = create_laptop(tmp_path, monkeypatch)
    pages: dict[str, dict[str, object]] = {"/other": {}}
    with serve_json(lambda _: (500, {}), pages) as (url, _):
        results = [laptop("config", "set", "ping.success", f"{url}/{SECRET}"), laptop("tick")]
        wait_until(has_problem)
        results += [laptop("config", "show"), laptop("status")]
        assert SECRET not in str([(result.stdout, result.stderr) for result in results])
        pages[f"/{SECRET}"] = {}
        laptop("tick")
        wait_until(lambda: not has_problem())
    starts: list[object] = []
    monkeypatch.setattr(jobs, "_start_module", lambda *arguments: starts.append(arguments))
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop("tick")
    Path(laptop.share).rename(tmp_path / "unmounted")
    laptop("tick", code=5)
    assert len(starts) == 1
