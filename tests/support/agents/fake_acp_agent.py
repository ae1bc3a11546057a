"""An agent that speaks the Agent Client Protocol and follows a script, without any model.

`FakeAcpAgent` writes the script and reads the messages that the agent has received. The script has
one list of steps for each prompt, counted across all processes; the last list is repeated. A step
is an object with one of these keys:

    say, think   Send a chunk of a message or a thought.
    update       Send a session update.
    ask          Announce a tool call, request permission for it, and complete it if allowed.
    request      Send any other request, as [METHOD, PARAMS].
    print, log   Write a line to stdout or stderr, `repeat` times over.
    wait         Wait for `session/cancel`. If the value is a step, keep running it meanwhile.
    end, error   Answer the prompt with this result or error. The default is `end_turn`.
    exit         Exit with this code.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any

Json = dict[str, Any]
_OPTIONS = [
    {"optionId": kind, "name": kind, "kind": kind}
    for kind in ("allow_always", "allow_once", "reject_always", "reject_once")
]


class FakeAcpAgent:
    """The test's side of the agent. `command` is the value for the setting `acp.NAME`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.command = f"{sys.executable} -I -S {__file__} {directory}"

    def write_script(self, *prompts: list[Json], replies: dict[str, Json] | None = None) -> None:
        """Set the steps for each prompt, and the `result` or `error` for other methods."""
        script = {"prompts": prompts, "replies": replies or {}}
        (self._directory / "script.json").write_text(json.dumps(script))

    def list_messages(self) -> list[Json]:
        """Return all messages that the agent has received."""
        path = self._directory / "received.jsonl"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [json.loads(line) for line in lines]

    def list_requests(self, method: str) -> list[Json]:
        """Return the parameters of the received requests or notifications with a method."""
        return [item["params"] for item in self.list_messages() if item.get("method") == method]

    def list_prompts(self) -> list[str]:
        """Return the texts of the prompts."""
        return [request["prompt"][0]["text"] for request in self.list_requests("session/prompt")]

    def list_decisions(self) -> list[str]:
        """Return the kind of the selected option, or `cancelled`, for each permission request."""
        results = [message["result"] for message in self.list_messages() if "result" in message]
        return [result["outcome"].get("optionId", "cancelled") for result in results]


class _Server:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._script = json.loads((directory / "script.json").read_text())
        self._messages = SimpleQueue[Json]()
        self._cancelled = Event()
        self._session = "session-1"
        self._call_count = 0

    def run(self) -> None:
        Thread(target=self._read_messages, daemon=True).start()
        while True:
            request = self._messages.get()
            self._send(id=request["id"], **self._answer(request["method"]))

    def _read_messages(self) -> None:
        for line in sys.stdin:
            with open(self._directory / "received.jsonl", "a") as file:
                file.write(line)
            message = json.loads(line)
            if message.get("method") == "session/cancel":
                self._cancelled.set()
            elif "id" in message:
                self._messages.put(message)
        os._exit(0)

    def _send(self, **message: object) -> None:
        sys.stdout.write(json.dumps({"jsonrpc": "2.0", **message}) + "\n")
        sys.stdout.flush()

    def _send_update(self, update: Json) -> None:
        self._send(method="session/update", params={"sessionId": self._session, "update": update})

    def _answer(self, method: str) -> Json:
        if method in self._script["replies"]:
            return dict(self._script["replies"][method])
        if method == "initialize":
            return {"result": {"protocolVersion": 1, "agentCapabilities": {"loadSession": True}}}
        if method == "session/load":
            self._run_step({"say": "A replayed message."})
        if method != "session/prompt":
            return {"result": {"sessionId": self._session}}
        prompts = self._script["prompts"]
        number = len(FakeAcpAgent(self._directory).list_prompts())
        for step in prompts[min(number, len(prompts)) - 1]:
            if "end" in step or "error" in step:
                return {"result": step["end"]} if "end" in step else step
            self._run_step(step)
            if self._cancelled.is_set():
                self._cancelled.clear()
                return {"result": {"stopReason": "cancelled"}}
        return {"result": {"stopReason": "end_turn"}}

    def _run_step(self, step: Json) -> None:
        for key, kind in (("say", "agent_message_chunk"), ("think", "agent_thought_chunk")):
            if key in step:
                content = {"type": "text", "text": step[key]}
                self._send_update({"sessionUpdate": kind, "content": content})
        for key, stream in (("print", sys.stdout), ("log", sys.stderr)):
            if key in step:
                stream.write(step[key] * step.get("repeat", 1) + "\n")
                stream.flush()
        if "update" in step:
            self._send_update(step["update"])
        elif "ask" in step:
            self._ask_permission(step)
        elif "request" in step:
            self._send(id=0, method=step["request"][0], params=step["request"][1])
            self._messages.get()
        elif "wait" in step:
            while not self._cancelled.is_set():
                self._run_step(step["wait"] or {})
                time.sleep(0.05)
        elif "exit" in step:
            os._exit(step["exit"])

    def _ask_permission(self, step: Json) -> None:
        self._call_count += 1
        identity = {"toolCallId": f"call-{self._call_count}"}
        self._send_update({"sessionUpdate": "tool_call", **identity, **step["ask"]})
        request = {"sessionId": self._session, "toolCall": identity | step["ask"]}
        request["options"] = step.get("options", _OPTIONS)
        self._send(id=0, method="session/request_permission", params=request)
        option = self._messages.get()["result"]["outcome"].get("optionId", "")
        status = "completed" if option.startswith("allow") else "failed"
        result = {"status": status, "rawOutput": "the output"}
        self._send_update({"sessionUpdate": "tool_call_update", **identity, **result})


if __name__ == "__main__":
    _Server(Path(sys.argv[1])).run()
