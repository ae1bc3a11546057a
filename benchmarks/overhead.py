"""The CPU time and disk space of ten tasks, compared with a script that sets up only once.

Setup creates a virtual environment, and has pip install a local wheel with 20,000 files and 200 MB.
The check uses ten seconds of CPU time. The script has no sandbox: it sets up once, and checks the
base and each commit. The tasks are measured twice: on the laptop alone, and on a server, after
which the laptop repeats setup and the check to merge. All processes count, also detached ones.

`python -m benchmarks.overhead --help` lists variants, such as tasks that also edit the tests. Each
batch of those is checked a second time, with the base's tests.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import subprocess
import zipfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import night
from benchmarks.measure import print_verdict
from benchmarks.process_usage import adopt_orphans

ROUNDS = 1
TARGETS = (
    "ten tasks with a ten-second check cost at most 1.5 times the CPU time of a plain script",
    "a landed task keeps under 5 MB",
)
TASKS = 10
MAX_RATIO = 1.5
MAX_TASK_MB = 5
SOURCE_FILES = 300
FILE_BYTES = 10_000
SERVER = night.WORKERS[0]
SETUP = """python3 -m venv .venv
.venv/bin/pip install --quiet --no-index --requirement requirements.txt
echo "$PWD/src" >"$(echo .venv/lib/*/site-packages)/shop.pth"
"""
CHECK = ".venv/bin/python -B -m unittest discover --start-directory tests"
TEST = """import time, unittest
import dependency, module0

class ShopTest(unittest.TestCase):
    def test_slowly(self):
        while time.process_time() < {seconds}:
            sum(range(100_000))
