"""A built-in agent for pay-per-token model APIs: `python -m peer.worker.api_agent JOB`.

It reads its prompt from stdin, calls the model over HTTP until the model requests no more tools,
and prints its progress as JSON lines with the fields of `EngineEvent`. Its tools are those of `peer
mcp`.

A reply is logged before any of its tools runs, and each call is logged before it starts and after
it ends. After a crash, finished calls are replayed from the log and idempotent calls are repeated.
For any other interrupted call, the model is told that the outcome is unknown.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from peer.core.http import HttpConnectionError, HttpRequestError, post_json, read_secret
from peer.core.settings import ApiSettings
from peer.tasks.transcript import TranscriptEntry, format_tool_input, summarize_call
from soma_protocol.records import record

Json = dict[str, Any]
MAX_TURNS = 100
MAX_OUTPUT_TOKENS = 16_000
_REPLY_TIMEOUT_S = 600
_IDEMPOTENT_TOOLS = ("recall", "read_notes", "read_skill", "finish", "ask_submitter", "add_task")
_UNKNOWN_OUTCOME = (
    "This call was interrupted and its outcome is unknown. Check before you repeat it."
)


@record
class ToolCall:
    """A tool call that the model requested. `arguments` is None if they were not valid JSON."""

    id: str
    name: str
    arguments: Json | None


@record
class ModelReply:
    """One parsed response of a model API.

    Attributes:
        message: The response as a message in the API's format, for the conversation history.
        text: The text that the model wrote.
        calls: The tool calls that it requested.
        tokens: The numbers of input and output tokens.
        is_truncated: Whether the response hit the output limit.
    """

    message: Json
    text: str
    calls: list[ToolCall]
    tokens: list[int]
    is_truncated: bool


class ApiFormat(Protocol):
    """The request and response format of a model provider. Messages are stored in that format."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """Post a conversation to the model, and return the raw JSON response.

        Args:
            api: The settings with the API's URL.
            key: The API key.
            model: The model name.
            messages: The conversation so far.
            tools: The MCP tools that the model may call.

        Raises:
            HttpRequestError: The request failed.
        """

    def parse_reply(self, response: Json) -> ModelReply:
        """Extract the text, tool calls and token counts from a raw response."""

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """Convert tool outputs, keyed by call ID, into messages for the model."""


class AnthropicFormat:
    """The `ApiFormat` of Anthropic's Messages API."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """Post a conversation in the Anthropic format, and return the raw JSON response."""
        tool_definitions = [
            {"name": tool.name, "description": tool.description, "input_schema": tool.input_schema}
            for tool in tools
        ]
        payload = {
            "model": model,
            "max_tokens": MAX_OUTPUT_TOKENS,
            "messages": messages,
            "tools": tool_definitions,
        }
        headers = {"x-api-key": key, "anthropic-version": "2023-06-01"}
        return post_json(f"{api.url.rstrip('/')}/v1/messages", payload, headers, _REPLY_TIMEOUT_S)

    def parse_reply(self, response: Json) -> ModelReply:
        """Extract the text, tool calls and token counts from an Anthropic response."""
        parts = response["content"]
        usage = response.get("usage") or {}
        text = "\n".join(part["text"] for part in parts if part["type"] == "text")
        calls = [
            ToolCall(part["id"], part["name"], part["input"])
            for part in parts
            if part["type"] == "tool_use"
        ]
        counts = [int(usage.get(f"{name}_tokens") or 0) for name in ("input", "output")]
        # The API would later reject an empty message.
        message = {"role": "assistant", "content": parts or "…"}
        return ModelReply(message, text, calls, counts, response.get("stop_reason") == "max_tokens")

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """Convert tool outputs, keyed by call ID, into Anthropic messages."""
        parts = [
            {"type": "tool_result", "tool_use_id": call_id, "content": text}
            for call_id, text in results.items()
        ]
        return [{"role": "user", "content": parts}]


