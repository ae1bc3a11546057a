"""A submitter's view of tasks that another peer coordinates, from the question to the merge."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.coding import TASK_KINDS
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.repositories import repo, run_git
from tests.support.tasks.cli import open_local_peer

pytestmark = pytest.mark.integration

__all__ = ["repo"]

AGENT = """case $1 in
    *darker*) echo navy > colour; echo ok ;;
    *blue*) echo blue > colour; echo ok ;;
    *) echo '{"question": "Which colour?"}' ;;
esac
"""


def make_painter_network(tmp_path: Path, repo: Path) -> PeerCli:
    peer = make_network(tmp_path)
    peer("squad", "add", "dev", "core", "scout")
    (tmp_path / "agent.sh").write_text(AGENT)
    peer("config", "set", "engines.painter", f"sh {tmp_path}/agent.sh", "--as", "scout")
    peer("config", "set", "work.normal", "painter", "--as", "scout")
    run_git(repo, "config", "user.name", "Kay")
    run_git(repo, "config", "user.email", "kay@example.org")
    peer.tick_all()
    return peer


def test_remote_task_is_answered_returned_and_merged_by_its_submitter_alone(
    tmp_path: Path, repo: Path
) -> None:
    peer = make_painter_network(tmp_path, repo)

    def call(*arguments: str, name: str = "core") -> Any:
        return peer(*arguments, "--as", name, "--json").json

    def tick_until(condition: Callable[[Any], bool], name: str = "core") -> Any:
        def is_reached() -> bool:
            peer.tick_all()
            peer("work", "--as", "scout")
            return any(map(condition, call("task", "list", "--all", name=name)))

        wait_until(is_reached)
        return call("task", "show", task_id, name=name)

    def count_task_items(name: str) -> int:
        return sum(
            need["kind"] in TASK_KINDS
            for need in call("status", "report", name=name)["action_items"]
        )

    task = call("do", "--on", "scout", "--repo", str(repo), "Paint it")
    task_id = task["id"]
    assert (task["state"], task["submitter"], task["coordinator"]) == ("submitted", "core", "scout")
    absent = ("name", "worker", "question", "result", "commit")
    assert [task[name] for name in absent] == [None] * len(absent)

    assert tick_until(lambda task: task["state"] == "needs_input")["question"] == "Which colour?"
    assert (count_task_items("core"), count_task_items("scout")) == (1, 0)
    answered = call("task", "answer", task_id, "blue")
    assert (answered["state"], answered["pending_action"]) == ("needs_input", "answer")
    assert count_task_items("core") == 0

    first_commit = tick_until(lambda task: task["state"] == "done")["commit"]
    assert run_git(repo, "rev-parse", "peer/scout/main") == first_commit
    call("task", "reject", task_id, "darker")
    assert call("task", "merge")["merged"] == []

    task = tick_until(lambda task: task["state"] == "done" and task["commit"] != first_commit)
    attempts = [(attempt["worker"], attempt["outcome"]) for attempt in task["attempts"]]
    assert attempts == [("scout", "question"), ("scout", "landed"), ("scout", "landed")]
    assert [row["id"] for row in call("status", "report")["not_ready"]] == [task_id]
    assert call("status", "report")["outdated"] is None
    report = call("status", "report", name="scout")
    assert report["ready"] == report["not_ready"] == []
    call("task", "accept", task_id)
    assert call("task", "merge")["merged"] == [task_id]
    assert (repo / "colour").read_text() == "navy\n"
    assert call("task", "show", task_id)["merged"] is True
    events = tick_until(lambda task: task["merged"], name="scout")["events"]
    peer.tick_all()
    assert call("task", "show", task_id)["events"] == events
    assert {"question", "result", "landed", "rejected", "merged"} < {row["kind"] for row in events}


@pytest.mark.parametrize("command", ["status", "status attention", "task show {id}", "task diff"])
def test_first_command_after_waking_receives_the_results(tmp_path: Path, command: str) -> None:
    peer = make_network(tmp_path)
    peer("squad", "add", "dev", "core", "scout")
    peer.tick_all()
    task_id = peer("do", "--on", "scout", "noop", "--as", "core", "--json").json["id"]

    def is_done() -> bool:
        peer("tick", "--as", "scout")
        return bool(peer("status", "--as", "scout", "--json").json["tasks"].get("done"))

    wait_until(is_done)
    peer("tick", "--as", "scout")
    peer.run([*command.format(id=task_id).split(), "--as", "core"])
    with open_local_peer(peer, "core") as core:
        assert homes.get_task(core, task_id).state == "done"
