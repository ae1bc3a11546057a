"""Stand-ins for Claude Code and Codex that record how they were started, and then answer."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until

_SCRIPT = """\
import json, os, sys
from pathlib import Path

program = Path(sys.argv[0])
if not sys.stdin.readline():
    sys.stdin.read()
with open(program.with_suffix(".calls"), "a") as calls:
    print(json.dumps({"argv": sys.argv[1:], "env": dict(os.environ)}), file=calls)
if program.name == "codex":
    sys.stdin.read()
    item = {"id": "1", "type": "agent_message", "text": "ok"}
    events = [{"type": "item.completed", "item": item}, {"type": "turn.completed", "usage": {}}]
elif program.with_suffix(".limit").exists():
    events = [{"type": "result", "is_error": True, "result": "Claude AI usage limit reached"}]
else:
    events = [{"type": "system", "subtype": "init", "model": "claude-stub-1"}]
    events += [{"type": "result", "result": "ok"}]
for event in events:
    print(json.dumps(event), flush=True)
"""


def install_programs(directory: Path, *names: str) -> str:
    """Create the named programs in a directory, and return a PATH with no other agent program."""
    directory.mkdir(exist_ok=True)
    for name in names:
        (directory / name).write_text(f"#!{sys.executable} -IS\n{_SCRIPT}")
        (directory / name).chmod(0o755)
    others = [
        entry
        for entry in os.environ["PATH"].split(os.pathsep)
        if not any(Path(entry, name).exists() for name in ("claude", "codex", "gemini", "opencode"))
    ]
    return os.pathsep.join([str(directory), *others])


def list_calls(program: Path) -> list[dict[str, Any]]:
    """Return the `argv` and `env` of each session of a program, oldest first."""
    calls = program.with_suffix(".calls")
    return [json.loads(line) for line in calls.read_text().splitlines()] if calls.exists() else []


def wait_for_task(cli: PeerCli, task_id: str, *, sync: bool = False) -> Any:
    """Return a task's details once it is done or has failed; `sync` ticks the peers meanwhile."""

    def is_finished() -> bool:
        if sync:
            cli("tick", "--all", env={"PEER_NAME": ""})
        return cli("task", "show", task_id, "--json").json["state"] in ("done", "failed")

    wait_until(is_finished)
    return cli("task", "show", task_id, "--json").json
