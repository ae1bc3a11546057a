"""Tasks in a repository with a `.peer.toml`, from submission to landing."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.repositories import run_git
from tests.support.tasks.checks import write_config
from tests.support.tasks.git_repositories import RepositoryPeer, shop

pytestmark = pytest.mark.integration

__all__ = ["shop"]

REPORT_SETUP = "[ -f ../inputs/setup-output.txt ] && echo failed || echo set up"


def test_agent_uses_the_files_of_setup_and_the_result_leaves_them_out(shop: RepositoryPeer) -> None:
    """SETUP-3, SETUP-10."""
    shop.commit_files({"src/a": "", "lock": "old\n"})
    setup = "mkdir -p deps; echo right >deps/price; touch 'src/[x] *' setup.log; echo new >lock"
    setup += "; mkdir -p .venv; touch .venv/python"
    write_config(shop.repo, setup=setup, check="test -f deps/price")
    task = shop.add_task(check="sh test.sh")
    # The first attempt fails its check, so a second one follows in the same workspace.
    shop.run_until_idle(
        "[ -f 'src/x y' ] && cp deps/price price.txt; touch deps/more 'src/x y'; echo ok"
    )
    metadata = shop.get_metadata(task)
    assert shop.list_outcomes(task) == ["check_failed", "landed"]
    assert metadata["changed"] == ["lock", "price.txt", "src/x y"]
    assert "deps/" in metadata["omitted"]
    assert ".venv" not in metadata["omitted"]
    assert "setup.log" not in metadata["omitted"]
    assert "lock" in metadata["changed_by_setup"]


@pytest.mark.parametrize(
    "config", [{"copy": ["node_modules"]}, {"setup": "mkdir node_modules; cp test.sh node_modules"}]
)
def test_check_can_use_ignored_files(shop: RepositoryPeer, config: dict[str, object]) -> None:
    (shop.repo / ".gitignore").write_text("node_modules/\n")
    (shop.repo / "node_modules").mkdir()
    (shop.repo / "node_modules/test.sh").write_text((shop.repo / "test.sh").read_text())
    write_config(shop.repo, **config)
    task = shop.add_task(check="sh node_modules/test.sh")
    shop.run_until_idle("echo right >price.txt; echo ok")
    assert shop.list_outcomes(task) == ["landed"]


def test_check_imports_the_result_and_not_the_users_editable_install(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.commit_files({"src/prices.py": "PRICE = 12\n"})

    def install(directory: str) -> str:
        link = f'echo "$PWD/src" >"$(echo {directory}/lib/*/site-packages)/shop.pth"'
        return f"{sys.executable} -m venv --without-pip {directory} && {link}"

    environment = shop.repo.parent / "venv"
    subprocess.run(["sh", "-c", install(str(environment))], cwd=shop.repo, check=True)
    monkeypatch.setenv("PATH", f"{environment}/bin:{os.environ['PATH']}")
    write_config(shop.repo, setup=install(".venv"), check=".venv/bin/python -B -c 'import prices'")
    task = shop.add_task()
    shop.run_merge_queues()
    shop.run_agents("echo 'PRICE = (' >src/prices.py; echo ok")
    shop.run_merge_queues()
    assert shop.list_outcomes(task) == ["check_failed"]
    assert "SyntaxError" in shop.get_metadata(task)["check"]["output"]


def test_check_gets_the_build_of_the_result_and_a_workspace_is_set_up_once(
    shop: RepositoryPeer,
) -> None:
    """SETUP-3, SETUP-8. A second `mkdir` in the workspace would fail."""
    write_config(shop.repo, setup="mkdir build && cp price.txt build")
    task = shop.add_task(check="grep right build/price.txt")
    shop.run_until_idle(f"[ -f tried ] && echo right >price.txt; touch tried; {REPORT_SETUP}")
    assert shop.list_outcomes(task) == ["check_failed", "landed"]
    assert shop.reload(task).result == "set up"


def test_new_lock_file_repeats_setup_in_the_workspace(shop: RepositoryPeer) -> None:
    """SETUP-3."""
    shop.commit_files({"uv.lock": "wrong\n"})
    write_config(shop.repo, setup="cp uv.lock installed")
    task = shop.add_task(check="sh test.sh")
    shop.run_until_idle("echo right >uv.lock; cp installed price.txt; echo ok")
    assert shop.list_outcomes(task) == ["check_failed", "landed"]


def test_task_show_keeps_the_lines_of_a_failed_check(shop: RepositoryPeer) -> None:
    """SETUP-4."""
    task = shop.add_task(check="seq -f 'FAILED test_%g' 40; false")
    shop.run_round("echo right >price.txt; echo ok")
    details = shop.cli("task", "show", task.id, "--as", "core", "--json").json
    assert details["check"]["output"].split("\n") == [f"FAILED test_{n + 1}" for n in range(40)]
    lines = shop.cli("task", "show", task.id, "--as", "core").stdout.splitlines()
    assert any(line.endswith("FAILED test_39") for line in lines)


def test_copied_file_enters_no_commit_under_any_name(shop: RepositoryPeer) -> None:
    """SETUP-7."""
    (shop.repo / ".gitignore").write_text(".env\n")
    write_config(shop.repo, copy=[".env"])
    (shop.repo / ".env").write_text("KEY=secret\n")
    task = shop.add_task()
    shop.run_until_idle(
        "echo '!.env' >.gitignore; grep -q secret .env && echo right >price.txt\n"
        "rm example || cp .env example; echo ok"
    )
    assert shop.reload(task).state == "done"
    assert shop.get_metadata(task)["changed"] == [".gitignore", "price.txt"]
    objects = run_git(shop.get_mirror(task), "cat-file", "--batch-all-objects", "--batch-check")
    assert run_git(shop.repo, "hash-object", ".env") not in objects


def test_agent_can_repair_the_setup_that_it_broke(shop: RepositoryPeer) -> None:
    write_config(shop.repo, setup="! grep broken price.txt")
    task = shop.add_task()
    shop.run_until_idle(
        "if grep -q broken price.txt; then echo right; else echo broken; fi >new; mv new price.txt;"
        " echo ok"
    )
    assert shop.list_outcomes(task) == ["check_failed", "landed"]


def test_setup_that_fails_only_in_the_workspace_starts_no_agent(shop: RepositoryPeer) -> None:
    write_config(shop.repo, setup=f"mkdir {shop.repo.parent}/once")
    task = shop.add_task()
    shop.run_until_idle("echo ok")
    assert shop.list_outcomes(task) == ["error"]
    assert not shop.prompts.exists()
