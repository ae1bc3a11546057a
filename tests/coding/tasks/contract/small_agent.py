"""A minimal coding agent, which stands for the programs that users add through a setting.

`small_agent.py URL acp` speaks the Agent Client Protocol on stdio. `small_agent.py URL PROMPT`
prints one answer. Both ask the scripted model at URL, and offer it a shell. The script uses only
the standard library, so it runs in a sandbox and does not share the SDK's reading of the protocol.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

Json = dict[str, Any]


class McpClient:
    """A connection to the MCP server that the ACP client has named."""

    def __init__(self, server: Json) -> None:
        variables = {variable["name"]: variable["value"] for variable in server["env"]}
        self._process = subprocess.Popen(
            [server["command"], *server["args"]],
            env=os.environ | variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        client = {"name": "small", "version": "1"}
        self.call("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        self._send({"method": "notifications/initialized"})

    def call(self, method: str, **parameters: object) -> Any:
        """Send a request and return its result."""
        self._send({"id": str(uuid.uuid4()), "method": method, "params": parameters})
        assert self._process.stdout is not None
        return next(
            reply["result"] for reply in map(json.loads, self._process.stdout) if "id" in reply
        )

    def _send(self, message: Json) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self._process.stdin, flush=True)


class Conversation:
    """A session with the model, which is saved in the home directory after every step."""

    def __init__(self, url: str, session_id: str, servers: list[Json]) -> None:
        self._url = url
        self._path = Path.home() / f"{session_id}.json"
        self._messages = json.loads(self._path.read_text()) if self._path.exists() else []
        self._mcp = McpClient(servers[0]) if servers else None
        self.usage = {"inputTokens": 0, "outputTokens": 0, "totalTokens": 0}

    def answer(self, prompt: str, report: Callable[[Json], None]) -> str:
        """Call tools until the model answers with text, and report each call as an ACP update."""
        self._append("user", {"type": "text", "text": prompt})
        while (block := self._ask_model())["type"] == "tool_use":
            call = {"toolCallId": block["id"], "title": block["name"], "rawInput": block["input"]}
            report(call | {"sessionUpdate": "tool_call", "status": "in_progress"})
            output = self._run_tool(block["name"], block["input"])
            content = [{"type": "content", "content": {"type": "text", "text": output}}]
            result = {"toolCallId": block["id"], "status": "completed", "content": content}
            report(result | {"sessionUpdate": "tool_call_update"})
            self._append("user", {"type": "tool_result", "content": output})
        return str(block["text"])

    def _ask_model(self) -> Any:
        body = json.dumps({"model": "scripted", "messages": self._messages}).encode()
        with urlopen(f"{self._url}/v1/messages", body) as response:
            reply = json.load(response)
        self.usage["inputTokens"] += reply["usage"]["input_tokens"]
        self.usage["outputTokens"] += reply["usage"]["output_tokens"]
        self.usage["totalTokens"] += sum(reply["usage"].values())
        self._append("assistant", reply["content"][0])
        return reply["content"][0]

    def _run_tool(self, name: str, arguments: Json) -> str:
        if name == "shell":
            command = ["/bin/sh", "-c", arguments["command"]]
            process = subprocess.run(command, input="", capture_output=True, text=True)
            return process.stdout + process.stderr
        assert self._mcp is not None
        return str(self._mcp.call("tools/call", name=name, arguments=arguments)["content"])

    def _append(self, role: str, block: Json) -> None:
        self._messages.append({"role": role, "content": [block]})
        self._path.write_text(json.dumps(self._messages))


class AcpServer:
    """The agent's side of ACP. It handles one request at a time, so it ignores cancellations."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._conversations: dict[str, Conversation] = {}

    def serve(self) -> None:
        """Answer requests until stdin is closed."""
        for request in map(json.loads, sys.stdin):
            if "id" not in request:
                continue
            try:
                reply = {"result": self._handle(request["method"], request["params"])}
            except HTTPError as error:
                reply = {"error": {"code": -32603, "message": str(error)}}
            _send_to_client({"id": request["id"], **reply})

    def _handle(self, method: str, parameters: Json) -> Json:
        session_id = parameters.get("sessionId") or str(uuid.uuid4())

        def report(update: Json) -> None:
            notification = {"sessionId": session_id, "update": update}
            _send_to_client({"method": "session/update", "params": notification})

        if method == "initialize":
            return {"protocolVersion": 1, "agentCapabilities": {"loadSession": True}}
        if method in ("session/new", "session/load"):
            servers = parameters["mcpServers"]
            self._conversations[session_id] = Conversation(self._url, session_id, servers)
            return {"sessionId": session_id}
        conversation = self._conversations[session_id]
        prompt = "\n".join(block["text"] for block in parameters["prompt"])
        content = {"type": "text", "text": conversation.answer(prompt, report)}
        report({"sessionUpdate": "agent_message_chunk", "content": content})
        return {"stopReason": "end_turn", "usage": conversation.usage}


def _send_to_client(message: Json) -> None:
    print(json.dumps({"jsonrpc": "2.0", **message}), flush=True)


def main() -> None:
    url, prompt = sys.argv[1], sys.argv[-1]
    print("small agent is starting", file=sys.stderr)
    if prompt == "acp":
        AcpServer(url).serve()
        return
    try:
        print(Conversation(url, str(uuid.uuid4()), []).answer(prompt, lambda update: None))
    except HTTPError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