class OpenAIFormat:
    """The `ApiFormat` of the Chat Completions API of OpenAI, Ollama, vLLM and OpenRouter."""

    def send_request(
        self, api: ApiSettings, key: str, model: str, messages: list[Json], tools: list[Any]
    ) -> Json:
        """Post a conversation in the OpenAI format, and return the raw JSON response."""
        payload: Json = {"model": model, "messages": messages}
        if tools:
            payload["tools"] = [
                {"type": "function", "function": _describe_function(tool)} for tool in tools
            ]
        headers = {"Authorization": f"Bearer {key}"}
        return post_json(
            f"{api.url.rstrip('/')}/chat/completions", payload, headers, _REPLY_TIMEOUT_S
        )

    def parse_reply(self, response: Json) -> ModelReply:
        """Extract the text, tool calls and token counts from an OpenAI response."""
        message = response["choices"][0]["message"]
        usage = response.get("usage") or {}
        calls = [
            ToolCall(
                call["id"],
                call["function"]["name"],
                _parse_arguments(call["function"]["arguments"]),
            )
            for call in message.get("tool_calls") or ()
        ]
        counts = [int(usage.get(f"{name}_tokens") or 0) for name in ("prompt", "completion")]
        is_truncated = response["choices"][0].get("finish_reason") == "length"
        return ModelReply(message, str(message.get("content") or ""), calls, counts, is_truncated)

    def format_tool_results(self, results: Mapping[str, str]) -> list[Json]:
        """Convert tool outputs, keyed by call ID, into OpenAI messages."""
        return [
            {"role": "tool", "tool_call_id": call_id, "content": text}
            for call_id, text in results.items()
        ]


def _parse_arguments(text: str) -> Json | None:
    try:
        arguments: Json = json.loads(text or "{}")
    except ValueError:
        return None
    return arguments


def _describe_function(tool: Any) -> Json:
    return {
        "name": tool.name,
        "description": tool.description,
        "parameters": tool.input_schema,
    }


API_FORMATS: dict[str, ApiFormat] = {"anthropic": AnthropicFormat(), "openai": OpenAIFormat()}


