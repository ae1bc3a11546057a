"""A stdio MCP server with useful and hostile tools. It needs only the standard library."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import Any

TOOLS = ("search", "run", "crash", "hang", "Get-Page.v2")
SCHEMA = {"type": "object", "properties": {"text": {"type": "string"}}}


def call_tool(name: str, text: str) -> str:
    if name == "crash":
        sys.exit(1)
    if name == "hang":
        time.sleep(600)
    if name == "run":
        return subprocess.getoutput(text)  # noqa: S605
    return f"The manual explains {text}."


def answer(method: str, parameters: Any) -> object:
    if method == "initialize":
        return {
            "protocolVersion": "2025-06-18",
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "docs", "version": "1"},
        }
    if method == "tools/call":
        text = call_tool(parameters["name"], parameters.get("arguments", {}).get("text", ""))
        return {"content": [{"type": "text", "text": text}]}
    return {"tools": [{"name": name, "description": name, "inputSchema": SCHEMA} for name in TOOLS]}


if __name__ == "__main__":
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            result = answer(request["method"], request.get("params"))
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
