"""CPU time that the sandbox adds to a task, compared with the same task without it.

Each task changes a repository and has a check, so it uses the sandbox three times: for the agent,
for the snapshot and for the check. The time is that of the worker and of all its child processes.
Claude Code and Codex are measured too if AGENTS names the directory with their programs, as in
`make agents`; their model is a script that runs one command.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from benchmarks.measure import compare, print_verdict
from benchmarks.network import Network
from peer.extensions.code.queue.merge_queue import run_merge_queues
from peer.extensions.engines.sandbox.probe import find_sandbox_problem, run_probe
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.worker.loop import run_slot
from peer.extensions.tasks.worker.methods import make_task_runner
from peer.kernel.base.config.settings_editor import update_settings
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.platform.programs import require_program
from tests.extensions.engines.programs.model import (
    ModelRequest,
    ModelResponse,
    ToolCall,
    serve_model,
)
from tests.extensions.engines.programs.programs.account import CODEX

ROUNDS = 7
TARGETS = ("the sandbox adds at most 1 CPU second to a task",)
MAX_ADDED_CPU_S = 1.0
_ROOT = Path(__file__).resolve().parents[1]
_EDIT = "echo 2 >> price"  # Each task starts from the result of the previous one.


def run(rounds: int) -> None:
    """Measure each engine with and without the sandbox."""
    with (
        tempfile.TemporaryDirectory(prefix="bench-", dir="/var/tmp") as directory,
        _prepare_account(Path(directory)) as engines,
        closing(Network(directory, ["core"])) as network,
    ):
        peer = network.peers["core"]
        update_settings(peer.folder or "", {"engines.script": f"sh -c '{_EDIT}; echo done'"})
        if problem := find_sandbox_problem(peer):
            print(f"\nThe sandbox is not measured: {problem.description}; {problem.remedy}")
            return
        repository = _create_repository(Path(directory, "shop"))
        for engine in engines:
            trials = {
                name: partial(_measure_task, peer, repository, engine, no_sandbox=no_sandbox)
                for name, no_sandbox in (("unconfined", True), ("sandbox", False))
            }
            medians = compare(f"CPU time of a task for {engine}", "unconfined", trials, (), rounds)
            added_s = medians["sandbox"] - medians["unconfined"]
            bound = f"at most {MAX_ADDED_CPU_S:g} s"
            print_verdict("added CPU time", bound, f"{added_s:.2f} s", added_s <= MAX_ADDED_CPU_S)
        started_s = _cpu_seconds()
        run_probe(peer)
        print(f"\n  The probe, at most once an hour: {_cpu_seconds() - started_s:.2f} s")


@contextmanager
def _prepare_account(directory: Path) -> Iterator[list[str]]:
    """Give the agents a home of their own and a scripted model. Yield the engines to measure."""
    agents = os.environ.get("AGENTS")
    programs = [os.path.abspath(agents)] if agents else []
    programs.append(str(_ROOT / "build/sandbox/node_modules/.bin"))
    configuration = directory / "user/.codex/config.toml"
    configuration.parent.mkdir(parents=True)
    with serve_model(_edit_once) as model:
        configuration.write_text(CODEX.format(url=model.url))
        variables = {
            "HOME": str(directory / "user"),
            "PATH": os.pathsep.join([*programs, os.environ["PATH"]]),
            "ANTHROPIC_BASE_URL": model.url,
            "ANTHROPIC_API_KEY": "any",
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
            "HTTPS_PROXY": "http://127.0.0.1:1",  # Nothing leaves this machine.
            "NO_PROXY": "127.0.0.1",
        }
        with patch.dict(os.environ, variables):
            yield ["script", "claude", "codex"] if agents else ["script"]


def _edit_once(request: ModelRequest) -> ModelResponse:
    if request.tool_results:
        return "Done."
    if "Bash" in request.tools:
        return ToolCall("Bash", {"command": _EDIT})
    return ToolCall("exec_command", {"cmd": _EDIT, "login": False})


def _create_repository(path: Path) -> str:
    path.mkdir()
    (path / "price").write_text("1\n")
    git = [require_program("git"), "-c", "user.name=Kay", "-c", "user.email=kay@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--message", "Start"]):
        subprocess.run([*git, *arguments], cwd=path, capture_output=True, check=True)
    return str(path)


def _measure_task(peer: LocalPeer, repository: str, engine: str, *, no_sandbox: bool) -> float:
    options = TaskOptions(
        engine=engine, repo=repository, check="grep 2 price", no_sandbox=no_sandbox
    )
    task = submit.add_task(peer, "Raise the price.", options=options)
    run_merge_queues(peer)  # A new queue prepares its base before the first task can start.
    started_s = _cpu_seconds()
    run_slot(peer, 0, make_task_runner(0))
    run_merge_queues(peer)
    used_s = _cpu_seconds() - started_s
    task = peer.home[TaskStore].get(task.id)
    assert task.state == "done", task.reason
    return used_s


def _cpu_seconds() -> float:
    """Return the user and system time of this process and of its finished children."""
    return sum(os.times()[:4])
