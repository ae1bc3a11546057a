"""The plugins that keep processes out of unit tests and report the CPU time of a run."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.harness.tiers import FAST_TIER

pytestmark = pytest.mark.integration

STARTS_PROCESSES = """
import contextlib, subprocess, sys, pytest

def start():
    subprocess.run([sys.executable, "-Sc", ""])

@pytest.fixture
def server():
    start()

def test_direct():
    start()

def test_fixture(server):
    pass

def test_suppressed():
    with contextlib.suppress(BaseException):
        start()

@pytest.mark.integration
def test_marked(server):
    start()

def test_in_process():
    pass
"""
DETACHES_A_PROCESS = """
import subprocess, sys

def test_orphan():
    code = "import os, time\\nif os.fork(): os._exit(0)\\nwhile time.process_time() < 4: pass"
    subprocess.run([sys.executable, "-c", code], capture_output=True)
"""


def run_pytest(root: Path, directory: Path, source: str, *options: str) -> str:
    (directory / "test_example.py").write_text(source, encoding="utf-8")
    return subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-rA", *options],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(root)},
        capture_output=True,
        encoding="utf-8",
    ).stdout


def test_unmarked_test_fails_if_it_starts_a_process(root: Path, tmp_path: Path) -> None:
    output = run_pytest(root, tmp_path, STARTS_PROCESSES, "-ptests.support.harness.tiers")
    assert re.findall(r"PASSED \S+::(\w+)", output) == ["test_marked", "test_in_process"]


def test_only_the_fast_tier_ignores_modules_of_other_tiers(root: Path, tmp_path: Path) -> None:
    source = "import pytest\npytestmark = pytest.mark.slow\nraise LookupError"
    options = ("-ptests.support.harness.tiers", "-m")
    assert FAST_TIER in (root / "Makefile").read_text(encoding="utf-8")
    assert "LookupError" not in run_pytest(root, tmp_path, source, *options, FAST_TIER)
    assert "LookupError" in run_pytest(root, tmp_path, source, *options, "slow")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can adopt orphans")
def test_reported_cpu_time_includes_a_detached_process(root: Path, tmp_path: Path) -> None:
    options = ("-pxdist", "-n1", "-ptests.support.harness.cpu_time")
    output = run_pytest(root, tmp_path, DETACHES_A_PROCESS, *options)
    [seconds] = re.findall(r"CPU time: (\d+) s", output)
    assert int(seconds) >= 4
