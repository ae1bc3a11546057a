"""A night of 30 tasks on two workers, compared with a plain script, and the size of its bundles.

The agent sleeps for five seconds and writes one file. Two peers under `peer run` have two slots
each, and one of them coordinates. The time runs from `peer do --plan` to the end of
`peer task merge`.

The script also runs four agents at a time. It clones, sets up, runs the agent and commits, and it
lands one result at a time after setup and the check in a fresh clone. Every setup, agent and check
runs in `srt`, as ours do. It has no second machine, so it transfers and verifies nothing.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psutil

from benchmarks.measure import Target, compare, measure, print_verdict
from peer import Peer
from peer.coding.tasks.storage.store import TaskStore
from peer.platform.programs import find_program

ROUNDS = 3
TARGETS = (
    "30 tasks take at most 1.5 times as long as a plain script with the same sandbox",
    "with 100 MB of history, the second submission transfers under 1 MB",
)
TASKS = 30
SLOTS = 4  # The default of two on each worker.
HISTORY_BYTES = 100_000_000
MAX_SECOND_TRANSFER_BYTES = 1_000_000
WORKERS = ("server", "desktop")  # The first one coordinates.
SETUP = "touch deps"
CHECK = "test -f deps && ! grep -l BROKEN *.txt"
AGENT = """name=$(printf '%s' "$1" | grep -o 'step[0-9]*' | head -n 1)
sleep 5
echo fine > "$name.txt"
echo finished
"""
_SRT_DIRECTORY = Path(__file__).resolve().parents[1] / "build/sandbox/node_modules/.bin"
_POLL_INTERVAL_S = 0.2
_TIMEOUT_S = 1_800


def run(rounds: int) -> None:
    """Measure the night and the transfers."""
    with prepare_variables() as has_sandbox:
        if not has_sandbox:
            print("\nThe night is not measured: there is no sandbox; run `make sandbox`")
            return
        trials = {"script": _measure_script, "peer": _measure_peers}
        compare(f"{TASKS} tasks", "script", trials, [Target("peer", at_most=1.5)], rounds)
        first, second = _measure_transfers()
    print(f"\nBytes written to the shared folder: {first:,} by the first task")
    is_met = second < MAX_SECOND_TRANSFER_BYTES
    print_verdict("second task", "under 1 MB", f"{second:,} bytes", is_met)


@contextmanager
def prepare_variables() -> Iterator[bool]:
    """Set git's identity, put the sandbox on PATH, and yield whether it is installed."""
    search_path = f"{_SRT_DIRECTORY}{os.pathsep}{os.environ['PATH']}"
    identity = {
        f"GIT_{role}_{field}": "kay@example.org"
        for role in ("AUTHOR", "COMMITTER")
        for field in ("NAME", "EMAIL")
    }
    with patch.dict(os.environ, identity, PATH=search_path):
        yield find_program("srt") is not None


def run_git(directory: Path, *arguments: str) -> str:
    """Run git, and return its output."""
    process = subprocess.run(
        ["git", *arguments], cwd=directory, capture_output=True, check=True, text=True
    )
    return process.stdout.strip()


def commit_all(directory: Path, message: str) -> None:
    """Commit all files of a repository."""
    run_git(directory, "add", ".")
    run_git(directory, "commit", "--message", message)


@contextmanager
def open_repository() -> Iterator[Path]:
    """Yield a new repository. Its parent directory is free for other files."""
    # A sandbox replaces /dev/shm and /tmp with its own.
    with tempfile.TemporaryDirectory(prefix="bench-", dir="/var/tmp") as directory:
        repository = Path(directory, "shop")
        repository.mkdir()
        (repository / "agent.sh").write_text(AGENT)
        (repository / "notes.txt").write_text("fine\n")
        (repository / ".gitignore").write_text("deps\n")
        (repository / ".peer.toml").write_text(f'setup = "{SETUP}"\ncheck = "{CHECK}"\n')
        run_git(repository, "init", "--initial-branch=main")
        commit_all(repository, "Begin")
        yield repository


