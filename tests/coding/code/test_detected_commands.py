"""Tasks and `peer task init` in a repository whose commands are detected."""

from __future__ import annotations

import os
import shlex
from typing import Any

import pytest

from peer.coding.code.merging import gate
from peer.coding.code.submission.initialize import Initializer
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.wire.task_records import RepositoryConfig
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop

pytestmark = [pytest.mark.integration, pytest.mark.posix]

__all__ = ["shop"]

CARGO = """#!/bin/sh
touch Cargo.lock
[ "$1" = fetch ] || { mkdir -p target; touch target/app; [ ! -f broken ]; } || exit
echo 'test result: ok. 1 passed; finished in 0.01s'
[ "$1" = fetch ] || ! grep -rqs '[(<]' src  # It rejects broken code, as a compiler would.
"""


@pytest.fixture(autouse=True)
def crate(shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch) -> None:
    program = shop.repo.parent / "tools/cargo"
    program.parent.mkdir()
    program.write_text(CARGO)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    shop.commit_files({"Cargo.toml": "", "tests/a.rs": "#[test]\n", "src/lib.rs": ""})


def read_config(shop: RepositoryPeer) -> RepositoryConfig:
    return read_repository_config(Git.with_user_config(str(shop.repo / "src")), "HEAD")


def initialize(shop: RepositoryPeer, code: int = 0, **variables: str) -> Any:
    variables["PATH"] = os.environ["PATH"]
    return shop.cli(
        "task", "init", str(shop.repo / "src"), "--json", "--as", "core", code=code, env=variables
    )


def test_only_a_command_in_the_file_turns_detection_off(shop: RepositoryPeer) -> None:
    """DETECT-1."""
    checks = {"": "cargo test", "timeout = 5": "cargo test", "check = ''": "", "setup = 'a'": ""}
    for source, check in checks.items():
        shop.commit_files({".peer.toml": source})
        assert read_config(shop).check == check


def test_files_of_the_commands_stay_out_of_the_result(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    shop.run_until_idle(
        "cargo test; mkdir src/target; echo 1 >src/target/a.rs; git add .; git commit -m a"
    )
    assert shop.get_metadata(task)["changed"] == ["src/target/a.rs"]
    assert "cargo test" in shop.list_prompts()[0]
    assert not gate.list_findings(shop.peer, [shop.reload(task)])


def test_result_that_changes_the_detection_gets_the_old_check_and_is_held(
    shop: RepositoryPeer,
) -> None:
    """DETECT-1."""
    task = shop.add_task()
    shop.run_until_idle("echo '# extension-module' >Cargo.toml; echo 1 >src/lib.rs; echo ok")
    assert shop.get_metadata(task)["check"]["command"] == "cargo test"
    findings = gate.list_findings(shop.peer, [shop.reload(task)])
    assert [(item.path, item.reason) for item in findings] == [("Cargo.toml", "configuration")]


def test_init_writes_the_commands_and_shows_how_to_commit_them(shop: RepositoryPeer) -> None:
    shop.commit_files({".gitignore": ".peer.toml\n"})
    result = initialize(shop).json
    assert (result["outcome"], result["change"]) == ("passed", "created")
    assert not (shop.repo / "target").exists()
    for command in result["commit_commands"]:
        run_git(shop.repo, *shlex.split(command)[1:])
    assert read_config(shop) == RepositoryConfig(setup="cargo fetch", check="cargo test")
    assert not initialize(shop).json["commit_commands"]


def test_init_keeps_existing_text_and_tries_an_uncommitted_correction(shop: RepositoryPeer) -> None:
    shop.commit_files({"broken": "", ".peer.toml": "timeout = 5"})
    path = shop.repo / ".peer.toml"
    assert initialize(shop, 1).json["outcome"] == "failed"
    corrected = path.read_text().replace("cargo test", "rm broken; cargo test")
    assert corrected.startswith("timeout = 5\n")
    path.write_text(corrected)
    assert initialize(shop).json["check"] == "rm broken; cargo test"
    assert path.read_text() == corrected


def test_init_tells_a_missing_program_from_a_failure(shop: RepositoryPeer) -> None:
    shop.commit_files({".peer.toml": "check = 'absent-compiler test'"})
    assert Initializer(shop.peer, str(shop.repo), print).try_commands().trial.outcome == "not_tried"


def test_init_refuses_an_agent_and_a_link(shop: RepositoryPeer) -> None:
    initialize(shop, 6, PEER_AGENT="1")
    (shop.repo / ".peer.toml").symlink_to("elsewhere")
    initialize(shop, 2)
    assert not (shop.repo / "elsewhere").exists()


def test_result_is_checked_as_the_workflow_of_the_users_commit_says(shop: RepositoryPeer) -> None:
    """DETECT-1."""
    path = ".github/workflows/ci.yml"
    steps = "[{run: 'sh gen.sh'}, {run: sh test.sh, working-directory: api, env: {LOW: 0}}]"
    shop.commit_files(
        {
            path: f"{{on: push, jobs: {{test: {{steps: {steps}}}}}}}",
            ".gitignore": "built\n",
            "gen.sh": "cp api/price api/built\n",
            "api/price": "1\n",
            "api/test.sh": '[ "$(cat built)" -gt "$LOW" ]\n',
        }
    )
    task = shop.add_task()
    shop.run_until_idle(f"echo 2 >api/price; sed -i.old s/test.sh/no.sh/ {path}; echo ok")
    check = shop.get_metadata(task)["check"]
    assert "(cd api && export LOW=0 && sh test.sh)" in check["command"]
    assert shop.reload(task).state == "done"


@pytest.mark.parametrize("script", ["exit 1", "absent-database start"])
def test_init_writes_the_commands_of_the_manifests_if_only_those_pass(shop, script):
    """DETECT-1."""
    workflow = "{on: push, jobs: {test: {steps: [run: sh db.sh, run: cargo test]}}}"
    shop.commit_files({".github/workflows/ci.yml": workflow, "db.sh": script})
    task = shop.add_task()
    shop.run_until_idle("echo 1 >src/lib.rs; echo ok")
    shown = shop.cli("task", "show", task.id, "--json", "--as", "core").json
    assert "run `peer task init`," in shown["progress"]["remedy"]
    result = initialize(shop).json
    assert (result["outcome"], result["check"]) == ("passed", "cargo test")
    assert "job test" in result["omissions"][0]["subject"]
    assert 'check = "cargo test"' in (shop.repo / ".peer.toml").read_text()
