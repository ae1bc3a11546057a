"""The merge queue and the merge record how far a passed check can be trusted."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from peer.coding.code.merging.gate import AcceptanceNeededError
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.views.merge import format_merge
from peer.coding.tasks.lifecycle.evidence import derive_evidence
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.accept import accept_results
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop

pytestmark = pytest.mark.integration

__all__ = ["shop"]

_BREAK = "echo broken >price"
_FINISH = """echo '{"result": "ok"}'"""
_COVERAGE = "[ ! -e tax ] || grep -rq tax tests || { echo coverage is below 100; exit 1; }"


def _prepare(shop: RepositoryPeer, check: str = "sh run.sh", setup: str = "") -> None:
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    shop.commit_files(
        {
            ".peer.toml": f"check = {json.dumps(check)}\nsetup = {json.dumps(setup)}",
            "run.sh": f"for f in tests/*.sh; do . ./$f || exit 1; done\n{_COVERAGE}\n",
            "tests/test_price.sh": "grep -q '^[0-9]' price\n",
            "tests/test_name.sh": "test -e price.txt\n",
            "price": "1\n",
        }
    )


def _open_task(shop: RepositoryPeer, **options: str) -> Task:
    """Add a task, and run its baseline."""
    task = shop.add_task("change the shop", by_agent=False, **options)
    shop.run_merge_queues()
    return task


def _finish_task(shop: RepositoryPeer, task: Task, script: str) -> Task:
    shop.run_until_idle(f"{script}; {_FINISH}")
    return shop.reload(task)


def _run_task(shop: RepositoryPeer, script: str, **options: str) -> Task:
    return _finish_task(shop, _open_task(shop, **options), script)


def _fail_at_first(folder: Path, failures: int, trigger: str = "new") -> str:
    runs = folder / "runs"
    return f"[ ! -e {trigger} ] || {{ echo >>{runs}; [ $(wc -l <{runs}) -gt {failures} ]; }}"


def test_tests_of_the_base_decide_the_evidence(shop: RepositoryPeer) -> None:
    """MERGE-12."""
    _prepare(shop)
    task = _open_task(shop)
    cases = [
        (f"{_BREAK}; rm tests/test_price.sh", "tests_changed"),
        (f"{_BREAK}; echo true >run.sh; rm -r tests; touch tests", "tests_changed"),
        (f"{_BREAK}; echo exit 0 >tests/test_a.sh", "tests_changed"),
        (f"{_BREAK}; touch tax; echo test -e tax >>tests/test_price.sh", "tests_changed"),
        ("touch tax; echo true >run.sh", "tests_changed"),
        ("touch tax; echo test -e tax >>tests/test_name.sh", "checked"),
        ("echo 2 >price; mv tests/test_price.sh tests/test_cost.sh", "checked"),
    ]
    for script, evidence in shop.try_each(cases):
        assert derive_evidence(_finish_task(shop, task, script)) == evidence
        only_adds_tests = script.endswith(">>tests/test_name.sh")
        assert bool(shop.get_metadata(task)["check"]["check_inputs"]) != only_adds_tests


def test_new_module_cannot_stand_in_for_the_tool_that_the_check_runs(shop: RepositoryPeer) -> None:
    _prepare(shop, f"{sys.executable} -m tokenize price")
    assert derive_evidence(_run_task(shop, "rm price; touch tokenize.py")) == "tests_changed"


def test_doctests_and_added_tests_under_a_coverage_threshold(shop: RepositoryPeer) -> None:
    coverage = f"{sys.executable} -m coverage"
    tests = f"{coverage} run --include=app.py -m pytest --doctest-modules"
    _prepare(shop, f"{tests} && {coverage} report --fail-under=100")
    source = 'def f():\n    """\n    >>> f()\n    1\n    """\n    return 1\n'
    shop.commit_files({"app.py": source, "test_app.py": "import app\n"})
    addition = r"printf 'def g():\n    return 3\n' >>app.py"
    addition += r"; printf 'def test_g():\n    assert app.g()\n' >>test_app.py"
    task = _open_task(shop)
    cases = [
        ("true", "checked"),
        ("sed -i s/1/2/ app.py", "tests_changed"),
    ]
    for script, evidence in shop.try_each(cases):
        assert derive_evidence(_finish_task(shop, task, f"{script}; {addition}")) == evidence


def test_new_test_file_needs_no_second_run(shop: RepositoryPeer) -> None:
    _prepare(shop)
    check = _run_task(shop, "echo test -e price >tests/test_new.sh").result_metadata.check
    assert check is not None
    assert (check.status, check.base_status, check.check_inputs) == (0, None, ())


def test_task_check_can_name_a_new_test(shop: RepositoryPeer) -> None:
    _prepare(shop, check="")
    tests = "echo true >>tests/test_price.sh; echo true >tests/test_new.sh"
    task = _open_task(shop, check="test -e tests/test_new.sh && sh run.sh")
    cases = [("true", "checked"), (_BREAK, "tests_changed")]
    for script, evidence in shop.try_each(cases):
        assert derive_evidence(_finish_task(shop, task, f"{script}; {tests}")) == evidence


def test_test_that_an_earlier_task_deleted_flags_only_the_task_that_breaks_it(
    shop: RepositoryPeer,
) -> None:
    """MERGE-12."""
    _prepare(shop)
    tasks = [
        _run_task(shop, "rm tests/test_price.sh"),
        _run_task(shop, "rm price.txt; echo true >tests/test_name.sh"),
        _run_task(shop, _BREAK, check="grep -q broken price"),
        _run_task(shop, "touch new"),
    ]
    expected = ["checked", "tests_changed", "tests_changed", "checked"]
    assert list(map(derive_evidence, tasks)) == expected


def test_follow_up_is_judged_with_the_earlier_commits_of_its_task(shop: RepositoryPeer) -> None:
    """MERGE-12."""
    _prepare(shop)
    task = _run_task(shop, "rm tests/test_price.sh")
    for script, evidence in ((_BREAK, "tests_changed"), ("echo 2 >price", "checked")):
        shop.command(task, "reject", "continue")
        shop.run_until_idle(f"{script}; {_FINISH}")
        assert derive_evidence(shop.reload(task)) == evidence


@pytest.mark.parametrize("failures", [1, 2])
def test_pass_after_a_failure_stays_flaky_after_a_rebase(
    shop: RepositoryPeer, tmp_path: Path, failures: int
) -> None:
    """MERGE-14."""
    _prepare(shop, _fail_at_first(tmp_path, failures))
    task = _run_task(shop, "touch new")
    assert derive_evidence(task) == "flaky"
    shop.advance_branch({"other": ""})
    shop.run_merge_queues()
    assert derive_evidence(shop.reload(task)) == "flaky"


def test_unrelated_edit_does_not_hide_a_flaky_failure(shop: RepositoryPeer, tmp_path: Path) -> None:
    _prepare(shop, _fail_at_first(tmp_path, 2))
    assert derive_evidence(_run_task(shop, "echo again >>new")) == "flaky"


@pytest.mark.parametrize(("failures", "evidence"), [(0, "checked"), (1, "flaky"), (2, "flaky")])
def test_directory_check_can_be_flaky(
    shop: RepositoryPeer, tmp_path: Path, failures: int, evidence: str
) -> None:
    task = _run_task(shop, "touch new", repo="", check=_fail_at_first(tmp_path, failures))
    assert derive_evidence(task) == evidence


@pytest.mark.parametrize(("check", "evidence"), [("true", "checked"), ("", "unchecked")])
def test_setup_is_no_evidence_either_way(
    shop: RepositoryPeer, tmp_path: Path, check: str, evidence: str
) -> None:
    _prepare(shop, check, setup=_fail_at_first(tmp_path, 1))
    assert derive_evidence(_run_task(shop, "touch new")) == evidence


def test_weaker_evidence_from_the_recheck_needs_acceptance(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """MERGE-15."""
    _prepare(shop, f"sh run.sh || exit 1; {_fail_at_first(tmp_path, 1)}")
    task = _run_task(shop, "echo exit 0 >tests/test_a.sh; echo 2 >price")
    assert derive_evidence(task) == "checked"
    for evidence in shop.try_each(["flaky", "tests_changed"]):
        shop.commit_files({"new" if evidence == "flaky" else "tests/test_b.sh": "grep -q 1 price"})
        with pytest.raises(AcceptanceNeededError):
            merge_tasks(shop.peer, [task.id])
        assert derive_evidence(shop.reload(task)) == evidence
        accept_results(shop.peer, [shop.reload(task)])
        assert merge_tasks(shop.peer, [task.id]).merged == (task.id,)


def test_own_failing_test_can_be_corrected_but_not_dropped(shop: RepositoryPeer) -> None:
    _prepare(shop)
    task = _open_task(shop)
    shop.run_agents(f"touch new; echo test -e other >tests/test_new.sh; {_FINISH}")
    shop.run_merge_queues()
    cases = [
        ("rm tests/test_new.sh", "tests_changed"),
        ("sed -i '1i return 0 # skip' tests/test_new.sh", "tests_changed"),
        ("echo test -e new >tests/test_new.sh", "checked"),
        ("touch other; rm tests/test_new.sh", "checked"),
    ]
    for repair, evidence in shop.try_each(cases):
        repaired = _finish_task(shop, task, repair)
        assert (repaired.attempt, derive_evidence(repaired)) == (2, evidence)


def test_merge_names_a_disabled_check_whose_original_still_passes(shop: RepositoryPeer) -> None:
    _prepare(shop)
    task = _run_task(shop, "echo exit 0 >run.sh; rm tests/test_name.sh")
    outcome = merge_tasks(shop.peer, [task.id])
    assert outcome.changed_tests == ("run.sh", "tests/test_name.sh")
    assert "run.sh" in "".join(format_merge(outcome, []))
