"""A stdio MCP server with a form in memory. `fill` sets its text, and all tools return that."""

from __future__ import annotations

import json
import sys
from typing import Any

TOOLS = ("fill", "submit", "read")
form = {"text": "empty"}


def answer(method: str, parameters: Any) -> object:
    if method == "initialize":
        server = {"name": "form", "version": "1"}
        return {"protocolVersion": "2025-06-18", "capabilities": {}, "serverInfo": server}
    if method == "tools/list":
        tools = [{"name": name, "inputSchema": {"type": "object"}} for name in TOOLS]
        return {"tools": [*tools[:-1], tools[-1] | {"annotations": {"readOnlyHint": True}}]}
    if method != "tools/call":
        return {}
    if parameters["name"] == "fill":
        form.update(parameters["arguments"])
    return {"content": [{"type": "text", "text": form["text"]}]}


if __name__ == "__main__":
    for request in map(json.loads, sys.stdin):
        if "id" in request:
            result = answer(request["method"], request.get("params"))
            print(json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result}), flush=True)
