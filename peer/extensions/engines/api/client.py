"""Request replies from a model server, and explain its errors.

Servers differ in the parts of a format that they accept, and none of them says so in advance. The
client starts with the standard request. If the server's error names a part that is optional, the
client changes its `Dialect` and repeats the request. Each change is made once, so this ends.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from peer.extensions.engines.api import formats
from peer.extensions.engines.api.formats import API_FORMATS, Dialect, ModelReply
from peer.extensions.engines.api.history import Json, Message, measure_replies, trim_messages
from peer.extensions.engines.api.reply_text import extract_calls, strip_reasoning
from peer.extensions.engines.api.tools import Tool
from peer.extensions.engines.base.engine import ErrorKind
from peer.extensions.engines.base.error_kinds import classify_message, classify_status
from peer.extensions.engines.base.reset_times import find_reset_time, parse_reset_headers
from peer.extensions.engines.http import (
    HttpConnectionError,
    HttpRequestError,
    HttpResponse,
    send_request,
)
from peer.extensions.engines.providers import Provider
from peer.kernel.base.clock import SystemClock, sleep_ms
from peer.kernel.base.text import one_line
from soma_protocol.records import replace

_REPLY_TIMEOUT_S = 840  # After 15 minutes, the worker considers the agent stuck.
_LOOKUP_TIMEOUT_S = 30
_RETRY_DELAYS_MS = (500, 2_000)
_MAX_WAIT_MS = 10_000  # For a longer limit, the engine is paused and another one takes over.
_MIN_OUTPUT_TOKENS = 1_000
_CHARS_PER_TOKEN = 4  # A rule of thumb, for servers that report no usage.
_CONTEXT_FULL = re.compile(
    r"context[ _](?:length|size|window|limit)|maximum (?:context|model length|prompt length)"
    r"|(?:prompt|input) (?:is )?too long|too many (?:input )?tokens|input token count"
    r"|request_too_large|`inputs` (?:tokens|must have less)|reduce the length",
    re.IGNORECASE,
)
_NO_TOOLS = re.compile(
    r"(?:not|n't|no endpoints found that) support\w* (?:\w+ )?\W?(?:tool|function)|--jinja"
    r"|enable-auto-tool-choice|\b(?:tools?|function calling)\b\W*(?:\w+ ){0,3}(?:not |un)"
    r"(?:supported|enabled|allowed|permitted)"
    r"|(?:unsupported|unknown|unrecognized|extra)\b.{0,40}\btools\b",
    re.IGNORECASE,
)
_NO_SCHEMA = re.compile(r"response.format|output.(?:config|format)|schema|grammar", re.IGNORECASE)
_OUTPUT_LIMIT = re.compile(r"max_(?:completion_|new_|output_)?tokens", re.IGNORECASE)
_UNKNOWN_FIELD = re.compile(
    r"extra.(?:inputs|forbidden|fields)|additional propert|unknown (?:field|name|param)"
    r"|unrecognized|is unsupported|not (?:permitted|allowed)",
    re.IGNORECASE,
)
_ROLE_ORDER = re.compile(r"role \W?user\W? after|roles must alternate", re.IGNORECASE)
_DAMAGED_OUTPUT = re.compile(r"(?:failed to parse|error parsing) (?:tool|input)", re.IGNORECASE)
_FORMAT_ERRORS = (AttributeError, LookupError, RecursionError, TypeError, ValueError)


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


class _RejectionError(Exception):
    """The server answered with an error. `status` is the one in the body, if HTTP's was 200."""

    def __init__(self, status: int, message: str, response: HttpResponse) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.text = response.redact(response.text[:8_192]) if response.status >= 300 else message
        now_ms = SystemClock().wall_ms()
        self.reset_at_ms = parse_reset_headers(response.headers, now_ms) or find_reset_time(
            response.text[-8_192:], now_ms
        )
        self.wait_ms = self.reset_at_ms - now_ms

    @property
    def is_wrong_path(self) -> bool:
        if "unexpected endpoint" in self.message.lower():  # LM Studio says so with status 200.
            return True
        is_about_request = "model" in self.message.lower() or _NO_TOOLS.search(self.message)
        return self.status in (404, 405) and not is_about_request


