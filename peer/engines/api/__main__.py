"""Connect the agent loop to its worker, its model and its tools. `ApiEngine` builds the job."""

from __future__ import annotations

import gc
import json
import os
import sys
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from threading import Thread

from peer.engines.api.agent import AgentSetup, ApiAgent
from peer.engines.api.client import ModelClient
from peer.engines.api.history import Json, SessionLog
from peer.engines.api.tool_server import open_tool_server
from peer.engines.api.tools import (
    WORKSPACE_TOOLS,
    ToolProcess,
    ToolResult,
    ToolStartError,
)
from peer.engines.interface.driver import print_event
from peer.engines.interface.engine import EngineEvent
from peer.engines.prices import PriceList
from peer.engines.providers import Provider
from peer.home.caller import RUN_VARIABLES
from peer.home.secret_files import clean_pasted_secret, read_secret
from peer.platform.programs import restrict_search_path

_MAX_ARGUMENT_CHARS = 10_000  # The worker would not answer an overlong line.


class _Input:
    """The prompts, notes and replies on stdin, which are read while the agent works."""

    def __init__(self) -> None:
        self._texts: SimpleQueue[str | None] = SimpleQueue()
        self._replies: SimpleQueue[Json] = SimpleQueue()
        Thread(target=self._read_lines, daemon=True).start()

    def _read_lines(self) -> None:
        try:
            # Python cannot exit while a thread holds the lock of `sys.stdin`.
            with open(sys.stdin.fileno(), "rb", closefd=False) as lines:
                for value in map(json.loads, lines):
                    if isinstance(value, dict):
                        self._replies.put(value)
                    else:
                        self._texts.put(value)
        finally:
            self._texts.put(None)
            self._replies.put({})

    def _ask_worker(self, event: EngineEvent) -> Json:
        """Send an event, and return the worker's reply, which is empty once stdin is closed."""
        print_event(event)
        if not (reply := self._replies.get()):
            self._replies.put(reply)
        return reply

    def request_sandbox(self) -> Json:
        """Return the launch of the file and shell tools, or raise `ToolStartError`."""
        if not (reply := self._ask_worker(EngineEvent(needs_sandbox=True))):
            raise ToolStartError("the turn has ended before its sandbox was ready")
        return dict(reply["tools"])

    def add_context(self, name: str, arguments: Json, result: ToolResult) -> ToolResult:
        """Report a tool call to the worker, and return its result with the worker's addition."""
        response = {"output": result.text, "error": True} if result.is_error else result.text
        inputs = {
            key: str(arguments[key])[:_MAX_ARGUMENT_CHARS]
            for key in ("path", "command")
            if key in arguments
        }
        call = {"tool_name": name, "tool_input": inputs, "tool_response": response}
        context = self._ask_worker(EngineEvent(hook_input=json.dumps(call))).get("context")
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


def _create_tool_process(launch: Json, job: Json) -> ToolProcess:
    names = [*launch["inherited"], *RUN_VARIABLES]
    environment = {name: os.environ[name] for name in names if name in os.environ}
    environment = restrict_search_path(environment | launch["variables"])
    return ToolProcess(
        launch["command"], launch["directory"], environment, job["tool_names"], job["known_files"]
    )


def _run_job(job: Json, stack: ExitStack) -> None:
    texts = _Input()
    log = SessionLog(job["log"])
    if job["resumed"] and not log.messages:
        print_event(
            EngineEvent(ended=True, lost_session=True, error="the session's log is missing")
        )
        return
    server = stack.enter_context(open_tool_server(job["server"], job["server_address"]))
    provider = Provider(**job["provider"])
    key = read_secret(provider.key) if provider.key else ""
    if extras := clean_pasted_secret(key)[1]:
        error = f"the API key in {provider.key} has {extras}; leave only its value there"
        print_event(EngineEvent(ended=True, error=error, error_kind="login"))
        return
    tools = [tool for tool in WORKSPACE_TOOLS if tool.name in job["tool_names"]]
    tools += server.open_session()

    @cache
    def open_tool_process() -> ToolProcess:
        process = _create_tool_process(job["tools"] or texts.request_sandbox(), job)
        return stack.enter_context(closing(process))

    def call_tool(name: str, arguments: Json) -> ToolResult:
        if name not in job["tool_names"]:
            return server.call_tool(name, arguments)
        output = open_tool_process().call_tool(name, arguments)
        return texts.add_context(name, arguments, output) if job["has_hooks"] else output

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
        prices=PriceList(**job["prices"]),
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
