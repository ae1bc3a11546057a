"""Codex, as `codex exec --json` (seen with 0.177.3). It hears what it is told when a turn ends."""

from __future__ import annotations

import json
import os
import tomllib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from peer.core.programs import find_program
from peer.worker.engines.engine import Heard, Turn
from protocol.tasks import Reach

Json = dict[str, Any]
_SHOWN = 200


class Codex:
    """See `Engine`."""

    program = "codex"
    install = "npm install -g @openai/codex"
    login = "codex login"
    steers = False
    _error = ""

    def command(self, turn: Turn) -> list[str]:
        """See `Engine.command`."""
        server = {
            "command": turn.server[0], "args": list(turn.server[1:]), "required": True,
            "default_tools_approval_mode": "approve",
            "startup_timeout_sec": 120,  # else a busy machine's agent does not begin
        }  # fmt: skip
        self._error = ""
        settings: Json = {f"mcp_servers.peer.{name}": value for name, value in server.items()}
        settings["approval_policy"] = "never"  # nobody is there to be asked
        if turn.reach == "folder":
            settings |= _folder(turn)
        else:
            settings["sandbox_mode"] = "read-only" if turn.reach == "answer" else "workspace-write"
            # `peer connect` opens a home and the shared folder to it, for commands of sessions.
            settings["sandbox_workspace_write.writable_roots"] = []
        for name in _others() if turn.reach != "own" else ():
            settings[f"mcp_servers.{name}.enabled"] = False
        for place in ("mcp_servers.peer.env", "shell_environment_policy.set"):
            settings |= {f"{place}.{name}": value for name, value in turn.environment.items()}
        return [
            self.program, "exec", *(["resume"] if turn.resumed else []),
            "--json", "--skip-git-repo-check",
            *(["--output-schema", turn.schema] if turn.schema else []),
            *(["--model", turn.model] if turn.model else []),
            *(word for name in settings for word in ("-c", f"{name}={_toml(settings[name])}")),
            *(word for name in _TOO_MUCH[turn.reach] for word in ("--disable", name)),
            *([turn.session] if turn.resumed else []), "-",
        ]  # fmt: skip

    def environment(self, turn: Turn) -> dict[str, str]:
        """See `Engine.environment`."""
        return {}

    def said(self, text: str) -> str:
        """See `Engine.said`."""
        return text

    def hear(self, line: str) -> Heard:
        """See `Engine.hear`."""
        try:
            event = json.loads(line)
        except ValueError:
            if line.startswith("Error: "):
                self._error = line.removeprefix("Error: ")
            return Heard(text=line)
        if not isinstance(event, dict):
            return Heard()
        kind, item = event.get("type"), event.get("item")
        if kind == "thread.started":
            return Heard(session=str(event.get("thread_id") or ""))
        if kind in ("item.started", "item.completed") and isinstance(item, dict):
            return _item(item, 1 if kind == "item.started" else -1)
        if kind == "turn.completed":
            used = event.get("usage") or {}
            counts = [int(used.get(f"{name}_tokens") or 0) for name in _COUNTED]
            return Heard(ended=True, tokens=counts[0] + counts[1] - counts[2])
        if kind in ("turn.failed", "error"):
            said = (event.get("error") or event).get("message")
            return Heard(ended=True, fault=str(said or "Codex failed"))
        return Heard()

    def last(self, code: int) -> Heard:
        """See `Engine.last`."""
        return Heard(fault=f"it ended with {code}: {self._error or 'it gave no result'}")


def _others() -> Iterable[str]:
    """The MCP servers in the person's own settings, which know what is the person's."""
    folder = os.environ.get("CODEX_HOME") or os.path.expanduser("~/.codex")
    with suppress(OSError, ValueError), open(os.path.join(folder, "config.toml"), "rb") as file:
        return [name for name in tomllib.load(file).get("mcp_servers", ()) if name != "peer"]
    return ()


def _folder(turn: Turn) -> Json:
    """A sandbox whose commands find nothing of this machine but programs and their task's files."""
    found = os.path.realpath(find_program(Codex.program) or "/usr/bin/env")
    package = os.path.dirname(os.path.dirname(os.path.dirname(found)))
    # It starts itself once more inside, and npm puts it where that would not find it.
    read = [
        package if os.path.basename(package) == "@openai" else found,
        os.path.dirname(turn.folder),  # what was given to the task, and the clone of its worktree
    ]
    files: Json = {":minimal": "read", ":workspace_roots": {".": "write"}}
    return {
        "default_permissions": "peer-guest",
        "permissions.peer-guest.filesystem": files | dict.fromkeys(read, "read"),
        "shell_environment_policy.inherit": "core",  # no keys
        "web_search": "disabled",
    }


# Who works for strangers sees no pictures of this disk; who only answers runs no commands.
_TOO_MUCH: dict[Reach, Sequence[str]] = {
    "answer": ("shell_tool", "unified_exec", "view_image", "multi_agent"),
    "folder": ("view_image", "multi_agent"), "own": (),
}  # fmt: skip
_TOOLS = ("command_execution", "mcp_tool_call", "file_change", "web_search")
_COUNTED = ("input", "output", "cached_input")


def _item(item: Json, change: int) -> Heard:
    if item.get("type") == "agent_message":
        said = str(item.get("text", "")) if change < 0 else ""
        return Heard(text=said, answer=said)
    if item.get("type") not in _TOOLS:
        return Heard()
    what = item.get("command") or item.get("tool") or item.get("query") or ""
    return Heard(calls=change, text=f"> {str(what)[:_SHOWN]}" if change > 0 else "")


def _toml(value: object) -> str:
    """A value as TOML has it; JSON is the same for texts, lists of them, and yes or no."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{_toml(name)}={_toml(one)}" for name, one in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False)
