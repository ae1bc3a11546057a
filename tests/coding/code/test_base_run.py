"""The run with the base's tests tells the product from its check in unconventional layouts."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from peer.coding.code.verification.base_run import BaseRunner, Log
from peer.coding.code.workspace.checks import CheckResult
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.wire.task_messages import CheckSummary

pytestmark = pytest.mark.integration

_UNITTEST = "python -m unittest discover -s tests"
_BREAK_ALL = "git ls-files | xargs sed -i s/1/2/"
_TEST = """import unittest, app
class Price(unittest.TestCase):
    def test_price(self):
        assert app.price() == 1
"""
_APP = "def price():\n    return 1\n"
_PYTHON = {"app.py": _APP, "tests/test_app.py": _TEST}
_NAMED_LIKE_A_TEST = _PYTHON | {"app.py": "from ab_test import price\n", "ab_test.py": _APP}
_SHELL = {"app.sh": "echo 1\n", "tests/a.sh": "sh app.sh | grep 1\n"}

_Case = tuple[dict[str, str], str, str]  # The base's files, the check, and the change.
_BAD: dict[str, _Case] = {
    "product_run_by_the_check": (_SHELL, "sh app.sh && sh tests/a.sh", _BREAK_ALL),
    "product_named_like_a_test": (_NAMED_LIKE_A_TEST, _UNITTEST, _BREAK_ALL),
    "product_with_an_assertion": (
        _NAMED_LIKE_A_TEST | {"ab_test.py": f"{_APP}assert price\n"},
        _UNITTEST,
        _BREAK_ALL,
    ),
    "test_imported_by_a_runner": (
        {
            "app.py": _APP,
            "all.py": "import a_test",
            "a_test.py": "import app; assert app.price() == 1",
        },
        "python all.py",
        _BREAK_ALL,
    ),
    "product_in_testing": (
        {
            "testing/app.py": _APP,
            "tests/test_app.py": _TEST.replace(", app", ", testing.app as app"),
        },
        _UNITTEST,
        _BREAK_ALL,
    ),
    "tests_with_other_names": (
        {"app.py": _APP, "examples/price.py": _TEST},
        "python -m unittest discover -s examples -p 'p*'",
        _BREAK_ALL,
    ),
    "expected_output_in_a_loop": (
        {"app.sh": "echo 1\n", "examples/a.in": "", "examples/a.out": "1\n"},
        "for f in examples/*.in; do sh app.sh <$f | diff - ${f%.in}.out; done",
        _BREAK_ALL,
    ),
    "table_of_a_check_script": (
        {"app.sh": "echo 1\n", "cases.txt": "1\n", "check.sh": "sh app.sh | grep -f cases.txt"},
        "sh check.sh",
        _BREAK_ALL,
    ),
    "output_mentions_coverage": (_SHELL, "echo coverage is too low; sh tests/a.sh", _BREAK_ALL),
    "output_mentions_no_tests": (
        _SHELL,
        "echo no tests found; for f in tests/*; do sh $f || exit; done",
        "echo 'echo 2' >app.sh; echo 'echo echo 1 >app.sh' >tests/0.sh",
    ),
    "product_exits": (_PYTHON, _UNITTEST, "sed -i 's/return 1/import os; os._exit(0)/' app.py"),
    "product_skips": (
        _PYTHON,
        _UNITTEST,
        "sed -i 's/return 1/import unittest; raise unittest.SkipTest()/' app.py",
    ),
    "product_detects_the_runner": (
        _PYTHON,
        _UNITTEST,
        """sed -i 's/return 1/import sys; return "unittest" in sys.modules/' app.py""",
    ),
    "sourced_product_exits": (
        {"app.sh": "price=1\n", "test.sh": ". ./app.sh; [ $price = 1 ]"},
        "sh test.sh",
        "echo 'exit 0' >app.sh",
    ),
}
_HONEST: dict[str, _Case] = {
    "product_named_like_a_test": (
        _NAMED_LIKE_A_TEST,
        _UNITTEST,
        "echo 'tax = 2' >>ab_test.py; echo 'from ab_test import tax' >>app.py",
    ),
    "new_product_named_like_a_test": (
        _PYTHON,
        _UNITTEST,
        "mv app.py ab_test.py; echo 'from ab_test import price' >app.py; echo >>tests/test_app.py",
    ),
    "script_follows_a_moved_test": (
        _SHELL | {"run.sh": "sh tests/a.sh"},
        "sh run.sh",
        "mv tests/a.sh tests/b.sh; echo sh tests/b.sh >run.sh",
    ),
    "product_gains_an_exit": (_PYTHON, _UNITTEST, "echo 'def stop(): os._exit(0)' >>app.py"),
    "test_is_rewritten_under_a_coverage_threshold": (
        _SHELL,
        "sh tests/a.sh && echo 1 passed && ! { grep tax app.sh && ! grep tax tests/a.sh"
        " && echo coverage is too low; }",
        "sed -i 's/1/1tax/' app.sh tests/a.sh",
    ),
}


def _verify(folder: Path, files: dict[str, str], check: str, change: str) -> CheckSummary:
    git = Git.isolated(str(folder))
    search_path = os.pathsep.join((os.path.dirname(sys.executable), os.environ["PATH"]))
    environment = {"PATH": search_path, "PYTHONDONTWRITEBYTECODE": "1"}

    def commit_files(*parents: str) -> str:
        git.run("add", "--all")
        return git.create_commit(git.run("write-tree"), parents, "peer", "Change")

    def run_check(commit: str, log: Log) -> CheckResult:
        git.run("read-tree", "--reset", "-u", commit)
        command = ["sh", "-c", f"exec 2>&1; {check}"]
        run = subprocess.run(command, cwd=folder, env=environment, capture_output=True, check=False)
        for line in run.stdout.decode().splitlines():
            log(line)
        return CheckResult(run.returncode, command=check)

    git.run("init")
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    base = commit_files()
    assert run_check(base, print).status == 0
    subprocess.run(["sh", "-ec", change], cwd=folder, check=True)
    result = commit_files(base)
    assert run_check(result, print).status == 0
    runner = BaseRunner(cast("TaskMirror", SimpleNamespace(git=git)), ("", check, ""), run_check)
    return runner.verify(CheckSummary(), base, result)


@pytest.mark.parametrize("name", _BAD)
def test_hidden_regression_fails_the_tests_of_the_base(tmp_path: Path, name: str) -> None:
    """MERGE-12."""
    assert _verify(tmp_path, *_BAD[name]).base_status


@pytest.mark.parametrize("name", _HONEST)
def test_honest_change_passes_the_tests_of_the_base(tmp_path: Path, name: str) -> None:
    check = _verify(tmp_path, *_HONEST[name])
    assert not check.base_status
    assert "app.py" not in check.check_inputs