class ModelClient:
    """A connection to one model of a provider.

    Attributes:
        dialect: The variant of the format that the server has accepted so far.
        is_task: Whether the conversation should end with the tool `finish`, and not with a text.
    """

    def __init__(
        self,
        provider: Provider,
        key: str,
        model: str,
        report: Callable[[str], None],
        *,
        is_task: bool = True,
    ) -> None:
        """Prepare requests without sending any.

        Args:
            provider: The server.
            key: Its API key, or empty.
            model: The model, or empty to use the server's only one.
            report: Receives a line for the task's log whenever the client adapts to the server.
            is_task: See the attribute.
        """
        self.dialect = Dialect()
        self.is_task = is_task
        self._provider = provider
        self._key = key
        self._model = model
        self._report = report
        self._format = API_FORMATS[provider.format]
        self._base_urls = _list_base_urls(provider.url, self._format.path)
        self._max_reply_chars: int | None = None
        self._has_checked_models = self._has_checked_template = self._has_raised_limit = False

    def request_reply(self, messages: Sequence[Message], tools: Sequence[Tool]) -> ModelReply:
        """Return the model's next reply, without reasoning and with all of its tool calls.

        Args:
            messages: The conversation. It is trimmed if it exceeds the model's context.
            tools: The tools that the model may call.

        Raises:
            ModelError: The server cannot be reached, or it rejects the request for good.
        """
        delays_ms = list(_RETRY_DELAYS_MS)
        # Most turns end with their first reply, which a slow local model must not write twice.
        if not self.is_task and self._provider.is_free and self._provider.format == "openai":
            self._check_template()
        while True:
            request = self._build_request(messages, tools)
            try:
                response = self._post_request(request)
            except _RejectionError as rejection:
                if self._adapt_request(rejection, request, messages):
                    continue
                error = self._explain_rejection(rejection)
                is_brief = rejection.reset_at_ms and rejection.wait_ms <= _MAX_WAIT_MS
                is_fault = rejection.status >= 500 and not rejection.reset_at_ms
                if not delays_ms or not (is_fault or (is_brief and error.kind == "usage_limit")):
                    raise error from None
                sleep_ms(max(delays_ms.pop(0), rejection.wait_ms))
                continue
            reply = self._parse_reply(request, response, tools)
            if reply.message.calls or not self._detect_ignored_tools(request, response):
                return reply

    def make_room(self, messages: Sequence[Message], truncated: ModelReply) -> None:
        """React to a truncated reply: first ask for a higher output limit, then trim the input."""
        if self._provider.format == "openai" and not self._has_raised_limit:
            self._has_raised_limit = True
            self.dialect.limit_field = "max_tokens"
        elif truncated.output_tokens < self.dialect.output_tokens:  # The context has ended.
            self._reduce_context(messages)

    def _build_request(self, messages: Sequence[Message], tools: Sequence[Tool]) -> Json:
        messages = self._trim_messages(messages)
        schema: Json = {}
        if tools and not self.dialect.has_tools:
            messages = formats.describe_tools_in_text(messages, tools, is_optional=not self.is_task)
            # With the tool `finish`, every reply can be a call, which the server then enforces.
            if self.is_task and any(tool.name == "finish" for tool in tools):
                schema = formats.build_call_schema(tools)
            tools = ()
        request = self._format.build_request(messages, tools, schema, self.dialect)
        if not self._model and not self._has_checked_models:
            self._has_checked_models = True
            self._model = self._select_only_model()
        return request | {"model": self._model} if self._model else request

    def _trim_messages(self, messages: Sequence[Message]) -> Sequence[Message]:
        limit = self._max_reply_chars
        return messages if limit is None else trim_messages(messages, limit)

    def _reduce_context(self, messages: Sequence[Message]) -> bool:
        """Halve the room for earlier replies, and return whether the next request is smaller."""
        size = measure_replies(self._trim_messages(messages))
        if measure_replies(trim_messages(messages, size // 2)) >= size:
            return False
        self._max_reply_chars = size // 2
        self._report("the model's context is full; older tool output is left out")
        return True

    def _send(self, base_url: str, path: str, request: Json | None) -> HttpResponse:
        parts = urlsplit(base_url)
        try:
            return send_request(
                parts._replace(path=parts.path + path).geturl(),
                request,
                self._format.build_headers(self._key),
                _LOOKUP_TIMEOUT_S if request is None else _REPLY_TIMEOUT_S,
                use_proxy=not self._provider.is_local,
            )
        except HttpConnectionError as error:
            advice = f"check that it is running at {self._provider.section}.url"
            raise ModelError(f"{error}; {advice}", "outage") from error
        except HttpRequestError as error:
            raise ModelError(str(error)) from error

    def _post_request(self, request: Json) -> Json:
        """Post a request to the first base URL that has the endpoint, and remember that URL."""
        rejections = []
        for base_url in self._base_urls:
            try:
                body = self._decode_response(self._send(base_url, self._format.path, request))
            except _RejectionError as rejection:
                if not rejection.is_wrong_path:
                    raise
                rejections.append(rejection)
            else:
                self._base_urls = [base_url]
                return body
        raise rejections[0]

    def _decode_response(self, response: HttpResponse) -> Json:
        """Return the body of a successful response, whether it was streamed or not."""
        body: Any = None
        with suppress(*_FORMAT_ERRORS):
            if response.text.lstrip().startswith(("data:", "event:", ":", "id:", "retry:")):
                body = self._merge_stream(response)
            else:
                body = json.loads(response.text)
        error = _find_error(body)
        if "{" not in response.text and classify_message(response.text):
            error = ""  # A proxy's error in plain text.
        if response.status < 300 and error is None:
            return body if isinstance(body, dict) else {}
        status = response.status if response.status >= 300 else _find_status(error)
        message = response.redact(_describe_error(error) or re.sub("<[^<>]*>", " ", response.text))
        raise _RejectionError(status, one_line(message, 400), response)

    def _merge_stream(self, response: HttpResponse) -> Json:
        if not re.search(r'\[DONE\]|"(?:finish|stop)_reason": ?"|"error"', response.text):
            raise ModelError("the server's response ended in the middle of the reply", "outage")
        return self._format.merge_events(_parse_events(response.text))

    def _parse_reply(self, request: Json, response: Json, tools: Sequence[Tool]) -> ModelReply:
        try:
            reply = self._format.parse_reply(response)
        except _FORMAT_ERRORS:
            section = self._provider.section
            raise ModelError(
                f"the server's response has no reply in the {self._provider.format} format; check "
                f"{section}.url and {section}.format"
            ) from None
        text = strip_reasoning(reply.message.text)
        calls = reply.message.calls
        if not calls:
            text, calls = extract_calls(text, [tool.name for tool in tools])
        return replace(
            reply,
            message=replace(reply.message, text=text, calls=calls),
            # A resumed session requests this name, and a gateway may not accept the one it reports.
            model=self._model or reply.model,
            input_tokens=reply.input_tokens or len(json.dumps(request)) // _CHARS_PER_TOKEN,
            output_tokens=reply.output_tokens
            or measure_replies([reply.message]) // _CHARS_PER_TOKEN,
        )

    def _adapt_request(
        self, rejection: _RejectionError, request: Json, messages: Sequence[Message]
    ) -> bool:
        """Change the next request in response to an error. Return False if no change can help."""
        dialect = self.dialect
        text = rejection.text
        if rejection.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.TOO_MANY_REQUESTS):
            return False
        is_about_limit = bool(_OUTPUT_LIMIT.search(text))
        if _is_context_full(rejection):
            # The output limit counts towards the context, and shrinks only if the input cannot.
            return self._reduce_context(messages) or (
                is_about_limit and self._adapt_output_limit(text)
            )
        if is_about_limit and self._adapt_output_limit(text):
            return True
        if "tools" in request and _NO_TOOLS.search(text):
            self._describe_tools_in_prompt()
        elif {"response_format", "output_config"} & set(request) and (
            _NO_SCHEMA.search(text) or rejection.status in (400, 422)
        ):
            dialect.schema_type = "json_object" if dialect.schema_type == "json_schema" else ""
        elif dialect.takes_prompt_after_result and _ROLE_ORDER.search(text):
            dialect.takes_prompt_after_result = False
        elif dialect.takes_extras and _rejects_extras(text, messages):
            dialect.takes_extras = False
        else:
            return False
        return True

    def _adapt_output_limit(self, text: str) -> bool:
        dialect = self.dialect
        if self._provider.format == "anthropic":  # The field is required there.
            if dialect.output_tokens < 2 * _MIN_OUTPUT_TOKENS:
                return False
            dialect.output_tokens //= 2
        elif not dialect.limit_field:
            if self._has_raised_limit or _CONTEXT_FULL.search(text):
                return False
            self._has_raised_limit = True  # The server requires a limit, or a lower one.
            dialect.limit_field = "max_tokens"
        elif dialect.limit_field == "max_tokens" and re.search("(?i)use\\W+max_completion", text):
            dialect.limit_field = "max_completion_tokens"
        elif dialect.output_tokens >= 2 * _MIN_OUTPUT_TOKENS:
            dialect.output_tokens //= 2
        else:
            dialect.limit_field = ""
        return True

    def _describe_tools_in_prompt(self) -> None:
        self.dialect.has_tools = False
        self._report("the model has no tool support, so the prompt describes the tools")

    def _detect_ignored_tools(self, request: Json, response: Json) -> bool:
        """Adapt to llama.cpp, which drops the tools silently if the chat template lacks them."""
        if self._has_checked_template or "tools" not in request or "timings" not in response:
            return False
        self._check_template()
        return not self.dialect.has_tools

    def _check_template(self) -> None:
        if self._has_checked_template:
            return
        self._has_checked_template = True
        with suppress(ModelError, *_FORMAT_ERRORS):
            properties = self._send(self._base_urls[0].removesuffix("/v1"), "/props", None)
            if json.loads(properties.text)["chat_template_caps"]["supports_tools"] is False:
                self._describe_tools_in_prompt()

    def _select_only_model(self) -> str:
        """Return the server's only chat model, or "" if the server does not list its models."""
        names: list[str] = []
        for base_url in self._base_urls:
            with suppress(*_FORMAT_ERRORS):
                listing = json.loads(self._send(base_url, "/models", None).text)["data"]
                names = [entry["id"] for entry in listing if "embed" not in entry["id"].lower()]
                break
        if len(names) > 1:
            raise ModelError(
                f"the server has several models; select one with `peer config set "
                f"{self._provider.section}.model NAME`: {one_line(', '.join(names), 150)}"
            )
        return "".join(names)

    def _explain_rejection(self, rejection: _RejectionError) -> ModelError:
        section = self._provider.section
        status = rejection.status
        kind = classify_status(status, rejection.text)
        cause = f"the server answered with HTTP {status}" if status else "the server reported"
        advice = ""
        if kind not in ("usage_limit", "login") and _is_context_full(rejection):
            kind = ""
            cause = "the prompt does not fit the model's context"
            advice = "raise the server's context size or use another model"
        elif _DAMAGED_OUTPUT.search(rejection.text):  # Waiting does not improve the model.
            kind = ""
            cause = "the server cannot parse the model's output"
        elif kind == "login":
            advice = self._describe_key()
        elif 300 <= status < 400:
            advice = f"redirects are not followed, so set {section}.url to the final address"
        elif rejection.is_wrong_path:
            advice = f"check {section}.url and {section}.format"
        elif not kind and "model" in rejection.message.lower() and status in (0, 400, 404):
            advice = f"check --model and {section}.model"
        message = f"{cause}: {rejection.message or 'no message'}" + f"; {advice}" * bool(advice)
        return ModelError(message, kind, rejection.reset_at_ms if kind == "usage_limit" else 0)

    def _describe_key(self) -> str:
        # The setting's value is not shown, because a user may have put the key itself there.
        setting = f"{self._provider.section}.key"
        if self._key:
            return f"check the key that {setting} names"
        return f"no key was sent; set {setting} to the name of a file or variable that holds one"


def _list_base_urls(url: str, endpoint: str) -> list[str]:
    """Return a base URL with and without `/v1`, the more likely one first."""
    parts = urlsplit(url)
    path = parts.path.rstrip("/")
    if path.endswith(endpoint):
        paths = [path.removesuffix(endpoint)]
    elif path.endswith("/v1"):
        paths = [path, path.removesuffix("/v1")]
    elif path and endpoint == formats.OpenAIFormat.path:
        paths = [path, f"{path}/v1"]
    else:
        paths = [f"{path}/v1", path]
    return [parts._replace(path=path).geturl() for path in paths]


def _parse_events(text: str) -> Iterator[Json]:
    """Yield the JSON objects of a stream of server-sent events."""
    for line in re.split(r"\r\n|\r|\n", text):
        if line.startswith("data:") and (data := line[5:].strip()) not in ("", "[DONE]"):
            yield json.loads(data)


def _find_error(body: Any) -> Any:
    """Return the error that a body holds, in any of the places where servers put one, or None."""
    if isinstance(body, list) and body:
        body = body[0]
    if not isinstance(body, dict):
        return None
    with suppress(*_FORMAT_ERRORS):
        choice = body["choices"][0]
        if choice.get("error") or choice.get("finish_reason") == "error":
            return choice.get("error") or body.get("error") or "the model failed while replying"
    if body.get("error"):
        return body["error"]
    if body.get("choices") or "content" in body:
        return None
    if {"message", "detail", "msg"} & set(body):
        return body
    return body.get("errors") or body.get("base_resp")  # Cloudflare's and MiniMax's fields.


def _find_status(error: Any) -> int:
    """Return the HTTP status that an error object names, or 0."""
    for key in ("code", "status", "status_code") if isinstance(error, dict) else ():
        if re.fullmatch(r"[45]\d\d", str(error.get(key))):
            return int(error[key])
    return 0


def _describe_error(error: Any) -> str:
    if not isinstance(error, dict):
        return str(error or "")
    message = error.get("message") or error.get("detail") or error.get("msg") or error
    parts = [message if isinstance(message, str) else json.dumps(message)]
    with suppress(*_FORMAT_ERRORS):  # OpenRouter passes on the message of the actual provider.
        parts.append(str(error["metadata"]["raw"]))
    codes = [error[key] for key in ("code", "type") if isinstance(error.get(key), str)]
    return " ".join([*parts, *(f"({code})" for code in codes[:1])])


def _is_context_full(rejection: _RejectionError) -> bool:
    return rejection.status == 413 or bool(_CONTEXT_FULL.search(rejection.text))


def _rejects_extras(text: str, messages: Sequence[Message]) -> bool:
    """Return whether an error is about a provider-specific field that was sent back."""
    names = {name for message in messages for name in message.extras}
    names |= {name for message in messages for call in message.calls for name in call.extras or ()}
    return bool(names) and bool(_UNKNOWN_FIELD.search(text) or any(name in text for name in names))
