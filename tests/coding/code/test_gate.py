"""No way out of the peer's private repository passes code that the user still has to accept."""

from __future__ import annotations

import io
import shlex
from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.commands import acceptance as prompts
from peer.coding.code.merging import diff, gate
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.results import fetch_result
from peer.coding.code.operations.task import read_diff
from peer.coding.code.views.result_items import list_result_items
from peer.coding.tasks.storage.options import TaskOrigin
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.submission.accept import accept_results
from peer.coding.tasks.task_paths import RESULT_DIR, get_task_dir
from peer.coding.tasks.views.results import needs_acceptance
from peer.coding.tasks.views.task_items import summarize_last_day
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.home.storage.paths import select_identity
from peer.interfaces.api.peer import Peer
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import add_task, call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]

BRANCH = "peer/core/main"
FINISH = """echo '{"result": "ok"}'"""


@pytest.fixture(autouse=True)
def identity(shop: RepositoryPeer) -> None:
    run_git(shop.repo, "config", "user.name", "Kay")
    run_git(shop.repo, "config", "user.email", "kay@example.org")


def run_task(shop: RepositoryPeer, script: str, check: str = "true", **options: Any) -> Task:
    task = shop.add_task(check=check, **options)
    shop.run_until_idle(f"{script}; {FINISH}")
    return shop.reload(task)


def list_open_findings(shop: RepositoryPeer, task: Task) -> dict[str, str]:
    findings = gate.list_findings(shop.peer, [shop.reload(task)])
    return {finding.path: finding.reason for finding in findings if not finding.is_accepted}


def test_refused_merge_prints_commands_that_accept_it_or_merge_the_rest(
    shop: RepositoryPeer,
) -> None:
    clean = land(shop, {"clean": "1\n"})
    task = run_task(shop, r"""echo 1 > .envrc; echo 1 > "$(printf 'a `b`\033')" """, check="")
    refusal = shop.cli("task", "merge", "--json", "--as", "core", code=6)
    reasons = [finding["reason"] for finding in refusal.json["findings"]]
    assert reasons == ["unchecked", "environment", "misleading_name"]
    assert "\x1b" not in refusal.stderr
    assert "peer task reject" in refusal.stderr
    lines = [line for line in refusal.stderr.split("\n") if line.startswith("  peer task")]
    (accept,) = (shlex.split(line)[1:] for line in lines)
    assert merge_tasks(shop.peer, [clean.id]).merged == (clean.id,)
    shop.cli(*accept)
    assert merge_tasks(shop.peer, ()).merged == (task.id,)


