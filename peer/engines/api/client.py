"""Request replies from a model server, and explain its errors.

Servers differ in the parts of a format that they accept, and none of them says so in advance. The
client starts with the standard request. If the server rejects it, the client leaves out an
optional part (`Dialect`) and repeats the request. Each change is made once, so this ends.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from http import HTTPStatus
from urllib.parse import urlsplit

from peer.engines import ollama
from peer.engines.api import formats
from peer.engines.api.formats import API_FORMATS, Dialect, ModelReply
from peer.engines.api.history import (
    Json,
    Message,
    measure_replies,
    place_images,
    trim_messages,
)
from peer.engines.api.reply_text import extract_calls, strip_reasoning
from peer.engines.api.streams import (
    FORMAT_ERRORS,
    MAX_SILENCE_S,
    STREAM_FORMATS,
    ReplyStream,
)
from peer.engines.api.tools import Tool
from peer.engines.interface.engine import ErrorKind
from peer.engines.interface.error_kinds import classify_status
from peer.engines.interface.reset_times import find_reset_time
from peer.engines.json_fields import get_field, get_text, list_objects, parse_object
from peer.engines.providers import Provider
from peer.home.clock import SystemClock, sleep_ms
from peer.home.http import (
    HttpConnectionError,
    HttpRequestError,
    HttpResponse,
    send_request,
)
from peer.home.text import one_line
from peer.platform import exact_json
from soma_protocol.records import replace

_LOOKUP_TIMEOUT_S = 30
_RETRY_DELAYS_MS = (500, 2_000)
_MAX_WAIT_MS = 10_000  # For a longer limit, the engine is paused and another one takes over.
_CHARS_PER_TOKEN = 4  # A rule of thumb, for servers that report no usage.
_CONTEXT_FULL = re.compile(
    r"context[ _](?:length|size|window|limit)|maximum (?:context|model length|prompt length)"
    r"|(?:prompt|input) (?:is )?too long|too many (?:input )?tokens|input token count"
    r"|request_too_large|`inputs` (?:tokens|must have less)|reduce the length",
    re.IGNORECASE,
)
_NO_TOOLS = re.compile(r"support\w* (?:tool|function)|--jinja|auto-tool-choice", re.IGNORECASE)
# Local servers report these with the status 500, but waiting does not help.
_PERMANENT_FAULT = re.compile(rf"{_CONTEXT_FULL.pattern}|pars\w+ (?:tool|input)", re.IGNORECASE)
_ROLE_ORDER = re.compile(r"role \W?user\W? after|roles must alternate", re.IGNORECASE)
_NO_SYSTEM = re.compile(
    r"system\W{0,3}(?:role|message|prompt|instruction)|\Wsystem[\\'\"`.:]|cache_control"
    r"|developer instruction|only user and assistant",
    re.IGNORECASE,
)
_NO_IMAGES = re.compile(r"image|\bvision|multi-?modal", re.IGNORECASE)
# An image costs about as much as the start of its data would.
_IMAGE_DATA = re.compile(r"\b([A-Za-z0-9+/]{6000})[A-Za-z0-9+/]+")
_NO_STREAMS = re.compile(r"\bstream(?:ing)?\b", re.IGNORECASE)
_CUT_OFF = "the server's response ended in the middle of the reply"


class ModelError(Exception):
    """A request failed.

    Attributes:
        kind: The class of the error, if the engine should be paused for it.
        reset_at_ms: The Unix time at which a usage limit ends, or 0.
    """

    def __init__(self, message: str, kind: ErrorKind = "", reset_at_ms: int = 0) -> None:
        super().__init__(message)
        self.kind = kind
        self.reset_at_ms = reset_at_ms


class ModelClient:
    """A connection to one model of a provider.

    Attributes:
        dialect: The variant of the format that the server has accepted so far.
        instructions: The system prompt, or empty.
        is_task: Whether the conversation should end with the tool `finish`, and not with a text.
        on_draft: Receives the end of an unfinished reply, from another thread.
        model: The model, or "" until the server has named its only one.
        on_discard: Receives the part of a reply that came before a fault, which has a cost too.
    """

    def __init__(
        self,
        provider: Provider,
        key: str,
        model: str,
        report: Callable[[str], None],
        *,
        is_task: bool = True,
        instructions: str = "",
    ) -> None:
        """Prepare requests without sending any.

        Args:
            provider: The server.
            key: Its API key, or empty.
            model: The model, or empty to use the server's only one.
            report: Receives a line for the task's log whenever the client adapts to the server.
            is_task: See the attribute.
            instructions: See the attribute.
        """
        self.dialect = Dialect()
        self.is_task = is_task
        self.on_draft: Callable[[str], None] = lambda text: None
        self.on_discard: Callable[[ModelReply], None] = lambda reply: None
        self.instructions = instructions
        self._provider = provider
        self._key = key
        self.model = model
        self._report = report
        self._format = API_FORMATS[provider.format]
        self._base_url = _find_base_url(provider.url, self._format.path)
        self._root_url = self._base_url.removesuffix("/v1")
        self._sampling: dict[str, float] = {}
        self._max_reply_chars: int | None = None
        self._refused_image_ids: set[str] = set()
        self._has_inspected_server = False
        self._window = ollama.ContextWindow()

    def request_reply(
        self, messages: Sequence[Message], tools: Sequence[Tool], tool_names: Collection[str] = ()
    ) -> ModelReply:
        """Return the model's next reply, without reasoning and with all of its tool calls.

        Args:
            messages: The conversation. It is trimmed if it exceeds the model's context.
            tools: The tools that the model is offered.
            tool_names: All tools that it may call, if those are more.

        Raises:
            ModelError: The server cannot be reached, it rejects the request for good, or its
                context window is too small for the prompt.
        """
        delays_ms = list(_RETRY_DELAYS_MS)
        if not self._has_inspected_server:
            self._inspect_server()
        while True:
            request = self._build_request(messages, tools)
            response, body = self._fetch_response(request)
            # A gateway reports its provider's error in a response with the status 200.
            details = [
                part["error"]
                for part in (body, *list_objects(body, "choices"))
                if part.get("error")
            ]
            if response.status < 300 and not details:
                reply = self._parse_reply(
                    request, body, tool_names or [tool.name for tool in tools]
                )
                if self._check_context_window(request, body, reply, messages):
                    return reply
                continue
            status = response.status if response.status >= 300 else get_field(details[0], "code")
            text = response.redact(json.dumps(details[0]) if details else response.text[:8_192])
            if status not in (401, 429) and self._adapt_request(status, text, request, messages):
                continue
            error = self._explain_rejection(status, text, response.header("retry-after"))
            wait_ms = error.reset_at_ms - SystemClock().wall_ms()
            is_brief = wait_ms <= _MAX_WAIT_MS if error.reset_at_ms else error.kind == "outage"
            if not delays_ms or not is_brief:
                raise error
            sleep_ms(max(delays_ms.pop(0), wait_ms))
            if status == HTTPStatus.SERVICE_UNAVAILABLE:
                self._inspect_server()  # While llama.cpp loads its model, it refuses lookups too.

    def _check_context_window(
        self, request: Json, response: Json, reply: ModelReply, messages: Sequence[Message]
    ) -> bool:
        """Return whether a reply is usable. If Ollama has cut its prompt, shorten that or raise."""
        if response.get("system_fingerprint") != ollama.FINGERPRINT:
            return True
        if not self._window.size:
            with suppress(ModelError):
                listing = self._send(self._root_url, ollama.LOADED_MODELS, None)
                self._window.size = ollama.find_context_size(listing.text, reply.model)
        if not self._window.is_exceeded(_measure_request(request), reply.input_tokens):
            return True
        self.on_discard(reply)
        if self.reduce_context(messages) or self._drop_images(messages):
            return False
        raise ModelError(self._window.describe_problem())

    def _inspect_server(self) -> None:
        self._has_inspected_server = True
        self.model = self.model or self._select_only_model()
        if self._provider.is_local and self._provider.format == "openai":
            self._inspect_local_server()

    def _fetch_response(self, request: Json) -> tuple[HttpResponse, Json]:
        """Return a response and its body, streamed or not. An incomplete one has only an error."""
        stream = STREAM_FORMATS[self._provider.format]()
        try:
            with stream.report_drafts(self.on_draft):
                response = self._send(self._base_url, self._format.path, request, stream)
        except ModelError:
            self._discard_reply(request, stream)
            raise
        if not stream.has_events:
            return response, parse_object(response.text, exact_json.parse_float)
        if stream.is_complete and not stream.error:
            return response, stream.build_response()
        self._discard_reply(request, stream)
        if stream.has_end_marker:  # This server's complete streams may look like its broken ones.
            self._stop_streaming()
        return response, {"error": stream.error or {"code": 502, "message": _CUT_OFF}}

    def _discard_reply(self, request: Json, stream: ReplyStream) -> None:
        with suppress(ModelError):
            reply = self._parse_reply(request, stream.build_response(), ())
            if stream.draft or reply.message.calls:
                # The usage at the start of a stream does not cover its output.
                estimate = measure_replies([reply.message]) // _CHARS_PER_TOKEN
                self.on_discard(replace(reply, output_tokens=max(reply.output_tokens, estimate)))

    def _stop_streaming(self) -> None:
        if self.dialect.has_streams:
            self.dialect.has_streams = False
            self._report("the server did not stream a reply, so whole replies are requested")

    def _build_request(self, messages: Sequence[Message], tools: Sequence[Tool]) -> Json:
        messages = list(place_images(self._trim_messages(messages), self._refused_image_ids))
        schema: Json = {}
        if tools and not self.dialect.has_tools:
            messages = formats.describe_tools_in_text(messages, tools, is_optional=not self.is_task)
            # With the tool `finish`, every reply can be a call, which the server then enforces.
            if self.is_task and any(tool.name == "finish" for tool in tools):
                schema = formats.build_call_schema(tools)
            tools = ()
        if self.instructions:
            first = Message("system" if self.dialect.has_system else "user", self.instructions)
            messages = [first, *messages]
        request = self._format.build_request(messages, tools, schema, self.dialect) | {
            "stream": self.dialect.has_streams,
            **self._sampling,
        }
        return request | {"model": self.model} if self.model else request

    def _trim_messages(self, messages: Sequence[Message]) -> Sequence[Message]:
        limit = self._max_reply_chars
        return messages if limit is None else trim_messages(messages, limit)

    def reduce_context(self, messages: Sequence[Message]) -> bool:
        """Halve the room for earlier replies, and return whether the next request is smaller."""
        size = measure_replies(self._trim_messages(messages))
        if measure_replies(trim_messages(messages, size // 2)) >= size:
            return False
        self._max_reply_chars = size // 2
        self._report("the model's context is full; older tool output is left out")
        return True

    def _send(
        self, base_url: str, path: str, request: Json | None, stream: ReplyStream | None = None
    ) -> HttpResponse:
        parts = urlsplit(base_url)
        try:
            return send_request(
                parts._replace(path=parts.path + path).geturl(),
                request,
                self._format.build_headers(self._key),
                _LOOKUP_TIMEOUT_S if request is None else MAX_SILENCE_S,
                use_proxy=not self._provider.is_local,
                on_line=stream.add_line if stream else None,
            )
        except HttpConnectionError as error:
            advice = f"check that it is running at {self._provider.section}.url"
            problem = f"{_CUT_OFF}: {error}" if stream and stream.has_events else error
            raise ModelError(f"{problem}; {advice}", "outage") from error
        except HttpRequestError as error:
            raise ModelError(str(error)) from error

    def _parse_reply(
        self, request: Json, response: Json, tool_names: Collection[str]
    ) -> ModelReply:
        try:
            reply = self._format.parse_reply(response)
        except FORMAT_ERRORS:
            section = self._provider.section
            raise ModelError(
                f"the server's response has no reply in the {self._provider.format} format; check "
                f"{section}.url and {section}.format"
            ) from None
        text = strip_reasoning(reply.message.text)
        calls = reply.message.calls
        if not calls:
            text, calls = extract_calls(text, tool_names)
        return replace(
            reply,
            message=replace(reply.message, text=text, calls=calls),
            # A resumed session requests this name, and a gateway may not accept the one it reports.
            model=self.model or reply.model,
            input_tokens=reply.input_tokens or _measure_request(request) // _CHARS_PER_TOKEN,
            output_tokens=reply.output_tokens
            or measure_replies([reply.message]) // _CHARS_PER_TOKEN,
        )

    def _adapt_request(
        self, status: object, text: str, request: Json, messages: Sequence[Message]
    ) -> bool:
        """Change the next request in response to an error. Return False if no change can help."""
        dialect = self.dialect
        has_extras = any(
            message.extras or any(call.extras for call in message.calls) for message in messages
        )
        is_too_large = status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
        if (is_too_large or _NO_IMAGES.search(text)) and self._drop_images(messages):
            return True
        if is_too_large or _CONTEXT_FULL.search(text):
            return self.reduce_context(messages) or self._drop_images(messages)
        if "tools" in request and _NO_TOOLS.search(text):
            self._describe_tools_in_prompt()
        elif self.instructions and dialect.has_system and _NO_SYSTEM.search(text):
            dialect.has_system = False
        elif dialect.takes_prompt_after_result and _ROLE_ORDER.search(text):
            dialect.takes_prompt_after_result = False
        elif self.instructions and dialect.has_system and _ROLE_ORDER.search(text):
            dialect.has_system = False  # The template expects the user to speak first.
        elif "stream_options" in request and "stream_options" in text:
            dialect.takes_stream_options = False
        elif status in (400, 422, 500, 501) and dialect.has_streams and _NO_STREAMS.search(text):
            self._stop_streaming()
        elif status in (400, 422) and "response_format" in request:
            dialect.takes_schema = False
        elif status in (400, 422) and dialect.takes_extras and has_extras:
            dialect.takes_extras = False
        else:
            return status in (400, 422) and self._drop_images(messages)
        return True

    def _drop_images(self, messages: Sequence[Message]) -> bool:
        """Leave out the images so far, and return whether that changes the request."""
        ids = {call_id for message in messages for call_id in message.images}
        if ids <= self._refused_image_ids:
            return False
        self._refused_image_ids |= ids
        self._report("the server refused a prompt with images, so they are left out")
        return True

    def _describe_tools_in_prompt(self) -> None:
        self.dialect.has_tools = False
        self._report("the model has no tool support, so the prompt describes the tools")

    def _inspect_local_server(self) -> None:
        """Adapt to Ollama, or to llama.cpp, which drops the tools if its template lacks them."""
        response = self._send(self._root_url, "/props", None)
        if response.status == HTTPStatus.NOT_FOUND:
            self._load_sampling()
        properties = parse_object(response.text)
        self.dialect.reports_progress = "chat_template_caps" in properties
        if get_field(properties, "chat_template_caps", "supports_tools") is False:
            self._describe_tools_in_prompt()

    def _load_sampling(self) -> None:
        if "version" in parse_object(self._send(self._root_url, ollama.VERSION, None).text):
            details = self._send(self._root_url, ollama.MODEL_DETAILS, {"model": self.model})
            self._sampling = ollama.read_sampling(details.text) if details.status < 300 else {}

    def _select_only_model(self) -> str:
        """Return the server's only chat model, or "" if the server does not list its models."""
        listing = parse_object(self._send(self._base_url, "/models", None).text)
        names = [get_text(entry, "id") for entry in list_objects(listing, "data")]
        names = [name for name in names if "embed" not in name.lower()]
        if len(names) > 1:
            raise ModelError(
                f"the server has several models; select one with `peer config set "
                f"{self._provider.section}.model NAME`: {one_line(', '.join(names), 150)}"
            )
        return "".join(names)

    def _explain_rejection(self, status: object, text: str, retry_after: str) -> ModelError:
        kind = classify_status(status, text)
        message = f"the server failed ({status or 'no status'}): {one_line(text, 200)}"
        if kind == "usage_limit":
            reset_at_ms = find_reset_time(
                f"retry after {retry_after}s; {text}", SystemClock().wall_ms()
            )
            return ModelError(message, kind, reset_at_ms)
        if _PERMANENT_FAULT.search(text):
            return ModelError(f"{message}; raise the server's context size or use another model")
        advice = f"check the url, format, key and model in the settings {self._provider.section}.*"
        return ModelError(message if kind == "outage" else f"{message}; {advice}", kind)


def _measure_request(request: Json) -> int:
    return len(
        _IMAGE_DATA.sub(r"\1", json.dumps(request, ensure_ascii=False)).encode(errors="replace")
    )


def _find_base_url(url: str, endpoint: str) -> str:
    """Return a base URL. `/v1` is added to a bare host, and to any URL of the Messages API."""
    parts = urlsplit(url)
    path = parts.path.rstrip("/").removesuffix(endpoint)
    if not path or endpoint == formats.AnthropicFormat.path:
        path = f"{path.removesuffix('/v1')}/v1"
    return parts._replace(path=path).geturl()