"""
AGENT = """name=$(printf '%s' "$1" | grep -o 'step[0-9]*' | head -n 1)
echo 'PRICE = 1' >"src/$name.py"
echo finished
"""
EDIT_TESTS = """printf 'import %s\\n' "$name" >>"tests/test_$name.py"\n"""


class Scenario(NamedTuple):
    """The parameters of a measurement."""

    check_seconds: float = 10
    package_files: int = 20_000
    edit_tests: bool = False
    chained: bool = False
    local: bool = False


def run(rounds: int) -> None:
    """Measure the scenario of the targets."""
    for _ in range(rounds):
        measure_scenario(Scenario(local=True))
        measure_scenario(Scenario())


def measure_scenario(scenario: Scenario) -> None:
    """Run the script and the peers once, and print the figures."""
    with night.prepare_variables() as has_sandbox, night.open_repository() as repository:
        if not (has_sandbox and platform.system() == "Linux"):
            print("\nThe overhead is not measured: it needs Linux and `make sandbox`")
            return
        wheels = repository.parent / "wheels"
        _write_project(repository, _write_wheel(wheels, scenario.package_files), scenario)
        plain = repository.parent / "plain"
        night.run_git(repository, "clone", ".", str(plain))
        script_s = _measure_cpu(partial(_run_script, plain))
        servers = [] if scenario.local else [SERVER]
        team = night.Team(repository, servers)
        if scenario.local:
            team.call("laptop", "config", "set", "engines.script", "sh agent.sh")
            team.call("laptop", "config", "set", "work.normal", "script")
        for name in (*servers, "laptop"):
            team.call(name, "config", "set", "work.read", str(wheels))
        sizes_mb: list[float] = []
        peer_s = _measure_cpu(lambda: sizes_mb.extend(_run_peers(team, scenario)))
        merge_s = _measure_cpu(partial(team.call, "laptop", "task", "merge"))
        peer_s += merge_s
        if len({night.run_git(path, "rev-parse", "HEAD:") for path in (plain, repository)}) > 1:
            raise RuntimeError("the merged files differ from those of the script")
    home_mb, *task_sizes_mb = sizes_mb
    print(f"\n{TASKS} tasks, {scenario}\n")
    print(f"  CPU time: script {script_s:.1f} s, peer {peer_s:.1f} s, {peer_s / script_s:.2f} ×")
    print(f"  of that, the merge: {merge_s:.1f} s")
    print(f"  the worker's home before the merge: {home_mb:.0f} MB\n")
    if scenario == Scenario(chained=scenario.chained, local=scenario.local):
        ratio = peer_s / script_s
        print_verdict("peer ÷ script", "at most 1.5 ×", f"{ratio:.2f} ×", ratio <= MAX_RATIO)
    task_mb = max(task_sizes_mb)
    print_verdict("largest landed task", "under 5 MB", f"{task_mb:.2f} MB", task_mb < MAX_TASK_MB)


def _write_wheel(directory: Path, count: int) -> Path:
    directory.mkdir()
    path = directory / "dependency-1-py3-none-any.whl"
    metadata = {
        "METADATA": "Metadata-Version: 2.1\nName: dependency\nVersion: 1\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for number in range(count):
            name = f"dependency/{number // 500}/{number // 10}/{number}.dat"
            wheel.writestr(name, os.urandom(FILE_BYTES))
        for name, text in metadata.items():
            wheel.writestr(f"dependency-1.dist-info/{name}", text)
    return path


def _write_project(repository: Path, wheel: Path, scenario: Scenario) -> None:
    files = {
        ".peer.toml": f"setup = {json.dumps(SETUP)}\ncheck = {json.dumps(CHECK)}\n",
        ".gitignore": ".venv\n",
        "requirements.txt": f"{wheel}\n",
        "agent.sh": AGENT + (EDIT_TESTS if scenario.edit_tests else ""),
        "tests/test_shop.py": TEST.format(seconds=scenario.check_seconds),
    }
    files |= {f"tests/test_step{number}.py": "import module0\n" for number in range(TASKS)}
    for number in range(SOURCE_FILES):
        files[f"src/module{number}.py"] = f"DATA = '{os.urandom(FILE_BYTES // 2).hex()}'\n"
    for name, text in files.items():
        (repository / name).parent.mkdir(exist_ok=True)
        (repository / name).write_text(text)
    night.commit_all(repository, "Add the project")


def _measure_cpu(work: Callable[[], object]) -> float:
    """Return the CPU seconds of all processes that `work` starts, once they have ended."""
    before = os.times()
    with adopt_orphans():
        work()
        with suppress(ChildProcessError):
            while True:
                os.waitpid(-1, 0)
    after = os.times()
    user_s = after.children_user - before.children_user
    return user_s + after.children_system - before.children_system


def _run_script(repository: Path) -> None:
    steps = [
        f"sh agent.sh step{number}; git add .; git commit --message step; {CHECK}"
        for number in range(TASKS)
    ]
    script = "\n".join([SETUP, CHECK, *steps])
    subprocess.run(["sh", "-ec", script], cwd=repository, capture_output=True, check=True)


def _run_peers(team: night.Team, scenario: Scenario) -> list[float]:
    """Run the tasks, and return the MB of the worker's home and of each task's directory."""
    plan = team.repository.parent / "plan.toml"
    worker = "laptop" if scenario.local else SERVER
    lines = [] if scenario.local else ['squad = "dev"']
    for number in range(TASKS):
        lines += ["[[task]]", f'name = "t{number}"', f'text = "step{number}"']
        if scenario.chained and number:
            lines.append(f'after = ["t{number - 1}"]')
    plan.write_text("\n".join(lines))
    home = team.repository.parent / worker / "home"
    daemon = team.start(worker, "run", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        night.run_plan(team, plan, TASKS, worker)
        team.wait_for_workers()
        sizes_mb = [_count_megabytes(path) for path in (home, *home.glob("peers/*/tasks/*"))]
    finally:
        night.stop_processes([daemon])
        team.stop_workers()
    return sizes_mb


def _count_megabytes(directory: Path) -> float:
    total_bytes = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total_bytes += 512 * path.lstat().st_blocks
    return total_bytes / 1e6


def main() -> None:
    """Measure a variant of the scenario."""
    parser = argparse.ArgumentParser(description=__doc__, argument_default=argparse.SUPPRESS)
    parser.add_argument("--check-seconds", type=float, help="CPU time of the check")
    parser.add_argument("--package-files", type=int, help="number of installed files")
    parser.add_argument("--edit-tests", action="store_true", help="each task also edits a test")
    parser.add_argument("--chained", action="store_true", help="each task follows the last one")
    parser.add_argument("--local", action="store_true", help="the laptop runs the tasks itself")
    measure_scenario(Scenario(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
