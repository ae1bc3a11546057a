"""The dashboard's forms and figures for tasks."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.task_paths import LOG
from peer.interfaces.api.peer import Peer
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli
from tests.support.web_client import (
    WebClient,
    fill_decision,
    make_dashboard_network,
)


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_dashboard_network(tmp_path)


@pytest.fixture
def kay(cli: PeerCli) -> WebClient:
    return WebClient(cli).log_in()


def get_task_state(cli: PeerCli, task_id: str) -> str:
    return str(cli("task", "show", task_id, "--as", "kay", "--json").json["state"])


@pytest.mark.integration
def test_task_forms_submit_accept_stop_and_retry_a_task(cli: PeerCli, kay: WebClient) -> None:
    assert 'id="work"' not in kay.get("/")
    page = kay.get("/requests")
    form_id = kay.find_form_id(page, "/do")
    for _ in range(2):  # Simulate a double click.
        body = kay.post("/do", form=form_id, text="echo once")
        assert "The task was added." in body
    assert len(cli("task", "list", "--as", "kay", "--all", "--json").json) == 1
    task = cli("do", "--as", "kay", "--review", "--json", "echo <b>hello</b>").json
    cli("work", "--as", "kay", env={"PEER_WORK_SLOTS": "1"})
    assert "1 item needs your attention" in kay.get("/")
    page = kay.get(f"/tasks/{task['id']}")
    assert "&lt;b&gt;hello&lt;/b&gt;" in page
    assert "/accept" in page
    kay.post(f"/tasks/{task['id']}/accept", 303, form="a", **fill_decision(page))
    assert get_task_state(cli, task["id"]) == "done"
    assert 'id="work"' in kay.get("/")
    kay.post(f"/tasks/{task['id']}/accept", 400, form="b", **fill_decision(page))
    cli("do", "--as", "kay", "--every", "0 7 1 1 *", "sleep 600 seconds")
    later = cli("task", "list", "--as", "kay", "--json").json[0]["id"]
    kay.post(f"/tasks/{later}/cancel", form="d")
    assert get_task_state(cli, later) == "cancelled"
    kay.post(f"/tasks/{later}/retry", form="e")
    assert get_task_state(cli, later) == "scheduled"
    kay.post(f"/tasks/{later}/cancel", form="f")
    assert "echo" in kay.get("/requests?view=finished")
    assert "$0.00 today" in kay.get("/spending")
    page = kay.post("/do", 403, form="g", text="an agent would have to do this")
    assert ('data-field="target"' in page, "no engine is available" in page) == (True, True)


@pytest.mark.costly
def test_spending_total_counts_a_task_with_several_labels_once(
    cli: PeerCli, kay: WebClient
) -> None:
    with Peer.open(name="kay", home=str(cli.home)) as peer:
        now_ms = peer.local.clock.wall_ms()
        options = TaskOptions(labels=("docs", "urgent"))
        task = homes.add_task(peer.home, "a" * 26, "Write it.", now_ms, options)
        run_id = homes.start_run(peer.home, task, "claude", now_ms)
        homes.set_run_usage(peer.home, run_id, tokens=1_111, micro_usd=1)
    page = kay.get("/spending?by=label")
    assert ("1,111 tokens on all peers" in page, page.count('"num">1,111<')) == (True, 3)


@pytest.mark.costly
def test_long_log_opens_at_its_end_and_has_a_way_to_its_start(cli: PeerCli, kay: WebClient) -> None:
    task = cli("do", "--as", "kay", "--every", "0 7 1 1 *", "--json", "echo hello").json
    folder = Path(cli("task", "show", task["id"], "--as", "kay", "--json").json["folder"])
    folder.mkdir(parents=True, exist_ok=True)
    (folder / LOG).write_text("".join(f'"line {number}."\n' for number in range(20_000)))
    page = kay.get(f"/tasks/{task['id']}")
    assert ("line 19999." in page, 'rel="prev"' in page, len(page) < 150_000) == (True, True, True)
    assert "line 0." in kay.get(f"/tasks/{task['id']}?log=1")
    for body in (page, kay.get("/requests")):  # Both name the time of its start.
        assert not re.search(r"\d\d:\d\d UTC", body)
