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

from peer.core.settings import Api
from peer.worker.post import FaultError, called, secret
from protocol.records import record

Json = dict[str, Any]
turns_max, tokens_max = 100, 16_000
_THINKS_S = 600  # a reply may take long
_REPEATABLE = ("recall", "read_notes", "read_skill", "finish", "add_task")
_UNKNOWN = "Interrupted: nobody knows whether this happened. Look first, before you repeat it."


@record
class Call:
    """A tool that the model wants; `given` is None where its arguments are no JSON."""

    id: str
    name: str
    given: Json | None


@record
class Reply:
    """What a model said: as a message, in words, and the tools that it wants; tokens in and out."""

    message: Json
    text: str
    calls: list[Call]
    tokens: list[int]
    is_cut: bool


class Shape(Protocol):
    """How an API spells a conversation; messages are kept as it has them."""

    def ask(self, api: Api, key: str, model: str, messages: list[Json], tools: list[Any]) -> Json:
        """The reply of the model, as it came; FaultError."""

    def reply(self, came: Json) -> Reply:
        """What it says."""

    def results(self, results: Mapping[str, str]) -> list[Json]:
        """What tools said, by the ids of their calls, as messages."""


class Anthropic:
    """Messages, as Anthropic has them."""

    def ask(self, api: Api, key: str, model: str, messages: list[Json], tools: list[Any]) -> Json:
        """See `Shape.ask`."""
        offered = [
            {"name": one.name, "description": one.description, "input_schema": one.input_schema}
            for one in tools
        ]
        said = {"model": model, "max_tokens": tokens_max, "messages": messages, "tools": offered}
        headers = {"x-api-key": key, "anthropic-version": "2023-06-01"}
        return called(f"{api.url.rstrip('/')}/v1/messages", said, headers, _THINKS_S)

    def reply(self, came: Json) -> Reply:
        """See `Shape.reply`."""
        parts, used = came["content"], came.get("usage") or {}
        text = "\n".join(part["text"] for part in parts if part["type"] == "text")
        calls = [
            Call(part["id"], part["name"], part["input"])
            for part in parts
            if part["type"] == "tool_use"
        ]
        counts = [int(used.get(f"{name}_tokens") or 0) for name in ("input", "output")]
        message = {"role": "assistant", "content": parts or "…"}  # an empty one is refused later
        return Reply(message, text, calls, counts, came.get("stop_reason") == "max_tokens")

    def results(self, results: Mapping[str, str]) -> list[Json]:
        """See `Shape.results`."""
        parts = [
            {"type": "tool_result", "tool_use_id": id_, "content": text}
            for id_, text in results.items()
        ]
        return [{"role": "user", "content": parts}]


class OpenAI:
    """Chat completions, as OpenAI, Ollama, vLLM and OpenRouter have them."""

    def ask(self, api: Api, key: str, model: str, messages: list[Json], tools: list[Any]) -> Json:
        """See `Shape.ask`."""
        said: Json = {"model": model, "messages": messages}
        if tools:
            said["tools"] = [{"type": "function", "function": _function(one)} for one in tools]
        headers = {"Authorization": f"Bearer {key}"}
        return called(f"{api.url.rstrip('/')}/chat/completions", said, headers, _THINKS_S)

    def reply(self, came: Json) -> Reply:
        """See `Shape.reply`."""
        message, used = came["choices"][0]["message"], came.get("usage") or {}
        calls = [
            Call(one["id"], one["function"]["name"], _arguments(one["function"]["arguments"]))
            for one in message.get("tool_calls") or ()
        ]
        counts = [int(used.get(f"{name}_tokens") or 0) for name in ("prompt", "completion")]
        is_cut = came["choices"][0].get("finish_reason") == "length"
        return Reply(message, str(message.get("content") or ""), calls, counts, is_cut)

    def results(self, results: Mapping[str, str]) -> list[Json]:
        """See `Shape.results`."""
        return [
            {"role": "tool", "tool_call_id": id_, "content": text} for id_, text in results.items()
        ]


def _arguments(text: str) -> Json | None:
    try:
        found: Json = json.loads(text or "{}")
    except ValueError:
        return None
    return found


def _function(tool: Any) -> Json:
    return {
        "name": tool.name, "description": tool.description, "parameters": tool.input_schema,
    }  # fmt: skip


SHAPES: dict[str, Shape] = {"anthropic": Anthropic(), "openai": OpenAI()}


