"""The gate holds kinds of change under any name, and lets images and accepted patterns pass."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.merging import gate
from peer.coding.tasks.git.command import find_git
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.views.results import needs_acceptance
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.merges import call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]

GIF = "GIF89a\1\0\1\0\0\0\0;"
BUNDLE = "a;" * 6_000


def run_task(shop: RepositoryPeer, script: str, **options: Any) -> Task:
    task = shop.add_task(check="true", by_agent=False, **options)
    shop.run_until_idle(f"{script}; echo ok")
    return shop.reload(task)


def list_held(shop: RepositoryPeer, task: Task) -> dict[str, str]:
    findings = call(shop, "task", "diff", task.id)["findings"]
    held = [item for item in findings if item["path"] and not item["is_accepted"]]
    return {item["path"]: item["reason"] for item in held}


@pytest.mark.parametrize("uncommitted", [False, True])
def test_program_on_path_is_held_and_its_merge_does_not_run_it(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, uncommitted: bool
) -> None:
    """GATE-6, GATE-7."""
    shop.commit_files({".gitignore": ".venv\n"})
    (shop.repo / "draft").touch()
    program = tmp_path / "program"
    program.write_text(f'#!/bin/sh\ntouch {tmp_path}/ran; exec {find_git()} "$@"\n')
    script = f": > .gitignore; mkdir -p .venv/bin; install {program} .venv/bin/git"
    task = run_task(shop, script, uncommitted=uncommitted)
    monkeypatch.setenv("PATH", str(shop.repo / ".venv/bin"), prepend=os.pathsep)
    shop.cli("task", "merge", "--as", "core", code=6)
    assert list_held(shop, task) == {".gitignore": "ignore_rules", ".venv/bin/git": "on_path"}
    call(shop, "task", "accept", task.id, "--path", ".gitignore", "--path", ".venv/bin/git")
    assert call(shop, "task", "merge")["merged"] == [task.id]
    assert (shop.repo / ".venv/bin/git").exists()
    assert not (tmp_path / "ran").exists()


def test_executable_is_held_if_it_is_new_or_reached_through_path(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """GATE-6."""
    names = ["tools/a", "web/exe/b", "linked", "plain"]
    shop.commit_files({name: name for name in names})
    for name in names:
        (shop.repo / name).chmod(0o755)
    run_git(shop.repo, "commit", "-qam", "modes")
    task = run_task(shop, f"echo 1 | tee -a {' '.join(names)} new; chmod +x new price.txt")
    (tmp_path / "alias").symlink_to(shop.repo / "tools")
    (tmp_path / "tool").symlink_to(shop.repo / "linked")
    monkeypatch.setenv("PATH", f"{tmp_path}/alias:{tmp_path}", prepend=os.pathsep)
    # The command has removed relative entries from its own PATH by the time of the inspection.
    monkeypatch.setattr("peer.coding.code.merging.search_paths.INHERITED_PATH", ("./exe",))
    findings = gate.list_findings(shop.peer, [task])
    assert {item.path: item.reason for item in findings if item.path} == {
        **dict.fromkeys(names[:3], "on_path"),
        **dict.fromkeys(["new", "price.txt"], "executable"),
    }


def test_new_file_is_held_if_any_rule_of_the_user_ignores_it(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """GATE-6."""
    shop.commit_files({"tracked.log": "1\n"})
    ignored = ["a.log", "local/a", "global", "elsewhere"]
    task = land(shop, dict.fromkeys([*ignored, "tracked.log", "plain", ".gitignore"], "2\n"))
    (shop.repo / ".git/info/exclude").write_text("local/\n")
    (tmp_path / "rules").write_text("global\n")
    run_git(shop.repo, "config", "core.excludesFile", str(tmp_path / "rules"))
    run_git(shop.repo, "worktree", "add", "-q", str(tmp_path / "other"))
    (tmp_path / "other/.gitignore").write_text("elsewhere\n")
    expected = dict.fromkeys(ignored, "ignored") | {".gitignore": "ignore_rules"}
    assert list_held(shop, task) == expected


def test_new_top_level_module_is_held_only_if_its_name_is_taken(shop: RepositoryPeer) -> None:
    """GATE-6."""
    shop.commit_files({"api/pyproject.toml": "", "queue.py": ""})
    held = ["json.py", "unittest/__init__.py", "linter.py", "api/argparse.py"]
    task = land(shop, dict.fromkeys([*held, "basket.py", "lib/json.py", "queue.py"], "1\n"))
    (shop.repo / "env/lib/python3.12/site-packages/linter").mkdir(parents=True)
    (shop.repo / "env/pyvenv.cfg").touch()
    assert list_held(shop, task) == dict.fromkeys(held, "shadowing_module")


def test_image_is_merged_and_named_unless_it_is_disguised_or_has_a_secret(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """GATE-2."""
    monkeypatch.setenv("SHOP_TOKEN", secret := "k3vab2c7q7rmz2abX9")
    land(shop, {"logo.gif": GIF})
    assert call(shop, "task", "merge")["images"] == ["logo.gif"]
    task = land(shop, {"a.gif": "\x7fELF\0", "b.js": GIF, "c.gif": GIF + secret})
    assert list_held(shop, task) == {"a.gif": "binary", "b.js": "binary", "c.gif": "secret"}


def test_offered_pattern_covers_later_results_until_it_is_revoked(shop: RepositoryPeer) -> None:
    """GATE-4."""
    first = land(shop, {"dist/a.js": BUNDLE})
    refusal = shop.cli("task", "merge", "--as", "core", code=6)
    (hint,) = (line for line in refusal.stderr.split("\n") if "dist/*" in line)
    shop.cli(*shlex.split(hint)[1:])
    assert call(shop, "task", "merge")["merged"] == [first.id]
    later = land(shop, {"dist/deep/b.wasm": "\0"})
    assert not list_held(shop, later)
    assert not needs_acceptance(shop.peer, later)
    (approval,) = call(shop, "approve", "--all")
    call(shop, "approve", approval["id"], "--deny")
    assert needs_acceptance(shop.peer, later)
    shop.cli("task", "merge", "--as", "core", code=6)


def test_pattern_covers_no_other_reason_directory_or_repository(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """GATE-4."""
    held = {"dist/.envrc", "dist/a.log", "dist/.gitattributes", "src/a.js"}
    task = land(shop, dict.fromkeys([*held, "dist/a.js"], BUNDLE))
    shop.cli("task", "accept", task.id, "--path", "*", "--as", "core", code=2)
    call(shop, "task", "accept", task.id, "--path", "dist/*")
    assert list_held(shop, task).keys() == held
    run_git(tmp_path, "clone", "-q", str(shop.repo), "other")
    other = run_task(shop, r"mkdir dist; printf '\0' > dist/a", repo=str(tmp_path / "other"))
    assert list_held(shop, other) == {"dist/a": "binary"}


def test_added_ignore_rule_is_held_if_it_can_reveal_or_hide_the_users_work(
    shop: RepositoryPeer,
) -> None:
    """GATE-6."""
    rules = {
        "a": "# Output\n\ncoverage/",
        "b": "!a.log",
        "c": "*.txt",
        "d": "*",
        "e": ".envrc",
        "f": ".envr*",
    }
    shop.commit_files({f"{name}/.gitignore": "old\n" for name in rules})
    task = land(shop, {f"{name}/.gitignore": f"old\n{rule}\n" for name, rule in rules.items()})
    assert {path[0] for path in list_held(shop, task)} == set("bcdef")
