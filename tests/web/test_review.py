"""Tests of reviewing tasks in the dashboard: diffs, comments, transcripts, questions and plans."""

from __future__ import annotations

import json
import re

import pytest

from peer.tasks import launcher
from peer.tasks.transcript import append_transcript
from peer.web import highlight
from peer.worker.engines.claude import ClaudeEngine
from peer.worker.engines.codex import CodexEngine
from tests.support import homes
from tests.support.cli_tasks import claim_next_task
from tests.support.git_repositories import RepositoryPeer, shop
from tests.support.web_client import ParsedPage, WebClient

__all__ = ["shop"]

HOSTILE = "<img src=x onerror=alert(1)>"


@pytest.fixture
def web(shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch) -> WebClient:
    """Return a client whose forms start no background worker."""
    monkeypatch.setattr(launcher, "start_worker", lambda peer: False)
    return WebClient(shop.cli, "core").log_in()


def assert_is_inert(page: str) -> None:
    parsed = ParsedPage(page)
    assert parsed.active_content == []
    assert "img" not in parsed.tags
    assert HOSTILE in parsed.text
    assert not {"\x1b", "\u202e"} & set(page)


def test_review_page_shows_the_change_and_returns_line_comments(
    shop: RepositoryPeer, web: WebClient
) -> None:
    task = shop.add_task(review=True, check=f"echo first; echo '{HOSTILE}'")
    shop.run_worker(
        f"echo right > price.txt; printf 'import os  # {HOSTILE}\\033\u202e\\n' > '{HOSTILE}.py';"
        f" echo 'Done. {HOSTILE}'"
    )
    page = web.get(f"/tasks/{task.id}")
    assert_is_inert(page)
    text = ParsedPage(page).text
    assert all(part in text for part in ("price.txt", "wrong", "right", f"first\n{HOSTILE}"))
    assert '<span class="keyword">import</span>' in page
    assert "Done." in page.partition('id="transcript"')[2].partition('id="output"')[0]

    comment = {re.findall(r'data-comment="([\w-]+)"', page)[-1]: "Name the currency."}
    path = f"/tasks/{task.id}/return"
    assert "Name the currency." in web.post(path, 400, form="a", commit="stale", **comment)
    assert shop.reload(task).state == "review"
    web.post(path, 303, form="b", commit=shop.reload(task).code.saved, **comment)
    [note] = homes.list_task_notes(shop.peer, task)
    assert "\n| price.txt:1: right\nName the currency." in note.text


def test_code_stays_plain_if_highlighting_takes_too_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(highlight, "TIMEOUT_S", 0)
    assert highlight.highlight_snippets((("slow.py", ("pass",)),)) == [[[("", "pass")]]]


def test_transcript_pairs_parallel_tool_calls_with_their_results(
    shop: RepositoryPeer, web: WebClient
) -> None:
    task = shop.add_task()
    calls = [{"type": "tool_use", "id": name, "name": name} for name in ("A", "B")]
    results = [
        {"type": "tool_result", "tool_use_id": "B", "content": [{"text": f"second {HOSTILE}"}]},
        {"type": "tool_result", "tool_use_id": "A", "content": "first \ud800"},
    ]
    item = {"id": "C", "type": "command_execution", "command": "ls", "aggregated_output": "third"}
    events = [
        ClaudeEngine().parse_line(json.dumps({"type": kind, "message": {"content": blocks}}))
        for kind, blocks in (("assistant", calls), ("user", results))
    ] + [
        CodexEngine().parse_line(json.dumps({"type": kind, "item": item}))
        for kind in ("item.started", "item.completed")
    ]
    shop.get_task_dir(task).mkdir(parents=True, exist_ok=True)
    for event in events:
        append_transcript(str(shop.get_task_dir(task)), event.transcript)
    page = web.get(f"/tasks/{task.id}")
    assert_is_inert(page)
    steps = re.findall(r"<summary><b>(\w+)</b>.*?(first|second|third)", page, re.DOTALL)
    assert steps == [("A", "first"), ("B", "second"), ("shell", "third")]


def test_plan_page_shows_dependencies_and_a_question_can_be_answered(
    shop: RepositoryPeer, web: WebClient
) -> None:
    tasks = homes.add_plan_tasks(shop.peer, "night", {"parser": [], HOSTILE: ["parser"]})
    parser = claim_next_task(shop.peer)
    homes.apply_task_event(shop.peer, parser, "asked", 1, question=HOSTILE)
    assert 'href="/plans/night"' in web.get("/tasks")
    page = web.get("/plans/night")
    assert_is_inert(page)
    assert re.findall(r'href="/tasks/(\w+)" class="state-(\w+)"', page) == [
        (parser.id, "needs_input"),
        (tasks[HOSTILE].id, "waiting"),
    ]
    assert page.count('<path class="s-edge"') == 1
    web.get("/plans/unknown", 404)
    assert_is_inert(web.get(f"/tasks/{parser.id}"))
    web.post(f"/tasks/{parser.id}/answer", form="a", text="Use euros.")
    assert "Use euros." in homes.list_task_notes(shop.peer, parser)[-1].text


def test_task_form_submits_to_a_peer_or_a_squad(shop: RepositoryPeer, web: WebClient) -> None:
    shop.cli("squad", "add", "dev", "scout")
    shop.cli("tick", "--all")
    page = web.get("/tasks")
    for target, expected in (("peer:scout", ("scout", "")), ("squad:dev", ("", "dev"))):
        assert f'<option value="{target}">' in page
        web.post("/do", form=target, text="echo hello", target=target)
        task = homes.get_task(shop.peer, web.json("tasks")[0]["id"])
        assert (task.options.on, task.options.squad) == expected
