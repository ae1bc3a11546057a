"""`peer report`: the night on one screen, and at an address."""

from __future__ import annotations

from pathlib import Path

from peer.core import settings
from peer.storage.task_options import TaskOptions
from peer.tasks import submit
from peer.worker.loop import run_slot
from peer.worker.methods import make_task_runner
from tests.integrations.test_mcp_task_tools import opened
from tests.support.json_server import serve_json
from tests.support.peer_cli import make_network, run_on_terminal
from tests.support.task_network import make_governed_network


def test_a_steward_reads_what_the_peers_of_his_home_did_within_80_columns(tmp_path: Path) -> None:
    typist = make_network(tmp_path)
    typist.add_steward_mailbox()
    with opened(typist, "core") as core:
        for number in range(10):
            submit.add_task(core, f"echo {number} " + "many words " * 30)
        task = submit.add_task(core, "echo look", options=TaskOptions(review=True))
        run_slot(core, 0, make_task_runner(0))
    said = run_on_terminal(typist, ["report", "--as", "kay"], 80)
    assert "10 tasks were done.\n1 thing needs you." in said
    assert "2 earlier: `peer tasks --all --as core`" in said
    assert f"`peer task accept {task.id[:8]} --as core`" in said
    assert max(map(len, said.splitlines())) <= 80
    assert "no task was done" in typist("report", "--as", "scout").stdout
    typist("report", "--hours", "nan", "--as", "kay", code=2)


def test_reports_that_were_stopped_can_be_asked_for_again(tmp_path: Path) -> None:
    typist = make_network(tmp_path)
    words = ("report", "--every", "0 7 29 2 *", "--as", "core", "--json")
    typist("task", "stop", typist(*words).json["id"], "--as", "core")
    assert typist(*words).json["state"] == "scheduled"


def test_an_address_gets_it_also_after_it_was_away() -> None:
    network = make_governed_network()
    answers = [503, 200]
    core = network.peers["core"]
    with serve_json(lambda body: (answers.pop(0), {})) as (url, asked):
        core.settings = settings.build_settings({"report.url": url})
        submit.add_task(core, "echo copper")
        submit.add_task(core, "the last 100 hours", method="report")
        for _ in range(3):
            run_slot(core, 0, make_task_runner(0))
            network.clock.advance(48 * 3_600_000)
    assert ["| copper" in one["text"] for one in asked] == [True, True]
