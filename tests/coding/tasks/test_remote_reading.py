"""The terminal and the dashboard of one machine show a task that another machine holds."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.policy.user_review import load_reviewed_commits
from tests.support.agent_machines import Machine, create_laptop
from tests.support.repositories import finish_with_output, repo
from tests.support.tasks.cli import add_script_engine
from tests.support.web_client import WebClient

__all__ = ["repo"]

pytestmark = [pytest.mark.posix, pytest.mark.integration]


def submit(server: Machine, repo: Path) -> str:
    server("config", "set", "work.sandbox", "off")
    script = finish_with_output("echo right > price.txt; echo 'Fixing it' >&2; echo Corrected.")
    add_script_engine(server, "stub", script)
    options = ("--repo", str(repo), "--on", "server", "--wait", "--json")
    return str(server("do", "Correct the price", *options).json["id"])


def test_laptop_reads_the_servers_task_but_neither_reviews_nor_merges_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, repo: Path
) -> None:
    """ORDER-4."""
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    task_id = submit(server, repo)
    server("tick")
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    monkeypatch.setattr("peer.interfaces.orders.CONFIRMATION_TIMEOUT_MS", 250)
    assert "server" in laptop("task", "diff", task_id[:8], code=4).stderr
    server("tick")
    assert "+right" in laptop("task", "diff", task_id[:8]).stdout
    for arguments in (("task", "log", task_id), ("task", "show", task_id)):
        laptop(*arguments, code=4)
    server("tick")
    assert "Fixing it" in laptop("task", "log", task_id).stdout
    shown = laptop("request", "show", task_id, "--json").json
    assert (shown["holder"], shown["result"].strip()) == ("server", "Corrected.")
    with server.open("server") as holder:
        assert load_reviewed_commits(holder) == {}
    for verb in ("merge", "accept", "fetch"):
        assert "server" in laptop("task", verb, task_id, code=2).stderr

    web = WebClient(laptop).log_in()
    assert "Corrected." in web.get(f"/requests/{task_id}")
    web.post("/run/task/reject", id=task_id, attempt="7", text="Too low.", next="/requests")
    server("tick")
    assert "refused" in laptop("request", "show", task_id).stdout


def test_task_is_not_read_over_an_unencrypted_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ORDER-4."""
    laptop = create_laptop(tmp_path, monkeypatch, "--no-encryption")
    server = laptop.invite("server", "--mine")
    task_id = server("do", "echo hello", "--on", "server", "--wait", "--json").json["id"]
    server("tick")
    assert "encrypted" in laptop("task", "log", task_id, code=2).stderr