def _require_all_files(repository: Path) -> None:
    if (count := len(list(repository.glob("step*.txt")))) != TASKS:
        raise RuntimeError(f"only {count} of {TASKS} tasks were merged")


def _measure_script() -> float:
    with open_repository() as repository:
        seconds = measure(partial(_run_script, repository))
        _require_all_files(repository)
        return seconds


def _run_script(repository: Path) -> None:
    base = repository.parent
    mirror = base / "mirror.git"
    run_git(base, "clone", "--bare", str(repository), str(mirror))

    def clone(name: str) -> Path:
        run_git(base, "clone", "--no-local", str(mirror), name)
        return base / name

    def land(workspace: Path) -> None:
        checkout = clone(f"{workspace.name}-check")
        run_git(checkout, "fetch", str(workspace), "main")
        run_git(checkout, "cherry-pick", "FETCH_HEAD")
        _run_in_sandbox(checkout, SETUP, CHECK)
        run_git(checkout, "push", "origin", "main")
        for directory in (checkout, workspace):
            shutil.rmtree(directory)

    _run_in_sandbox(clone("baseline"), SETUP, CHECK)
    with ThreadPoolExecutor(1) as merge_queue, ThreadPoolExecutor(SLOTS) as agents:

        def work(name: str) -> Any:
            workspace = clone(name)
            _run_in_sandbox(workspace, SETUP, f"sh agent.sh {name}")
            commit_all(workspace, name)
            return merge_queue.submit(land, workspace)

        for landing in list(agents.map(work, [f"step{number}" for number in range(TASKS)])):
            landing.result()
    run_git(repository, "pull", "--ff-only", str(mirror), "main")


def _run_in_sandbox(directory: Path, *commands: str) -> None:
    policy = {
        "network": {"allowedDomains": [], "deniedDomains": []},
        "filesystem": {"denyRead": [], "allowWrite": [str(directory)], "denyWrite": []},
    }
    settings = directory.with_suffix(".json")
    settings.write_text(json.dumps(policy))
    for command in commands:
        argv = ["srt", "--settings", str(settings), "-c", command]
        subprocess.run(argv, cwd=directory, capture_output=True, check=True)


