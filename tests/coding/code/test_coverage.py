"""Evidence depends on whether the check notices a break in the code that a result has changed."""

from __future__ import annotations

import json
import shutil
import sys

import pytest

from peer.coding.code.merging import gate
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.tasks import summarize_task
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.monorepo import COMPILE_WEB, FILES, TEST_API, TEST_WEB

pytestmark = [pytest.mark.integration, pytest.mark.posix]

__all__ = ["shop"]

LINT = "! grep -r 7919 api web"


def configure(shop: RepositoryPeer, *checks: str) -> None:
    shop.commit_files(FILES | {".peer.toml": f"check = {json.dumps(' && '.join(checks))}\n"})


def run_task(shop: RepositoryPeer, script: str) -> TaskSummary:
    task = shop.add_task()
    shop.run_until_idle(f"{script}; echo ok")
    return summarize_task(shop.peer, shop.reload(task))


@pytest.mark.parametrize(
    ("checks", "paths", "evidence"),
    [
        ([TEST_API], "api/price.py web/README.md", "checked"),
        ([TEST_API], "api/price.py web/price.py", "unchecked"),
        ([TEST_API], "web/data.yaml", "unchecked"),
        ([TEST_API], "api/page.js", "unchecked"),
        ([TEST_API], "api/scripts/deploy.py", "unchecked"),
        ([TEST_API, COMPILE_WEB], "web/price.py", "builds_only"),
        ([TEST_API, f"{sys.executable} web/price.py"], "web/price.py", "builds_only"),
        ([LINT, TEST_API, COMPILE_WEB], "web/price.py", "builds_only"),
        ([f"{TEST_WEB} || true"], "web/price.py", "unchecked"),
        ([f"{TEST_WEB} 2>/dev/null"], "web/price.py", "checked"),
    ],
)
def test_evidence_is_that_of_the_least_covered_changed_part(
    shop: RepositoryPeer, checks: list[str], paths: str, evidence: str
) -> None:
    """COVER-1."""
    configure(shop, *checks)
    task = run_task(shop, f"mkdir api/scripts; echo '# A comment.' | tee -a {paths}")
    assert task.evidence == evidence
    assert task.needs_acceptance == (evidence != "checked")
    assert {omission.kind for omission in task.not_checked} == {evidence} - {"checked"}


def test_results_of_one_batch_get_their_own_coverage(shop: RepositoryPeer) -> None:
    configure(shop, TEST_API)
    tasks = [
        shop.add_task("IN_api"),
        shop.add_task("IN_web"),
        shop.add_task("IN_web", check=TEST_WEB),
    ]
    shop.run_until_idle('case $1 in *IN_api*) cd api;; *) cd web;; esac; echo >"m$$.py"; echo ok')
    summaries = [summarize_task(shop.peer, shop.reload(task)) for task in tasks]
    assert [task.evidence for task in summaries] == ["checked", "unchecked", "checked"]
    assert [task.tests_passed for task in summaries] == [1, 1, 1]
    findings = gate.list_findings(shop.peer, [*map(shop.reload, tasks)])
    assert [finding.task for finding in findings] == [tasks[1].id]


def test_part_is_measured_once_until_its_test_is_removed(shop: RepositoryPeer) -> None:
    """COVER-1."""
    runs = shop.repo.parent / "runs"
    configure(shop, f"echo >>{runs}", f"if [ -f api/test_price.py ]; then {TEST_API}; fi")
    run_task(shop, "echo >>api/price.py")
    runs.write_text("")
    assert run_task(shop, "echo >>api/price.py").evidence == "checked"
    assert len(runs.read_text()) == 1
    assert run_task(shop, "rm api/test_price.py").evidence == "unchecked"


def test_coverage_from_a_cancelled_result_is_not_inherited(shop: RepositoryPeer) -> None:
    """COVER-1."""
    configure(shop, TEST_API)
    first = shop.add_task()
    call = 'import runpy; runpy.run_path("../web/price.py")["price"]()'
    shop.run_until_idle(f"echo '{call}' >>api/test_price.py; echo >>web/price.py; echo ok")
    assert summarize_task(shop.peer, shop.reload(first)).evidence == "checked"
    shop.command(first, "cancel")
    assert run_task(shop, "echo >>web/price.py").evidence == "unchecked"


def test_merge_measures_the_users_current_check(shop: RepositoryPeer) -> None:
    """MERGE-15."""
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    configure(shop, TEST_WEB)
    assert run_task(shop, "echo >>web/price.py").evidence == "checked"
    configure(shop, TEST_API)
    merge = shop.cli("task", "merge", "--json", "--as", "core", code=6).json
    assert [finding["reason"] for finding in merge["findings"]] == ["unchecked"]


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
def test_detected_check_names_the_part_and_the_step_that_it_skips(
    shop: RepositoryPeer,
) -> None:
    """COVER-1, DETECT-1."""
    workflow = "{on: push, jobs: {a: {steps: [{run: make test}, {run: make pages}]}}}"
    shop.commit_files(
        FILES | {"Makefile": f"test:\n\t{TEST_API}\n", ".github/workflows/ci.yml": workflow}
    )
    task = run_task(shop, "echo 'broken (' >web/price.py")
    assert task.evidence == "unchecked"
    assert [omission.kind for omission in task.not_checked] == ["unchecked", "ci_step"]
    assert "make pages" in shop.list_prompts()[0]
    assert run_task(shop, "echo >>api/price.py").evidence == "checked"


def test_code_that_only_setup_runs_is_not_checked(shop: RepositoryPeer) -> None:
    shop.commit_files(FILES | {".peer.toml": f"setup = '{TEST_WEB}'\ncheck = 'true'\n"})
    assert run_task(shop, "echo >>web/price.py").evidence == "builds_only"


def test_manifest_counts_for_its_language_and_other_files_are_named(shop: RepositoryPeer) -> None:
    configure(shop, TEST_API)
    shop.commit_files({"page.js": ""})
    task = run_task(shop, "echo {} >package.json; echo >schema.sql")
    assert [omission.kind for omission in task.not_checked] == ["unchecked", "unmeasured"]


def test_part_without_tests_is_measured_again_when_other_code_changes(shop: RepositoryPeer) -> None:
    """COVER-1."""
    configure(shop, TEST_API)
    source = FILES["api/price.py"]
    call = 'import runpy; runpy.run_path("../lib/price.py")["price"]()\n'
    shop.commit_files({"lib/Pipfile": "", "lib/price.py": source, "api/price.py": source + call})
    assert run_task(shop, "echo >>lib/price.py").evidence == "checked"
    script = "cp web/price.py api; echo '(' >lib/price.py"
    assert run_task(shop, script).evidence == "unchecked"
