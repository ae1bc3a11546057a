"""Connect the agent loop to its worker, its model and its tools. `ApiEngine` builds the job."""

from __future__ import annotations

import gc
import json
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from threading import Thread

from peer.extensions.engines.api.agent import AgentSetup, ApiAgent
from peer.extensions.engines.api.client import ModelClient
from peer.extensions.engines.api.history import Json, SessionLog
from peer.extensions.engines.api.tool_server import open_tool_server
from peer.extensions.engines.api.tools import ToolProcess, ToolResult, ToolStartError
from peer.extensions.engines.interface.driver import print_event
from peer.extensions.engines.interface.engine import EngineEvent
from peer.extensions.engines.providers import Provider
from peer.home.caller import RUN_VARIABLES
from peer.home.secret_files import read_secret

_MAX_ARGUMENT_CHARS = 10_000  # The worker would not answer an overlong line.


class _Input:
    """The prompts and notes on stdin, which are read while the agent works."""

    def __init__(self) -> None:
        self._texts: SimpleQueue[str | None] = SimpleQueue()
        self._contexts: SimpleQueue[str | None] = SimpleQueue()
        Thread(target=self._read_lines, daemon=True).start()

    def _read_lines(self) -> None:
        try:
            # Python cannot exit while a thread holds the lock of `sys.stdin`.
            with open(sys.stdin.fileno(), "rb", closefd=False) as lines:
                for value in map(json.loads, lines):
                    if isinstance(value, dict):
                        self._contexts.put(value["context"])
                    else:
                        self._texts.put(value)
        finally:
            self._texts.put(None)
            self._contexts.put(None)

    def add_context(self, name: str, arguments: Json, result: ToolResult) -> ToolResult:
        """Report a tool call to the worker, and return its result with the worker's addition."""
        response = {"output": result.text, "error": True} if result.is_error else result.text
        inputs = {
            key: str(arguments[key])[:_MAX_ARGUMENT_CHARS]
            for key in ("path", "command")
            if key in arguments
        }
        call = {"tool_name": name, "tool_input": inputs, "tool_response": response}
        print_event(EngineEvent(hook_input=json.dumps(call)))
        context = self._contexts.get()
        if context is None:
            self._contexts.put(None)
        return ToolResult(f"{result.text}\n\n{context}", result.is_error) if context else result

    def wait_for_prompt(self) -> str | None:
        """Return the next text, or None once stdin is closed."""
        return self._texts.get()

    def take_notes(self) -> list[str]:
        """Return the texts that have arrived, without waiting."""
        texts = [self._texts.get() for _ in range(self._texts.qsize())]
        if None in texts:
            self._texts.put(None)
        return [text for text in texts if text is not None]


def _create_tool_process(job: Json) -> ToolProcess:
    names = [*job["inherited"], *RUN_VARIABLES]
    environment = {name: os.environ[name] for name in names if name in os.environ}
    environment |= job["variables"]
    return ToolProcess(job["command"], job["directory"], environment, job["names"])


def _run_job(job: Json, stack: ExitStack) -> None:
    texts = _Input()
    log = SessionLog(job["log"])
    if job["resumed"] and not log.messages:
        print_event(
            EngineEvent(ended=True, lost_session=True, error="the session's log is missing")
        )
        return
    process = _create_tool_process(job["tools"])
    stack.callback(process.close)
    server = stack.enter_context(open_tool_server(job["server"], job["server_address"]))
    tools = [*process.tools.values(), *server.open_session()]

    def call_tool(name: str, arguments: Json) -> ToolResult:
        if name not in process.tools:
            return server.call_tool(name, arguments)
        output = process.call_tool(name, arguments)
        return texts.add_context(name, arguments, output) if job["has_hooks"] else output

    provider = Provider(**job["provider"])
    key = read_secret(provider.key) if provider.key else ""
    model = job["model"] or provider.model
    client = ModelClient(
        provider,
        key,
        model,
        lambda text: print_event(EngineEvent(text=text)),
        is_task=job["is_task"],
        instructions=Path(job["instructions"]).read_bytes().decode() if job["instructions"] else "",
    )
    setup = AgentSetup(
        client=client,
        log=log,
        tools=tools,
        call_tool=call_tool,
        provider=provider,
        budget_micro_usd=job["budget_micro_usd"],
        session=job["session"],
        take_notes=texts.take_notes,
        emit=print_event,
    )
    agent = ApiAgent(setup)
    while (prompt := texts.wait_for_prompt()) is not None:
        event = agent.run_turn(prompt)
        print_event(event)
        if event.error:
            return


def main() -> None:
    """Run the job on the command line."""
    try:
        with ExitStack() as stack:
            _run_job(json.loads(sys.argv[1]), stack)
    except ToolStartError as error:
        print_event(EngineEvent(ended=True, error=str(error)))


if __name__ == "__main__":
    main()
    gc.freeze()  # Skips the final garbage collection.