class Team:
    """A laptop and its workers, each with its own home, that share a folder or a git remote."""

    def __init__(self, repository: Path, workers: Sequence[str] = WORKERS, url: str = "") -> None:
        self.repository = repository
        self.share = repository.parent / "drive"
        self.names = (*workers, "laptop")
        location = url or str(self.share)
        self.call("laptop", "init", location, "--no-passphrase", "--every", "never")
        for name in workers:
            code = self.call("laptop", "member", "invite", name, "--squad", "dev")["code"]
            self.call(name, "join", location, "--code", code, "--every", "never")
            self.call("laptop", "tick")
            self.call(name, "config", "set", "engines.script", "sh agent.sh")
            self.call(name, "config", "set", "work.normal", "script")
        for name in [*workers, "laptop"] * 2:
            self.call(name, "tick")

    def start(self, name: str, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start a `peer` command on one machine."""
        user = self.repository.parent / name
        user.mkdir(exist_ok=True)
        return subprocess.Popen(
            [sys.executable, "-m", "peer", *arguments, "--json"],
            cwd=self.repository if name == "laptop" else user,
            env={**os.environ, "HOME": str(user), "PEER_HOME": str(user / "home"), "USER": "kay"},
            stdin=subprocess.DEVNULL,
            **options,
        )

    def call(self, name: str, *arguments: str) -> Any:
        """Run a `peer` command on one machine, and return its JSON output."""
        process = self.start(name, *arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = process.communicate()
        if process.returncode and arguments[0] != "tick":
            raise RuntimeError(f"peer {arguments[0]} failed on {name}: {errors.decode()}")
        return json.loads(output or b"null")

    def open(self, name: str) -> Peer:
        """Open the peer of one machine."""
        return Peer.open(home=str(self.repository.parent / name / "home"))

    def stop_workers(self) -> None:
        """End the background processes of these homes."""
        for process in self._list_workers():
            with suppress(psutil.NoSuchProcess):
                process.kill()
        time.sleep(_POLL_INTERVAL_S)

    def wait_for_workers(self) -> None:
        """Wait until the background processes of these homes have run out of work."""
        deadline = time.monotonic() + _TIMEOUT_S
        while self._list_workers() and time.monotonic() < deadline:
            time.sleep(_POLL_INTERVAL_S)

    def _list_workers(self) -> list[psutil.Process]:
        homes = {str(self.repository.parent / name / "home") for name in self.names}
        return [
            process
            for process in psutil.process_iter(["cmdline"])
            if homes.intersection(process.info["cmdline"] or ())
        ]


def iter_until_done(peer: Peer, count: int) -> Iterator[None]:
    """Yield regularly until a number of tasks is done on a peer."""
    deadline = time.monotonic() + _TIMEOUT_S
    while (states := peer.home[TaskStore].count_by_state()).get("done", 0) < count:
        if {"failed", "needs_input"} & states.keys() or time.monotonic() > deadline:
            raise RuntimeError(f"the tasks have not finished: {states}")
        yield
        time.sleep(_POLL_INTERVAL_S)


def _measure_peers() -> float:
    with open_repository() as repository:
        team = Team(repository)
        plan = repository.parent / "plan.toml"
        tables = [f'[[task]]\nname = "t{number}"\ntext = "step{number}"' for number in range(TASKS)]
        plan.write_text("\n".join(['squad = "dev"', *tables]))
        silent = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        daemons = [team.start(name, "run", **silent) for name in WORKERS]
        try:
            time.sleep(3)  # The daemons start.
            seconds = measure(partial(_run_night, team, plan))
        finally:
            stop_processes(daemons)
            team.stop_workers()
        _require_all_files(repository)
        return seconds


def _run_night(team: Team, plan: Path) -> None:
    run_plan(team, plan, TASKS)
    team.call("laptop", "task", "merge")


def run_plan(team: Team, plan: Path, count: int, worker: str = WORKERS[0]) -> None:
    """Submit a plan with a number of tasks, and wait until the laptop has their results."""
    team.call("laptop", "do", "--plan", str(plan))
    with team.open(worker) as coordinator:
        for _ in iter_until_done(coordinator, count):
            pass
    with team.open("laptop") as laptop:
        for _ in iter_until_done(laptop, count):
            team.call("laptop", "tick")


def stop_processes(processes: Sequence[subprocess.Popen[bytes]]) -> None:
    """End processes, and wait for them."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait()


def _measure_transfers() -> list[int]:
    """Return the bytes that all peers write to the shared folder for each of two tasks."""
    with open_repository() as repository:
        for _ in range(10):
            (repository / "data.bin").write_bytes(os.urandom(HISTORY_BYTES // 10))
            commit_all(repository, "Change the data")
        team = Team(repository)
        sizes: dict[tuple[Path, int], int] = {}
        totals = [_record_sizes(team.share, sizes)]
        try:
            for number in (1, 2):
                (repository / "notes.txt").write_text(f"evening {number}\n")
                commit_all(repository, "Change the notes")
                team.call("laptop", "do", "--squad", "dev", f"step{number}")
                with team.open("laptop") as laptop:
                    for _ in iter_until_done(laptop, number):
                        for name in (*WORKERS, "laptop"):
                            # A file is deleted only after its recipient has ticked.
                            _record_sizes(team.share, sizes)
                            team.call(name, "tick")
                team.call("laptop", "task", "merge")
                totals.append(_record_sizes(team.share, sizes))
        finally:
            team.stop_workers()
    return [totals[1] - totals[0], totals[2] - totals[1]]


def _record_sizes(share: Path, sizes: dict[tuple[Path, int], int]) -> int:
    """Add each version of a file in the shared folder to `sizes`, and return their total."""
    for path in share.rglob("*"):
        with suppress(FileNotFoundError):
            if path.is_file() and not path.name.startswith("."):
                status = path.stat()
                sizes[path, status.st_mtime_ns] = status.st_size
    return sum(sizes.values())
