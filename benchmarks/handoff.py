"""The time from `peer handoff` to the start of the agent on another machine, and its memory use.

Three homes with their services share a folder. The repository needs no setup, and the agent is a
script in the sandbox. The session is in Claude Code's format, which takes one more pass than that
of Codex. Memory is the peak resident size of the whole command.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path

from benchmarks.handover import MACHINES, Team, wait_until
from benchmarks.measure import print_verdict
from peer.coding.tasks.task_paths import CONVERSATION
from peer.engines.file_names import TRANSCRIPT
from peer.engines.json_fields import Json
from peer.home.version import PEER_COMMAND

ROUNDS = 1
MAX_START_S = 10
MAX_MEMORY_MIB = 200
TARGETS = (
    f"the agent starts within {MAX_START_S} s on a folder, also with a 50 MB session",
    f"the command needs at most {MAX_MEMORY_MIB} MiB",
)
# The sizes of the session's file and of each tool output, in bytes.
SESSIONS = {
    "50 kB": (50_000, 8_000),
    "50 MB": (50_000_000, 8_000),
    "50 MB in one line": (50_000_000, 50_000_000),
}
SANDBOX_PROGRAMS = Path(__file__).resolve().parents[1] / "build/sandbox/node_modules/.bin"
DECISION = "Store every amount in cents."
SENTENCE = "The total in src/billing/invoice_totals.py is rounded twice: see `round_total`. "


def run(rounds: int) -> None:
    """Hand off a session of each size."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        team = Team(Path(directory), "folder")
        del team.environment["PEER_WORK_SANDBOX"]
        team.environment["PATH"] += f"{os.pathsep}{SANDBOX_PROGRAMS}"
        if not shutil.which("srt", path=team.environment["PATH"]):
            print("  skipped: a handoff needs the sandbox; run `make sandbox`")
            return
        (team.root / "agent").write_text("#!/bin/sh\necho AGENT_STARTED; exec sleep 600\n")
        try:
            team.join()
            for number, (label, sizes) in enumerate(list(SESSIONS.items()) * rounds):
                project = _create_project(team, f"shop{number}")
                _write_session(team.root, project, *sizes)
                print(f"\nHandoff of a session of {label}\n")
                _measure_handoff(team, project)
        finally:
            for name in MACHINES:
                team.call(name, "uninstall", "--yes")


def _create_project(team: Team, name: str) -> Path:
    project = team.root / name
    project.mkdir()
    (project / ".gitignore").write_text(".env\n")
    (project / ".env").write_text("".join(f"KEY_{n}=plumtree{n}\n" for n in range(30)))
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (["init", "-q"], ["add", "."], ["commit", "-qm", name]):
        subprocess.run([*git, *arguments], cwd=project, env=team.environment, check=True)
    (project / "totals.py").write_text("TOTAL = 0\n")
    return project


def _list_turn(output: str) -> Iterator[tuple[str, Json]]:
    yield "user", {"type": "text", "text": DECISION}
    for _ in range(5):
        yield "assistant", {"type": "text", "text": SENTENCE * 5}
        yield "assistant", {"type": "tool_use", "name": "Bash", "input": {"command": SENTENCE}}
        yield "user", {"type": "tool_result", "content": output}


def _write_session(home: Path, project: Path, file_bytes: int, output_bytes: int) -> None:
    """Write a session in small pieces, because a child inherits this process's peak memory."""
    path = home / f".claude/projects/shop/{project.name}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", encoding="utf-8") as file:
        for number, (role, block) in enumerate(cycle(_list_turn("OUTPUT"))):
            ids = {"uuid": f"{number:036}", "parentUuid": f"{number - 1:036}"}
            record = {**ids, "type": role, "cwd": str(project), "message": {"content": [block]}}
            head, marker, tail = json.dumps(record).partition("OUTPUT")
            file.write(head)
            file.writelines(SENTENCE for _ in range(output_bytes // len(SENTENCE) if marker else 0))
            file.write(f"{tail}\n")
            if file.tell() >= file_bytes:
                return


def _wait_for_usage(pid: int) -> tuple[float, float]:
    """Return a child's CPU time in seconds and its peak memory in MiB."""
    if sys.platform == "win32":
        raise NotImplementedError("this benchmark needs a POSIX system")
    else:  # noqa: RET506 - mypy skips only the other branch
        usage = os.wait4(pid, 0)[2]
        units_per_mib = 1 << 20 if sys.platform == "darwin" else 1 << 10
        return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / units_per_mib


def _measure_handoff(team: Team, project: Path) -> None:
    command = [*PEER_COMMAND, "handoff", "desktop", "--engine", "script", "--yes", "--json"]
    command += ["--home", str(team.root / "laptop")]
    started_s = time.monotonic()
    with subprocess.Popen(
        command, cwd=project, env=team.environment, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        task_id = json.load(process.stdout)["id"]
        cpu_s, memory_mib = _wait_for_usage(process.pid)
    pattern = f"desktop/peers/*/tasks/{task_id}/{TRANSCRIPT}"
    wait_until(
        lambda: any(b"AGENT_STARTED" in path.read_bytes() for path in team.root.glob(pattern))
    )
    start_s = time.monotonic() - started_s
    records = (team.root / "desktop").glob(f"**/{task_id}/**/{CONVERSATION}")
    if not any(DECISION in path.read_text(encoding="utf-8") for path in records):
        raise RuntimeError("the conversation did not reach the worker")
    team.call("laptop", "task", "cancel", task_id)
    time.sleep(5)  # The worker frees its slot.
    print(f"  CPU time of the command: {cpu_s:.1f} s")
    print_verdict("start", f"at most {MAX_START_S} s", f"{start_s:.1f} s", start_s <= MAX_START_S)
    print_verdict(
        "memory",
        f"at most {MAX_MEMORY_MIB} MiB",
        f"{memory_mib:.0f} MiB",
        memory_mib <= MAX_MEMORY_MIB,
    )