class SessionLog:
    """The append-only JSON Lines log from which an API agent's session is restored after a crash.

    An incomplete last line is discarded.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self.messages: list[Json] = []
        # These describe only the last reply, because some models reuse call IDs.
        self.calls: list[ToolCall] = []
        self.started_call_ids: set[str] = set()
        self.call_results: dict[str, str] = {}
        self.tokens = [0, 0]
        for entry in self._read_entries():
            self._apply_entry(entry)

    def _read_entries(self) -> Iterator[Json]:
        if os.path.exists(self._path):
            with open(self._path, "rb") as file:
                content = file.read()
            end = content.rfind(b"\n") + 1
            if end < len(content):
                os.truncate(self._path, end)
            yield from map(json.loads, content[:end].splitlines())

    def _apply_entry(self, entry: Json) -> None:
        if "messages" in entry:
            self.messages += entry["messages"]
            self.calls = [ToolCall(*fields) for fields in entry.get("calls", ())]
            self.started_call_ids = set()
            self.call_results = {}
        if "tokens" in entry:
            self.tokens = [sum(counts) for counts in zip(self.tokens, entry["tokens"], strict=True)]
        if "begun" in entry:
            self.started_call_ids.add(entry["begun"])
        if "done" in entry:
            self.call_results[entry["done"]] = entry["said"]

    def add(self, **entry: Any) -> None:
        """Append an entry to the log and sync it to disk, then update the in-memory session."""
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with open(descriptor, "ab") as file:
            file.write(json.dumps(entry).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
        self._apply_entry(entry)


class ApiAgent:
    """An agent loop that calls a model over HTTP and runs the MCP tools that the model requests."""

    def __init__(self, job: Json, api: ApiSettings, client: Any, tools: list[Any]) -> None:
        self._job = job
        self._api = api
        self._client = client
        self._tools = tools
        self._format = API_FORMATS[api.shape]
        self._log = SessionLog(job["log"])

    async def run(self, prompt: str) -> Json:
        """Converse with the model until it requests no more tools.

        Returns:
            The fields of the final event, with either `answer` or `error`.
        """
        log = self._log
        budget_micro_usd = self._job["micro_usd"]
        initial_micro_usd = self._get_usage()["micro_usd"]
        await self._run_pending_tools()  # Finish the calls that a crash interrupted.
        log.add(messages=[{"role": "user", "content": prompt}])
        print_event(session=self._job["session"], **self._get_usage())
        key = read_secret(self._api.key)
        model = self._job["model"] or self._api.model
        for _ in range(MAX_TURNS):
            try:
                response = self._format.send_request(
                    self._api, key, model, log.messages, self._tools
                )
                reply = self._format.parse_reply(response)
            except HttpRequestError as error:
                kind = "outage" if isinstance(error, HttpConnectionError) else ""
                return {"error": str(error), "error_kind": kind}
            except (LookupError, TypeError, ValueError, AttributeError):
                return {
                    "error": (
                        f"the response from api.url is not in the {self._api.shape} format; check "
                        "api.shape"
                    )
                }
            if reply.is_truncated:
                log.add(tokens=reply.tokens)
                return {
                    "error": "the model's reply was truncated at the output limit",
                    **self._get_usage(),
                }
            calls = [(call.id, call.name, call.arguments) for call in reply.calls]
            log.add(messages=[reply.message], calls=calls, tokens=reply.tokens)
            if not calls:
                return {"answer": reply.text, "text": reply.text, **self._get_usage()}
            print_event(text=reply.text, **self._get_usage())
            if (
                budget_micro_usd
                and self._get_usage()["micro_usd"] - initial_micro_usd >= budget_micro_usd
            ):
                return {"error": "the task's budget is exhausted"}
            await self._run_pending_tools()
        return {"error": f"the model did not finish within {MAX_TURNS} rounds of tool calls"}

    async def _run_pending_tools(self) -> None:
        """Run the unfinished tool calls of the last reply, and log their results as one answer."""
        log = self._log
        for call in [call for call in log.calls if call.id not in log.call_results]:
            if call.id in log.started_call_ids and call.name not in _IDEMPOTENT_TOOLS:
                log.add(done=call.id, said=_UNKNOWN_OUTCOME)
                continue
            log.add(begun=call.id)
            entry = TranscriptEntry("call", format_tool_input(call.arguments), call.id, call.name)
            print_event(text=summarize_call(entry), transcript=[entry], calls=1)
            result = await self._call_tool(call)
            log.add(done=call.id, said=result)
            print_event(transcript=[TranscriptEntry("result", result, call.id)], calls=-1)
        if log.calls:
            log.add(messages=self._format.format_tool_results(log.call_results))

    async def _call_tool(self, call: ToolCall) -> str:
        if call.name not in [tool.name for tool in self._tools]:
            return f"Unknown tool {call.name}."
        if not isinstance(call.arguments, dict):
            return "The tool's arguments must be a JSON object."
        result = await self._client.call_tool(call.name, call.arguments)
        return "\n".join(getattr(part, "text", "") for part in result.content)

    def _get_usage(self) -> Json:
        """Return the tokens used so far, and their cost at the configured price."""
        input_tokens, output_tokens = self._log.tokens
        input_price, output_price = (float(part) for part in (self._api.price or "3/15").split("/"))
        return {
            "tokens": input_tokens + output_tokens,
            "micro_usd": round(input_tokens * input_price + output_tokens * output_price),
        }


def print_event(**fields: Any) -> None:
    """Print the fields of an `EngineEvent` as one JSON line for the supervising worker."""
    sys.stdout.write(f"{json.dumps(fields)}\n")
    sys.stdout.flush()


async def _run_job(job: Json, prompt: str) -> Json:
    api = ApiSettings(**job["api"])
    if not job["tools"]:
        return await ApiAgent(job, api, None, []).run(prompt)
    from mcp import Client, StdioServerParameters
    from mcp.client.stdio import stdio_client

    program, *arguments = job["server"]
    server = StdioServerParameters(command=program, args=arguments, env=dict(os.environ))
    async with Client(stdio_client(server)) as client:
        listing = await client.list_tools()
        return await ApiAgent(job, api, client, listing.tools).run(prompt)


if __name__ == "__main__":
    print_event(ended=True, **asyncio.run(_run_job(json.loads(sys.argv[1]), sys.stdin.read())))
