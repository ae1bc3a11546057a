"""A language model that says what a test wants, on 127.0.0.1: real agents run their loop with it.

It speaks Anthropic's Messages and OpenAI's Responses, since that is what Claude Code and Codex ask
for. The test's function is its mind: it is given what was `Asked`, and returns a text, the `Call`
of a tool, or `Refused`. Any key will do; counts of tokens mean nothing.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from threading import Thread
from typing import Any

Json = dict[str, Any]
_numbers = count(1)


@dataclass(frozen=True)
class ModelRequest:
    """What somebody said since the model last spoke, what tools answered since, what it may call.

    Agents put what hooks and settings say beside the words of a person, or into `system`. A tool of
    an MCP server is called `mcp__server__tool`.
    """

    system: str
    user: str
    tool_results: tuple[str, ...]
    tools: tuple[str, ...]


@dataclass(frozen=True)
class ToolCall:
    """The model wants a tool to be run; `tokens`: how long it says the conversation is by now."""

    tool: str
    arguments: Json = field(default_factory=dict)
    tokens: int = 1


@dataclass(frozen=True)
class ErrorResponse:
    """An error instead of an answer: 429 for a limit, 529 for too much load."""

    status: int


ModelResponse = str | ToolCall | ErrorResponse
ModelScript = Callable[[ModelRequest], ModelResponse]


class FakeModel(ThreadingHTTPServer):
    """`asked` is all that it was asked, oldest first; `url` is where."""

    daemon_threads = True

    def __init__(self, script: ModelScript) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.requests: list[ModelRequest] = []
        self.script_errors: list[Exception] = []
        self._script = script

    def respond(self, request: ModelRequest) -> ModelResponse:
        """What the test's function says; its mistakes are kept for the test."""
        self.requests.append(request)
        try:
            return self._script(request)
        except Exception as error:  # noqa: BLE001 - a failed assertion, in another thread
            self.script_errors.append(error)
            return ErrorResponse(400)


@contextmanager
def serve_model(script: ModelScript) -> Iterator[FakeModel]:
    """A model with this mind, until the block ends; what failed in its mind is raised then."""
    model = FakeModel(script)
    thread = Thread(target=model.serve_forever, daemon=True)
    thread.start()
    try:
        yield model
    finally:
        model.shutdown()
        model.server_close()
        thread.join()
        for mistake in model.script_errors:
            raise mistake


class _Handler(BaseHTTPRequestHandler):
    server: FakeModel

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        path = self.path.partition("?")[0]
        if path.endswith("/count_tokens"):
            self._send(200, json.dumps({"input_tokens": 1}))
            return
        read, write = (
            (_parse_anthropic_request, _build_anthropic_events)
            if path.endswith("/messages")
            else (_parse_openai_request, _build_openai_events)
        )
        answer = self.server.respond(read(body))
        if isinstance(answer, ErrorResponse):
            error = {"type": "api_error", "message": "the test wants it so"}
            self._send(answer.status, json.dumps({"type": "error", "error": error}))
            return
        events = write(answer, body["model"])
        lines = [f"event: {event['type']}\ndata: {json.dumps(event)}\n\n" for event in events]
        self._send(200, "".join(lines), "text/event-stream")

    def _send(self, status: int, text: str, kind: str = "application/json") -> None:
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, format: str, *args: object) -> None:
        """Nothing: `Model.asked` tells more."""


def _parse_anthropic_request(body: Json) -> ModelRequest:
    """A request to Anthropic's `/v1/messages`."""
    said = [("system", _extract_text(body.get("system", "")))]
    for message in body["messages"]:
        content = message["content"]
        for part in [{"text": content}] if isinstance(content, str) else content:
            answered = part.get("type") == "tool_result"
            said.append(("tool" if answered else message["role"], _extract_text(part)))
    return _build_request(said, [tool["name"] for tool in body.get("tools", ())])


def _build_anthropic_events(answer: str | ToolCall, model: str) -> Iterator[Json]:
    """Its answer, as events."""
    usage = {"input_tokens": getattr(answer, "tokens", 1), "output_tokens": 1}
    block: Json = {"type": "text", "text": ""}
    delta: Json = {"type": "text_delta", "text": answer}
    if isinstance(answer, ToolCall):
        block = {"type": "tool_use", "id": _make_id("toolu"), "name": answer.tool, "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(answer.arguments)}
    message: Json = {"id": _make_id("msg"), "type": "message", "role": "assistant", "model": model}
    message |= {"content": [], "stop_reason": None, "stop_sequence": None, "usage": usage}
    stop = {"stop_reason": "tool_use" if isinstance(answer, ToolCall) else "end_turn"}
    yield {"type": "message_start", "message": message}
    yield {"type": "content_block_start", "index": 0, "content_block": block}
    yield {"type": "content_block_delta", "index": 0, "delta": delta}
    yield {"type": "content_block_stop", "index": 0}
    yield {"type": "message_delta", "delta": stop | {"stop_sequence": None}, "usage": usage}
    yield {"type": "message_stop"}


def _parse_openai_request(body: Json) -> ModelRequest:
    """A request to OpenAI's `/v1/responses`."""
    said = [("system", body.get("instructions") or "")]
    for item in body["input"]:
        answered = "output" in item
        role = "tool" if answered else item.get("role", "")
        said.append(
            (role, _extract_text(item["output"] if answered else item.get("content") or ""))
        )
    tools = []
    for tool in body.get("tools", ()):
        name = tool.get("name", tool["type"])
        inner = tool.get("tools")  # those of an MCP server stand in a namespace
        tools += [name] if inner is None else [f"{name}__{one['name']}" for one in inner]
    return _build_request(said, tools)


def _build_openai_events(answer: str | ToolCall, model: str) -> Iterator[Json]:
    """Its answer, as events."""
    item: Json = {"type": "message", "id": _make_id("msg"), "role": "assistant"}
    if isinstance(answer, ToolCall):
        space, _, name = answer.tool.rpartition("__")
        item = {
            "type": "function_call",
            "id": _make_id("fc"),
            "call_id": _make_id("call"),
            "name": name,
        }
        item |= {"arguments": json.dumps(answer.arguments)} | (
            {"namespace": space} if space else {}
        )
    else:
        item |= {"content": [{"type": "output_text", "text": answer, "annotations": []}]}
    tokens = getattr(answer, "tokens", 1)
    usage = {"input_tokens": tokens, "output_tokens": 1, "total_tokens": tokens + 1}
    response = {"id": _make_id("resp"), "object": "response", "model": model, "usage": usage}
    yield {"type": "response.created", "response": response | {"output": []}}
    yield {"type": "response.output_item.done", "output_index": 0, "item": item}
    yield {"type": "response.completed", "response": response | {"output": [item]}}


def _build_request(messages: Sequence[tuple[str, str]], tools: Sequence[str]) -> ModelRequest:
    system = "\n".join(text for role, text in messages if role in ("system", "developer"))
    user: list[str] = []
    answers: list[str] = []
    for role, text in messages:
        if (role == "assistant" and text) or (role == "user" and answers):
            user = []
            answers = []
        if role == "user":
            user.append(text)
        elif role == "tool":
            answers.append(text)
    return ModelRequest(system, "\n".join(user), tuple(answers), tuple(tools))


def _extract_text(content: str | Json | list[Json]) -> str:
    if isinstance(content, str):
        return content
    if isinstance(content, list):
        return "\n".join(_extract_text(part) for part in content)
    return content.get("text") or _extract_text(content.get("content") or "")


def _make_id(prefix: str) -> str:
    return f"{prefix}_{next(_numbers)}"