class Log:
    """What a session said, as far as it is on the disk; a last line that was cut does not count."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.messages: list[Json] = []
        # Of the last reply alone, until it is answered: some models use an id again and again.
        self.calls: list[Call] = []
        self.begun: set[str] = set()
        self.done: dict[str, str] = {}  # call → what it said
        self.tokens = [0, 0]
        for entry in self._entries():
            self._take(entry)

    def _entries(self) -> Iterator[Json]:
        if os.path.exists(self._path):
            with open(self._path, "rb") as file:
                whole = file.read()
            end = whole.rfind(b"\n") + 1
            if end < len(whole):
                os.truncate(self._path, end)
            yield from map(json.loads, whole[:end].splitlines())

    def _take(self, entry: Json) -> None:
        if "messages" in entry:
            self.messages += entry["messages"]
            self.calls = [Call(*one) for one in entry.get("calls", ())]
            self.begun, self.done = set(), {}
        if "tokens" in entry:
            self.tokens = [sum(both) for both in zip(self.tokens, entry["tokens"], strict=True)]
        if "begun" in entry:
            self.begun.add(entry["begun"])
        if "done" in entry:
            self.done[entry["done"]] = entry["said"]

    def add(self, **entry: Any) -> None:
        """Durable before anything follows from it."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with open(descriptor, "ab") as file:
            file.write(json.dumps(entry).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
        self._take(entry)


class Agent:
    """A session: the model of `api`, its log, and the tools that a client of MCP offers."""

    def __init__(self, job: Json, api: Api, client: Any, tools: list[Any]) -> None:
        self._job, self._api, self._client, self._tools = job, api, client, tools
        self._shape, self._log = SHAPES[api.shape], Log(job["log"])

    async def run(self, prompt: str) -> Json:
        """Talk until the model calls nothing more; what to print at the end."""
        log, left, paid = self._log, self._job["micros"], self._used()["micros"]
        await self._call()  # what a crash left
        log.add(messages=[{"role": "user", "content": prompt}])
        print_event(session=self._job["session"], **self._used())
        key, model = secret(self._api.key), self._job["model"] or self._api.model
        for _ in range(turns_max):
            try:
                came = self._shape.ask(self._api, key, model, log.messages, self._tools)
                reply = self._shape.reply(came)
            except FaultError as error:
                return {"fault": str(error)}
            except (LookupError, TypeError, ValueError, AttributeError):
                return {"fault": f"api.url does not answer in the api.shape {self._api.shape}"}
            if reply.is_cut:
                log.add(tokens=reply.tokens)
                return {"fault": "its reply was too long, and was cut off", **self._used()}
            calls = [(one.id, one.name, one.given) for one in reply.calls]
            log.add(messages=[reply.message], calls=calls, tokens=reply.tokens)
            if not calls:
                return {"answer": reply.text, "text": reply.text, **self._used()}
            print_event(text=reply.text, **self._used())
            if left and self._used()["micros"] - paid >= left:
                return {"fault": "its budget is used up"}
            await self._call()
        return {"fault": f"it called tools {turns_max} times, and came to no end"}

    async def _call(self) -> None:
        """Run the tools of the last reply that are not done, and answer it with all at once."""
        log = self._log
        for one in [one for one in log.calls if one.id not in log.done]:
            if one.id in log.begun and one.name not in _REPEATABLE:
                log.add(done=one.id, said=_UNKNOWN)
                continue
            log.add(begun=one.id)
            print_event(text=f"> {one.name} {json.dumps(one.given)[:200]}", calls=1)
            log.add(done=one.id, said=await self._said(one))
            print_event(calls=-1)
        if log.calls:
            log.add(messages=self._shape.results(log.done))

    async def _said(self, call: Call) -> str:
        if call.name not in [one.name for one in self._tools]:
            return f"There is no tool {call.name}."
        if not isinstance(call.given, dict):
            return "Its arguments are no JSON object."
        result = await self._client.call_tool(call.name, call.given)
        return "\n".join(getattr(part, "text", "") for part in result.content)

    def _used(self) -> Json:
        """Tokens so far, and what they cost by the price that the owner set, in millionths."""
        came, went = self._log.tokens
        low, high = (float(part) for part in self._api.price.split("/"))
        return {"tokens": came + went, "micros": round(came * low + went * high)}


def print_event(**heard: Any) -> None:
    """One line for the worker."""
    sys.stdout.write(f"{json.dumps(heard)}\n")
    sys.stdout.flush()


async def _main(job: Json, prompt: str) -> Json:
    api = Api(**job["api"])
    if not job["tools"]:
        return await Agent(job, api, None, []).run(prompt)
    from mcp import Client, StdioServerParameters
    from mcp.client.stdio import stdio_client

    program, *words = job["server"]
    server = StdioServerParameters(command=program, args=words, env=dict(os.environ))
    async with Client(stdio_client(server)) as client:
        offered = await client.list_tools()
        return await Agent(job, api, client, offered.tools).run(prompt)


if __name__ == "__main__":
    print_event(ended=True, **asyncio.run(_main(json.loads(sys.argv[1]), sys.stdin.read())))
