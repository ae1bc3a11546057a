"""An agent's commit message reaches the user's branch through their hook."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.merging.commit_message import list_commit_messages
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.message_hook import HookBlockedError, HookRejectedError
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.tasks.storage.rows import Task
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks
from tests.support.tasks.git_repositories import shop as plain_shop
from tests.support.tasks.merges import land

pytestmark = pytest.mark.integration

__all__ = ["plain_shop"]

SIGN_OFF = "Signed-off-by: Kay <kay@example.org>"
TOKEN = "ghp_" + "a1" * 18


@pytest.fixture
def shop(plain_shop: RepositoryPeer) -> RepositoryPeer:
    run_git(plain_shop.repo, "config", "user.name", "Kay")
    run_git(plain_shop.repo, "config", "user.email", "kay@example.org")
    plain_shop.commit_files({".peer.toml": 'check = "true"\n'})
    return plain_shop


def propose(message: str, work: str = "echo 1 >> price.txt") -> str:
    reply = json.dumps({"result": "ok", "commit_message": message})
    return f"{work}; printf '%s' {shlex.quote(reply)}"


def run_task(shop: RepositoryPeer, script: str, text: str = "Raise the price") -> Task:
    task = shop.add_task(text)
    shop.run_until_idle(script)
    return shop.reload(task)


def call(shop: RepositoryPeer, *arguments: str) -> Any:
    return shop.cli("task", *arguments, "--as", "core", "--json").json


def list_texts(shop: RepositoryPeer, task: Task) -> list[str]:
    return [message.text for message in list_commit_messages(shop.peer, shop.reload(task))]


def read_log(shop: RepositoryPeer, field: str, count: int = 1) -> list[str]:
    return run_git(shop.repo, "log", f"-{count}", f"--format={field}").splitlines()


def write_hook(shop: RepositoryPeer, script: str, name: str = ".git/hooks/commit-msg") -> Path:
    path = shop.repo / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def test_proposal_is_shown_and_merged_with_one_trailer_block(shop: RepositoryPeer) -> None:
    """MORN-20. The sign-off comes from the task, the setting and the hook."""
    run_git(shop.repo, "config", "format.signOff", "true")
    write_hook(shop, f'printf "\\n{SIGN_OFF}\\nChange-Id: $(git config user.name)\\n" >> "$1"')
    task = run_task(shop, propose("fix: price\n\nAcked-by: Kay"), f"Raise it\n\n{SIGN_OFF}")
    assert "\n| start" in shop.list_prompts()[0]
    for command in (("show", task.id), ("diff",)):
        assert call(shop, *command)["messages"][0]["text"] == f"fix: price\n\n{SIGN_OFF}"
    assert run_git(shop.repo, "log", "-1", "--format=%s", "peer/core/main") == "fix: price"
    call(shop, "merge")
    trailers = [SIGN_OFF, "Change-Id: Kay", f"Peer-Task: {task.id}"]
    assert read_log(shop, "%(trailers)") == trailers
    assert read_log(shop, "%B") == ["fix: price", "", *trailers]


def test_each_landing_has_its_own_message_and_a_rebuild_combines_them(shop: RepositoryPeer) -> None:
    task = run_task(shop, propose("First"))
    for message in ("Second", ""):
        shop.command(task, "reject", "more")
        shop.run_until_idle(propose(message))
    assert list_texts(shop, task) == ["First", "Second", "Second (follow-up)"]
    shop.advance_branch({"users": "1"})
    shop.run_merge_queues()
    assert list_texts(shop, task) == ["First\n\nSecond"]


def test_secret_in_a_proposal_goes_back_to_the_agent_and_is_then_masked(
    shop: RepositoryPeer,
) -> None:
    """MORN-20."""
    task = run_task(shop, propose(f"Use {TOKEN}"))
    assert len(shop.list_prompts()) == 2
    assert list_texts(shop, task) == [task.result_metadata.commit_message] == ["Use [secret]"]


def test_rejection_by_the_hook_can_be_overridden(shop: RepositoryPeer) -> None:
    """MORN-21."""
    task = run_task(shop, propose("Subject\n\n#12 reports it."))
    write_hook(shop, "echo no ticket; exit 1")
    assert "no ticket" in shop.cli("task", "merge", "--as", "core", code=1).stderr
    assert read_log(shop, "%(trailers)") == []
    call(shop, "merge", "--no-verify")
    assert read_log(shop, "%B") == ["Subject", "", "#12 reports it.", "", f"Peer-Task: {task.id}"]


def test_empty_or_secret_message_and_a_broken_hook_merge_nothing(shop: RepositoryPeer) -> None:
    """MORN-21, MORN-20."""
    run_task(shop, propose("Subject"))
    for script, error in (
        (f'echo {TOKEN} >> "$1"', HookRejectedError),
        (': > "$1"', HookRejectedError),
        ('ln -sf "$PWD/price.txt" "$1"', HookBlockedError),
        ("missing-linter", HookBlockedError),
    ):
        write_hook(shop, script)
        with pytest.raises(error):
            merge_tasks(shop.peer, ())
    assert read_log(shop, "%(trailers)") == []


def test_hook_runs_the_scripts_of_the_base_while_the_result_is_checked_out(
    shop: RepositoryPeer,
) -> None:
    """MORN-21."""
    script = write_hook(shop, 'echo "Ticket: base-$(git branch --show-current)" >> "$1"', "tag")
    for directory in ("tools", ".husky", "../hooks"):
        write_hook(shop, 'exec ./tag "$1"', f"{directory}/commit-msg")
    run_git(shop.repo, "add", ".")
    run_git(shop.repo, "commit", "-qm", "add hooks")
    run_task(shop, propose("Subject", "sed -i.log s/base/result/ tag"))
    accept_done_tasks(shop.peer)
    refresh_queues(shop.peer)
    run_git(shop.repo, "switch", "-qc", "trial", "peer/core/main")
    write_hook(shop, "exit 1", "tools/commit-msg")
    write_hook(shop, '. "$(dirname "$0")/h"', ".husky/_/commit-msg")
    write_hook(shop, 'sh "$(dirname "$0")/../commit-msg" "$1"', ".husky/_/h")
    layouts = ["link", "relative", "absolute", "tracked", "husky", "outside"]
    for layout in shop.try_each(layouts):
        if layout == "link":
            write_hook(shop, "").unlink()
            (shop.repo / ".git/hooks/commit-msg").symlink_to("../../tag")
        elif layout == "relative":
            write_hook(shop, '"$(dirname "$0")/../../tag" "$1"')
        elif layout == "absolute":
            write_hook(shop, f'"{script}" "$1"')
        else:
            paths = {"tracked": "tools", "husky": ".husky/_", "outside": "../hooks"}
            run_git(shop.repo, "config", "core.hooksPath", paths[layout])
        merge_tasks(shop.peer, ())
        assert "Ticket: base-main" in run_git(
            shop.repo, "log", "-1", "--format=%(trailers)", "main"
        )


SCANNER = "! git diff --cached -- price.txt | grep ^+MARKER"


def merge_and_list_omissions(shop: RepositoryPeer, *options: str) -> list[str]:
    outcome = call(shop, "merge", *options)
    assert outcome["merged"]
    return [omission["subject"] for omission in outcome["omissions"]]


@pytest.mark.parametrize("options", [["--no-verify"], []])
def test_pre_commit_hook_stops_a_merge_until_it_is_skipped_or_satisfied(
    shop: RepositoryPeer, options: list[str]
) -> None:
    """MORN-21."""
    task = run_task(shop, propose("Subject", "echo MARKER > price.txt"))
    shop.commit_files({"later": "1"})
    write_hook(shop, SCANNER, ".git/hooks/pre-commit")
    shop.cli("task", "merge", "--as", "core", code=1)
    assert read_log(shop, "%(trailers)") == []
    if not options:  # The first commit keeps the marker, so the verdict is incomplete.
        shop.command(task, "reject", "remove the marker")
        shop.run_until_idle(propose("Fix", "echo 12 > price.txt"))
    assert merge_and_list_omissions(shop, *options) == ["pre-commit hook"]


def test_refusal_counts_although_the_hook_fails_with_nothing_staged(shop: RepositoryPeer) -> None:
    """MORN-21."""
    run_task(shop, propose("Subject", "echo MARKER > price.txt"))
    write_hook(shop, f"git diff --cached | grep -q . && {SCANNER}", ".git/hooks/pre-commit")
    shop.cli("task", "merge", "--as", "core", code=1)


def test_result_cannot_replace_the_pre_commit_hook_that_judges_it(shop: RepositoryPeer) -> None:
    """MORN-21."""
    write_hook(shop, SCANNER, "tools/pre-commit")
    run_git(shop.repo, "add", ".")
    run_git(shop.repo, "commit", "-qm", "add a hook")
    run_task(shop, propose("Subject", "echo MARKER > price.txt; echo true > tools/pre-commit"))
    for layout in shop.try_each(["tracked", "link", "husky"]):
        if layout == "link":
            (shop.repo / ".git/hooks/pre-commit").symlink_to("../../tools/pre-commit")
        elif layout == "husky":
            write_hook(shop, '. "$(dirname "$0")/h"', "tools/_/pre-commit")
            write_hook(shop, 'sh "$(dirname "$0")/../pre-commit"', "tools/_/h")
            run_git(shop.repo, "config", "core.hooksPath", "tools/_")
        else:
            run_git(shop.repo, "config", "core.hooksPath", "tools")
        accept_done_tasks(shop.peer)
        with pytest.raises(HookRejectedError):
            merge_tasks(shop.peer, ())


@pytest.mark.parametrize(
    "script", [SCANNER, "exit 1", "test ! -f a || missing-linter", "echo 2 > a; git add a"]
)
def test_merge_lists_each_hook_that_gave_no_verdict(shop: RepositoryPeer, script: str) -> None:
    """MORN-21."""
    land(shop, {"a": "1\n"})
    write_hook(shop, "exit 1", ".git/hooks/post-commit")
    write_hook(shop, script, ".git/hooks/pre-commit")
    accept_done_tasks(shop.peer)
    skipped = [] if script == SCANNER else ["pre-commit hook"]
    assert merge_and_list_omissions(shop) == [*skipped, "post-commit hook"]
    assert (shop.repo / "a").read_text() == "1\n"


def test_merge_lists_the_agents_ignored_files_but_no_caches(shop: RepositoryPeer) -> None:
    """MORN-21."""
    shop.commit_files({".gitignore": "lib/\ncache/\n"})
    run_task(shop, propose("Subject", "mkdir lib cache; touch a lib/b cache/CACHEDIR.TAG"))
    assert merge_and_list_omissions(shop) == ["lib/"]