def test_workflow_leaves_by_no_way_until_the_user_names_it(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """GATE-1."""
    path = ".github/workflows/a.yml"
    earlier = land(shop, {"earlier": "1\n"})
    task = land(shop, {path: "on: push\n"})
    later = run_task(shop, "echo 1 > later")  # Its worker updates the user's `peer/` branch.
    assert needs_acceptance(shop.peer, task)
    accept_results(shop.peer, [task])
    with pytest.raises(UsageError):
        accept_results(shop.peer, [task], [".github/*"])
    with monkeypatch.context() as patch:
        patch.setenv("PEER_AGENT", "1")
        with pytest.raises(HumanNeededError):
            accept_results(shop.peer, [task], [path])
    with pytest.raises(gate.AcceptanceNeededError):
        merge_tasks(shop.peer, ())
    with pytest.raises(gate.AcceptanceNeededError):
        fetch_result(shop.peer, later.id, None, None)
    assert path not in run_git(shop.repo, "log", "--all", "--name-only")
    assert run_git(shop.repo, "rev-parse", BRANCH) == earlier.code.landed[0]

    shop.cli("task", "accept", task.id, "--path", path, "--as", "core")

    assert run_git(shop.repo, "rev-parse", BRANCH) == later.code.landed[0]
    assert len(merge_tasks(shop.peer, ()).merged) == 3


def test_merge_into_uncommitted_changes_passes_the_gate(shop: RepositoryPeer) -> None:
    (shop.repo / ".envrc").write_text("written by the user\n")
    task = run_task(shop, "echo {} > .npmrc", uncommitted=True)
    assert needs_acceptance(shop.peer, task)
    with pytest.raises(gate.AcceptanceNeededError):
        merge_tasks(shop.peer, ())
    accept_results(shop.peer, [task], [".npmrc"])
    assert merge_tasks(shop.peer, ()).working_trees


def test_installed_hooks_links_and_install_scripts_are_found(shop: RepositoryPeer) -> None:
    """GATE-3."""
    (shop.repo / "AGENTS.md").symlink_to("notes.md")
    run_git(shop.repo, "add", ".")
    shop.commit_files({"tools/pre-push": "sh lint.sh\n", "package.json": "{}"})
    run_git(shop.repo, "config", "core.hooksPath", "tools")
    (shop.repo / ".git/hooks/post-merge").symlink_to("../../update")
    script = """echo '{"scripts": {"install": "x"}}' > package.json
        touch tools/post-checkout lint.sh update notes.md plain.sh PRICE.txt"""
    assert list_open_findings(shop, run_task(shop, script)) == {
        "": "unchecked",  # The check runs none of the new scripts.
        "PRICE.txt": "name_collision",
        "lint.sh": "script",
        "notes.md": "agent",
        "package.json": "install",
        "tools/post-checkout": "hook",
        "update": "hook",
    }


def test_file_that_a_follow_up_removes_still_needs_acceptance(shop: RepositoryPeer) -> None:
    task = run_task(shop, "echo 1 > .envrc; echo 2 > a")
    shop.command(task, "reject", "remove it")
    shop.run_until_idle(f"rm .envrc; {FINISH}")
    assert list_open_findings(shop, task) == {".envrc": "environment"}
    files = diff.read_file_diff(shop.peer, task, ".envrc").files
    assert [file.status for file in files] == ["added", "deleted"]


def test_change_that_follows_the_users_rename_into_a_hook_is_held_back(
    shop: RepositoryPeer,
) -> None:
    land(shop, {"price.txt": "wrong\nrun\n"})
    run_git(shop.repo, "mv", "price.txt", ".envrc")
    run_git(shop.repo, "commit", "-qm", "rename")
    with pytest.raises(HumanNeededError):
        merge_tasks(shop.peer, ())


def test_acceptance_survives_a_rebase_but_not_other_evidence(shop: RepositoryPeer) -> None:
    """GATE-4."""
    shop.commit_files({".envrc": "1\n", "list": "1\n2\n3\n"})
    task = run_task(shop, "echo 4 | tee -a list >> .envrc", check="")
    accept_results(shop.peer, [task], [".envrc"])
    shop.advance_branch({"list": "0\n1\ntwo\n3\n"})
    shop.run_until_idle("exit 1")
    rebased = shop.reload(task)
    assert rebased.code.landed not in ((), task.code.landed)
    assert not needs_acceptance(shop.peer, rebased)
    flaky = rebased._replace(result_metadata=ResultMetadata(check=CheckSummary(is_flaky=True)))
    with pytest.raises(gate.AcceptanceNeededError):
        gate.require_acceptance(shop.peer, [flaky])


def test_content_that_is_swapped_after_it_was_shown_is_not_accepted(shop: RepositoryPeer) -> None:
    """GATE-4."""
    task = run_task(shop, "echo harmless > .envrc", check="")
    other = land(shop, {".envrc": "harmful\n"})
    diff.read_task_diff(shop.peer, task, is_review=True)
    accept_results(shop.peer, [task], [".envrc"])
    homes.update_task_code(shop.peer, task, landed=other.code.landed)
    assert needs_acceptance(shop.peer, shop.reload(task))
    with pytest.raises(HumanNeededError):
        accept_results(shop.peer, [shop.reload(task)], [".envrc"])
    assert list_open_findings(shop, task) == {"": "unchecked", ".envrc": "environment"}


def test_one_acceptance_covers_a_review_and_its_weak_evidence(shop: RepositoryPeer) -> None:
    task = run_task(shop, "echo 1 > a", check="", review=True)
    assert [finding.reason for finding in accept_results(shop.peer, [task])] == ["unchecked"]
    shop.run_merge_queues()
    assert merge_tasks(shop.peer, ()).merged == (task.id,)


def test_result_without_a_change_blocks_no_merge_and_outlasts_it(shop: RepositoryPeer) -> None:
    idle = run_task(shop, "true")
    task = run_task(shop, "echo 1 > a")
    assert merge_tasks(shop.peer, ()).merged == (task.id,)
    assert needs_acceptance(shop.peer, shop.reload(idle))
    accept_results(shop.peer, [shop.reload(idle)])
    assert not needs_acceptance(shop.peer, shop.reload(idle))


def test_terminal_asks_about_each_finding_and_defaults_to_no(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = run_task(shop, "echo 1 > .envrc", check="")
    monkeypatch.setattr(prompts, "is_terminal", lambda stream: True)
    with Peer(*select_identity(str(shop.cli.home), "peers", "core", None)) as peer:
        for answers, remaining in (("y\n\n", 2), ("y\ny\n", 0)):
            monkeypatch.setattr("sys.stdin", io.StringIO(answers))
            prompts.ask_about_findings(peer.local, ())
            findings = read_diff(peer.local, task.id).findings
            assert sum(not finding.is_accepted for finding in findings) == remaining


def test_accepted_lines_are_not_accepted_in_another_place(shop: RepositoryPeer) -> None:
    """GATE-4."""
    shop.commit_files({".envrc": "if false\nthen :\nfi\nif true\nthen :\nfi\n"})
    task = land(shop, {".envrc": "if false\nthen :\nrun\nfi\nif true\nthen :\nfi\n"})
    accept_results(shop.peer, [task], [".envrc"])
    other = land(shop, {".envrc": "if false\nthen :\nrun\nfi\nif true\nthen :\nrun\nfi\n"})
    homes.update_task_code(shop.peer, task, landed=other.code.landed)
    assert list_open_findings(shop, task) == {".envrc": "environment"}


def test_commit_that_is_reported_for_a_review_passes_the_gate(shop: RepositoryPeer) -> None:
    """GATE-1."""
    task = land(shop, {".envrc": "1\n"})
    homes.update_task_code(shop.peer, task, landed=(), saved=task.code.landed[0])
    homes.update_task(shop.peer, task, state="failed", origin=TaskOrigin(review_of=task.id))
    with pytest.raises(gate.AcceptanceNeededError):
        fetch_result(shop.peer, task.id, None, None)


def test_embedded_repository_and_commands_of_a_hook_are_found(shop: RepositoryPeer) -> None:
    """GATE-3."""
    shop.commit_files({"package.json": '{"scripts": {"lint": "eslint"}}'})
    (shop.repo / ".git/hooks/pre-commit").write_text("npm run -s lint\nmake a\npython -m ci.scan\n")
    harmless = """echo '{"scripts": {"lint": "eslint", "start": "x"}}' > package.json"""
    assert not list_open_findings(shop, run_task(shop, harmless))
    script = """echo '{"scripts": {"lint": "x"}}' > package.json; mkdir -p ci docs/refs docs/objects
        touch Makefile ci/scan.py ci/config docs/config docs/refs/a docs/objects/a
        echo 'ref: refs/heads/a' > docs/HEAD"""
    paths = {"Makefile", "ci/scan.py", "docs/HEAD", "docs/config", "package.json"}
    assert list_open_findings(shop, run_task(shop, script)).keys() == {"", *paths}


@pytest.mark.parametrize("name", ["AGENTS.md", "package.json", ".zshenv"])
def test_attached_file_that_runs_is_fetched_only_as_it_was_accepted(
    shop: RepositoryPeer, name: str
) -> None:
    """GATE-1."""
    metadata = ResultMetadata(files=(name,))
    task = submit.add_task(shop.peer, "Write it")
    task = homes.update_task(shop.peer, task, state="done", result_metadata=metadata)
    source = Path(get_task_dir(shop.peer, task.id), RESULT_DIR, name)
    source.parent.mkdir(parents=True)
    fetch = ("task", "fetch", task.id, "--into", str(shop.repo), "--as", "core")
    for content in ("harmless", "harmful"):
        source.write_text(content)
        shop.cli(*fetch, code=6)
        assert not (shop.repo / name).exists()
        accept_results(shop.peer, [task], [name])
    shop.cli(*fetch)
    assert (shop.repo / name).read_text() == "harmful"


def test_views_offer_no_task_behind_a_held_one(shop: RepositoryPeer) -> None:
    held = land(shop, {".envrc": "1\n"})
    dependant = land(shop, {"a": "1\n"}, task=add_task(shop, "Next", held))
    shown = call(shop, "task", "show", dependant.id)
    assert "branch" not in shown["result_metadata"]
    assert shown["held_by"] == [held.id]
    counts = summarize_last_day(shop.peer)
    assert (counts["to_accept"], counts["held"], counts["to_merge"]) == (1, 1, 0)
    assert call(shop, "status", "report")["ready"] == []
    assert [item.kind for item in list_result_items(shop.peer)] == ["unaccepted"]
    accept_results(shop.peer, [held], [".envrc"])
    shown = call(shop, "task", "show", dependant.id)
    assert (shown["held_by"], shown["result_metadata"]["branch"]) == ([], BRANCH)


def test_report_names_the_files_that_a_result_lacks(shop: RepositoryPeer) -> None:
    run_task(shop, "echo {} | tee a > .mcp.json")
    assert ".mcp.json" in shop.cli("status", "report", "--as", "core").stdout


def test_merge_names_a_result_that_is_checked_again_after_a_cancellation(
    shop: RepositoryPeer,
) -> None:
    cancelled, later = run_task(shop, "touch a"), run_task(shop, "touch b", check="test -f b")
    shop.command(cancelled, "cancel")
    assert shop.reload(later).state == "merging"
    assert later.id[:8] in shop.cli("task", "merge", "--as", "core").stderr


def test_password_from_an_ignored_file_needs_acceptance_but_a_test_token_does_not(
    shop: RepositoryPeer,
) -> None:
    shop.commit_files({".gitignore": ".env\n"})
    (shop.repo / ".env").write_text("DB_PASSWORD=Xk39vLq82mZpw7\n")
    files = {"config.py": "PW = 'Xk39vLq82mZpw7'\n", "sample.py": f"KEY = 'ghp_{'aB3' * 12}'\n"}
    task = land(shop, files)
    assert list_open_findings(shop, task) == {"config.py": "secret"}
    with pytest.raises(gate.AcceptanceNeededError):
        merge_tasks(shop.peer, ())
    accept_results(shop.peer, [task], ["config.py"])
    assert merge_tasks(shop.peer, ()).merged == (task.id,)
