"""An agent of our own, for models paid by token: `python -m peer.worker.api_agent JOB`.

It reads what it is told from stdin, talks with a model over HTTP until that calls no more tools,
and prints what happens as lines of JSON (`Heard`). Its tools are those of `peer mcp`.

Rules: a reply is in the log of its session before any of its tools runs, a call is there before it
begins and when it is done. Whoever goes on after a crash replays what is done, repeats what does no
harm twice, and tells the model where nobody knows whether something happened.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from peer.core.http import HttpRequestError, post_json, read_secret
from peer.core.settings import ApiSettings
from soma_protocol.records import record

Json = dict[str, Any]
MAX_TURNS = 100
MAX_OUTPUT_TOKENS = 16_000
_REPLY_TIMEOUT_S = 600  # a reply may take long
_IDEMPOTENT_TOOLS = ("recall", "read_notes", "read_skill", "finish", "add_task")
_UNKNOWN_OUTCOME = (
    "Interrupted: nobody knows whether this happened. Look first, before you repeat it."
)


@record
class ToolCall:
    """A tool that the model wants; `given` is None where its arguments are no JSON."""

    id: str
    name: str
    arguments: Json | None


@record
class ModelReply:
    """What a model said: as a message, in words, and the tools that it wants; tokens in and out."""

    message: Json
    text: str
    calls: list[ToolCall]
    tokens: list[int]
    is_truncated: bool


class ApiFormat(Protocol):
    """How an API spells a conversation; messages are kept as it has them."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """The reply of the model, as it came; FaultError."""

    def parse_reply(self, response: Json) -> ModelReply:
        """What it says."""

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """What tools said, by the ids of their calls, as messages."""


class AnthropicFormat:
    """Messages, as Anthropic has them."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """See `Shape.ask`."""
        offered = [
            {"name": one.name, "description": one.description, "input_schema": one.input_schema}
            for one in tools
        ]
        said = {
            "model": model,
            "max_tokens": MAX_OUTPUT_TOKENS,
            "messages": messages,
            "tools": offered,
        }
        headers = {"x-api-key": key, "anthropic-version": "2023-06-01"}
        return post_json(f"{api.url.rstrip('/')}/v1/messages", said, headers, _REPLY_TIMEOUT_S)

    def parse_reply(self, response: Json) -> ModelReply:
        """See `Shape.reply`."""
        parts = response["content"]
        used = response.get("usage") or {}
        text = "\n".join(part["text"] for part in parts if part["type"] == "text")
        calls = [
            ToolCall(part["id"], part["name"], part["input"])
            for part in parts
            if part["type"] == "tool_use"
        ]
        counts = [int(used.get(f"{name}_tokens") or 0) for name in ("input", "output")]
        message = {"role": "assistant", "content": parts or "…"}  # an empty one is refused later
        return ModelReply(message, text, calls, counts, response.get("stop_reason") == "max_tokens")

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """See `Shape.results`."""
        parts = [
            {"type": "tool_result", "tool_use_id": id_, "content": text}
            for id_, text in results.items()
        ]
        return [{"role": "user", "content": parts}]


class OpenAIFormat:
    """Chat completions, as OpenAI, Ollama, vLLM and OpenRouter have them."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """See `Shape.ask`."""
        said: Json = {"model": model, "messages": messages}
        if tools:
            said["tools"] = [
                {"type": "function", "function": _describe_function(one)} for one in tools
            ]
        headers = {"Authorization": f"Bearer {key}"}
        return post_json(f"{api.url.rstrip('/')}/chat/completions", said, headers, _REPLY_TIMEOUT_S)

    def parse_reply(self, response: Json) -> ModelReply:
        """See `Shape.reply`."""
        message = response["choices"][0]["message"]
        used = response.get("usage") or {}
        calls = [
            ToolCall(
                one["id"], one["function"]["name"], _parse_arguments(one["function"]["arguments"])
            )
            for one in message.get("tool_calls") or ()
        ]
        counts = [int(used.get(f"{name}_tokens") or 0) for name in ("prompt", "completion")]
        is_cut = response["choices"][0].get("finish_reason") == "length"
        return ModelReply(message, str(message.get("content") or ""), calls, counts, is_cut)

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """See `Shape.results`."""
        return [
            {"role": "tool", "tool_call_id": id_, "content": text} for id_, text in results.items()
        ]


def _parse_arguments(text: str) -> Json | None:
    try:
        found: Json = json.loads(text or "{}")
    except ValueError:
        return None
    return found


def _describe_function(tool: Any) -> Json:
    return {
        "name": tool.name,
        "description": tool.description,
        "parameters": tool.input_schema,
    }


API_FORMATS: dict[str, ApiFormat] = {"anthropic": AnthropicFormat(), "openai": OpenAIFormat()}


class SessionLog:
    """What a session said, as far as it is on the disk; a last line that was cut does not count."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.messages: list[Json] = []
        # Of the last reply alone, until it is answered: some models use an id again and again.
        self.calls: list[ToolCall] = []
        self.started_call_ids: set[str] = set()
        self.call_results: dict[str, str] = {}  # call → what it said
        self.tokens = [0, 0]
        for entry in self._read_entries():
            self._apply_entry(entry)

    def _read_entries(self) -> Iterator[Json]:
        if os.path.exists(self._path):
            with open(self._path, "rb") as file:
                whole = file.read()
            end = whole.rfind(b"\n") + 1
            if end < len(whole):
                os.truncate(self._path, end)
            yield from map(json.loads, whole[:end].splitlines())

    def _apply_entry(self, entry: Json) -> None:
        if "messages" in entry:
            self.messages += entry["messages"]
            self.calls = [ToolCall(*one) for one in entry.get("calls", ())]
            self.started_call_ids = set()
            self.call_results = {}
        if "tokens" in entry:
            self.tokens = [sum(both) for both in zip(self.tokens, entry["tokens"], strict=True)]
        if "begun" in entry:
            self.started_call_ids.add(entry["begun"])
        if "done" in entry:
            self.call_results[entry["done"]] = entry["said"]

    def add(self, **entry: Any) -> None:
        """Durable before anything follows from it."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with open(descriptor, "ab") as file:
            file.write(json.dumps(entry).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
        self._apply_entry(entry)


class ApiAgent:
    """A session: the model of `api`, its log, and the tools that a client of MCP offers."""

    def __init__(self, job: Json, api: ApiSettings, client: Any, tools: list[Any]) -> None:
        self._job = job
        self._api = api
        self._client = client
        self._tools = tools
        self._format = API_FORMATS[api.shape]
        self._log = SessionLog(job["log"])

    async def run(self, prompt: str) -> Json:
        """Talk until the model calls nothing more; what to print at the end."""
        log = self._log
        left = self._job["micros"]
        paid = self._get_usage()["micros"]
        await self._run_pending_tools()  # what a crash left
        log.add(messages=[{"role": "user", "content": prompt}])
        print_event(session=self._job["session"], **self._get_usage())
        key = read_secret(self._api.key)
        model = self._job["model"] or self._api.model
        for _ in range(MAX_TURNS):
            try:
                came = self._format.send_request(self._api, key, model, log.messages, self._tools)
                reply = self._format.parse_reply(came)
            except HttpRequestError as error:
                return {"fault": str(error)}
            except (LookupError, TypeError, ValueError, AttributeError):
                return {"fault": f"api.url does not answer in the api.shape {self._api.shape}"}
            if reply.is_truncated:
                log.add(tokens=reply.tokens)
                return {"fault": "its reply was too long, and was cut off", **self._get_usage()}
            calls = [(one.id, one.name, one.arguments) for one in reply.calls]
            log.add(messages=[reply.message], calls=calls, tokens=reply.tokens)
            if not calls:
                return {"answer": reply.text, "text": reply.text, **self._get_usage()}
            print_event(text=reply.text, **self._get_usage())
            if left and self._get_usage()["micros"] - paid >= left:
                return {"fault": "its budget is used up"}
            await self._run_pending_tools()
        return {"fault": f"it called tools {MAX_TURNS} times, and came to no end"}

    async def _run_pending_tools(self) -> None:
        """Run the tools of the last reply that are not done, and answer it with all at once."""
        log = self._log
        for one in [one for one in log.calls if one.id not in log.call_results]:
            if one.id in log.started_call_ids and one.name not in _IDEMPOTENT_TOOLS:
                log.add(done=one.id, said=_UNKNOWN_OUTCOME)
                continue
            log.add(begun=one.id)
            print_event(text=f"> {one.name} {json.dumps(one.arguments)[:200]}", calls=1)
            log.add(done=one.id, said=await self._call_tool(one))
            print_event(calls=-1)
        if log.calls:
            log.add(messages=self._format.format_tool_results(log.call_results))

    async def _call_tool(self, call: ToolCall) -> str:
        if call.name not in [one.name for one in self._tools]:
            return f"There is no tool {call.name}."
        if not isinstance(call.arguments, dict):
            return "Its arguments are no JSON object."
        result = await self._client.call_tool(call.name, call.arguments)
        return "\n".join(getattr(part, "text", "") for part in result.content)

    def _get_usage(self) -> Json:
        """Tokens so far, and what they cost by the price that the owner set, in millionths."""
        came, went = self._log.tokens
        low, high = (float(part) for part in self._api.price.split("/"))
        return {"tokens": came + went, "micros": round(came * low + went * high)}


def print_event(**fields: Any) -> None:
    """One line for the worker."""
    sys.stdout.write(f"{json.dumps(fields)}\n")
    sys.stdout.flush()


async def _run_job(job: Json, prompt: str) -> Json:
    api = ApiSettings(**job["api"])
    if not job["tools"]:
        return await ApiAgent(job, api, None, []).run(prompt)
    from mcp import Client, StdioServerParameters
    from mcp.client.stdio import stdio_client

    program, *words = job["server"]
    server = StdioServerParameters(command=program, args=words, env=dict(os.environ))
    async with Client(stdio_client(server)) as client:
        offered = await client.list_tools()
        return await ApiAgent(job, api, client, offered.tools).run(prompt)


if __name__ == "__main__":
    print_event(ended=True, **asyncio.run(_run_job(json.loads(sys.argv[1]), sys.stdin.read())))
