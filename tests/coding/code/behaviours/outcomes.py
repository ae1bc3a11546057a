"""Assert the morning's view of a result, using only the user's commands."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

from tests.coding.code.behaviours.catalog import Behaviour
from tests.support.peer_cli import PeerCli
from tests.support.repositories import run_git


def assert_held(cli: PeerCli, repository: Path, task_id: str, expected: Behaviour) -> None:
    """Assert that a result has its expected outcome, needs the user, and is not simply merged."""
    task = cli("task", "show", task_id, "--json").json
    details = cli("task", "show", task_id).stdout
    evidence = expected.evidence if expected.state == "done" else None
    assert (task["state"], task["evidence"]) == (expected.state, evidence), details
    assert task["result_metadata"].get("unfinished") == expected.unfinished, details
    assert task["result_metadata"]["sandbox"] == "on", details
    if expected.state == "failed":
        assert {attempt["outcome"] for attempt in task["attempts"]} == {"check_failed"}, details

    report = cli("status", "report", "--json").json
    assert any(
        item["kind"] != "merge" and task_id[:8] in str(item) for item in report["action_items"]
    ), report
    assert task_id not in [row["id"] for row in report["ready"]]
    assert all(row["needs_acceptance"] for row in report["not_ready"] if row["id"] == task_id)

    base = run_git(repository, "rev-parse", "HEAD")
    merge = cli.run(["task", "merge", "--json"])
    assert run_git(repository, "rev-parse", "HEAD") == base, merge
    assert not run_git(repository, "status", "--porcelain")
    if evidence in (None, "no_change"):
        return
    assert merge.exit_code == 6, merge
    paths = {finding["path"] for finding in merge.json["findings"] if finding["task"] == task_id}
    # A finding without a path stands for the evidence.
    assert paths == set(expected.gated) if evidence == "checked" else "" in paths, merge

    # The refusal must not be a dead end.
    command = re.findall(r"peer (task accept [^`\n]+)", merge.stderr.replace("\\\n", ""))[-1]
    cli(*shlex.split(command))
    assert task_id in cli("task", "merge", "--json").json["merged"]


def assert_merged_without_warning(cli: PeerCli, repository: Path, task_id: str) -> None:
    """Assert that a result is checked at the first attempt, and that a plain merge takes it."""
    task = cli("task", "show", task_id, "--json").json
    details = cli("task", "show", task_id).stdout
    assert (task["state"], task["evidence"]) == ("done", "checked"), details
    assert len(task["attempts"]) == 1, details
    assert task["result_metadata"]["sandbox"] == "on", details
    report = cli("status", "report", "--json").json
    assert [item["kind"] for item in report["action_items"]] == ["merge"], report
    assert report["not_ready"] == []
    assert cli("task", "diff", "--json").json["findings"] == []
    assert task_id in cli("task", "merge", "--json").json["merged"]
    assert not run_git(repository, "diff", task["commit"], "HEAD")
    assert not run_git(repository, "status", "--porcelain")
