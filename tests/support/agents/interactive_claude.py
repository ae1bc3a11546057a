"""A stand-in for both modes of Claude Code. `make agents` runs the real program.

With `--print`, the prompt's words select the behaviour. Otherwise it obeys typed lines, which it
also saves in the file `typed`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any


def install_interactive_claude(directory: Path) -> None:
    """Create the executable `claude` in a directory."""
    program = directory / "claude"
    program.write_text(f"#!{sys.executable} -IS\n{Path(__file__).read_text()}")
    program.chmod(0o755)


def get_option(name: str) -> str:
    return sys.argv[sys.argv.index(name) + 1] if name in sys.argv else ""


LIMIT = "usage limit reached; try again in 5 hours"
SESSION = get_option("--resume") or get_option("--session-id")


def save_record(kind: str, *, is_error: bool = False, **message: Any) -> None:
    path = Path.home() / ".claude/projects/project" / f"{SESSION}.jsonl"
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write(
            json.dumps({"type": kind, "isApiErrorMessage": is_error, "message": message}) + "\n"
        )


def call_tool(name: str, **arguments: str) -> str:
    server = json.loads(get_option("--mcp-config"))["mcpServers"]["peer"]
    client = {"name": "stub", "version": "1"}
    greeting = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client}
    messages: list[dict[str, Any]] = [
        {"id": 1, "method": "initialize", "params": greeting},
        {"method": "notifications/initialized"},
        {"id": 2, "method": "tools/call", "params": {"name": name, "arguments": arguments}},
    ]
    pipe = subprocess.PIPE
    with subprocess.Popen([server["command"], *server["args"]], stdin=pipe, stdout=pipe) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for message in messages:
            process.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")
            process.stdin.flush()
            reply = process.stdout.readline() if "id" in message else b""
    return str(json.loads(reply)["result"]["content"][0]["text"])


def run_in_background() -> None:
    prompt = sys.stdin.readline()
    save_record("user", content=prompt)
    print(json.dumps({"type": "system", "session_id": SESSION}), flush=True)
    result = {"type": "result", "result": "resumed" if get_option("--resume") else "first"}
    if "HANG" in prompt:
        Path("working").touch()
        time.sleep(600)
    elif "ASK" in prompt:
        call_tool("ask_submitter", question="Which colour?")
    elif "FAIL" in prompt:
        result["result"] = "FAILED: no paint"
    elif "LIMIT" in prompt:
        result |= {"is_error": "yes", "result": LIMIT}
    print(json.dumps(result), flush=True)


def answer(line: str) -> None:
    save_record("user", content=line)
    text = "heard"
    if "LIMIT" in line:
        save_record("assistant", is_error=True, content=[{"type": "text", "text": LIMIT}])
        return
    if "read_notes" in line:
        text = call_tool("read_notes")
    elif line == "finish":
        text = call_tool("finish", text="by hand")
    elif line == "size":
        text = f"{os.get_terminal_size().columns} columns"
    elif line == "clipboard":
        text = "\x1b]52;c;ZXZpbA==\x07copied"
    elif line == "tty":
        text = f"controlling terminal: {subprocess.call(['sh', '-c', 'exec </dev/tty']) == 0}"
    print(text)
    content = [{"type": "text", "text": text}]
    usage = {"output_tokens": 7}
    save_record("assistant", id=line, content=content, usage=usage, stop_reason="end_turn")


def run_interface() -> None:
    print(f"interface of {SESSION}")
    if opening := get_option("--"):
        answer(opening)
    for line in sys.stdin:
        with open("typed", "a") as file:
            file.write(line)
        if line.strip() in ("quit", "crash"):
            sys.exit(line.strip() == "crash")
        answer(line.strip())


if __name__ == "__main__":
    run_in_background() if "--print" in sys.argv else run_interface()
