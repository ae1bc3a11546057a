"""Request replies from a model server, and adapt the request when the server rejects it.

Servers and models differ in what they accept, and none of them says so in advance. The client
starts with the standard request. If the server rejects it, the client leaves out an optional part
(`Dialect`) or makes it smaller, and repeats it. No change is undone, so this ends.
"""

from __future__ import annotations

import gc
import json
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from http import HTTPStatus
from importlib import import_module

from peer.engines import ollama
from peer.engines.api.chat_api import ChatApi, build_call_schema, describe_tools_in_text
from peer.engines.api.context import Context
from peer.engines.api.history import Json, Message, measure_replies
from peer.engines.api.interface import (
    FORMAT_ERRORS,
    Dialect,
    ModelApi,
    ModelError,
    ModelReply,
    Prompt,
)
from peer.engines.api.progress import Progress
from peer.engines.api.rejections import Rejection
from peer.engines.api.reply_text import strip_reasoning
from peer.engines.api.tools import Tool
from peer.engines.json_fields import get_field, get_text, list_objects, parse_object
from peer.engines.providers import SDK_MODULES, Provider
from peer.home.clock import SystemClock, sleep_ms
from peer.home.text import one_line
from soma_protocol.records import replace

_RETRY_DELAYS_MS = (500, 2_000)
_MAX_WAIT_MS = 10_000  # For a longer limit, the engine is paused and another one takes over.
_CHARS_PER_TOKEN = 4  # A rule of thumb, for servers that report no usage.
_MIN_OUTPUT_TOKENS = 1_000
_AMPLE_OUTPUT_TOKENS = 8_000  # Below this, the conversation is trimmed before the reply is.
_NO_TOOLS = re.compile(r"support\w* (?:tool|function)|--jinja|auto-tool-choice", re.IGNORECASE)
_ROLE_ORDER = re.compile(r"role \W?user\W? after|roles must alternate", re.IGNORECASE)
_NO_SYSTEM = re.compile(
    r"system\W{0,3}(?:role|message|prompt|instruction)|\Wsystem[\\'\"`.:]"
    r"|developer instruction|only user and assistant",
    re.IGNORECASE,
)
_NO_CACHE = re.compile(r"cache_control|prompt_cache")
_STALE_REASONING = re.compile(r"invalid\W+signature|encrypted.content", re.IGNORECASE)
_NO_IMAGES = re.compile(r"image|\bvision|multi-?modal", re.IGNORECASE)
# An image costs about as much as the start of its data would.
_IMAGE_DATA = re.compile(r"\b([A-Za-z0-9+/]{6000})[A-Za-z0-9+/]+")


class ModelClient:
    """A connection to one model of a provider.

    Attributes:
        dialect: The variant of the API that the server has accepted so far.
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
        self.is_task = is_task
        self.on_draft: Callable[[str], None] = lambda text: None
        self.on_discard: Callable[[ModelReply], None] = lambda reply: None
        self.instructions = instructions
        self._provider = provider
        self._key = key
        self.model = model
        self._report = report
        self._chat = ChatApi(provider, key)
        self._api = self._open_api(provider.format)
        self.dialect = Dialect(max_output_tokens=self._api.max_output_tokens)
        self._context = Context()
        self._sampling: dict[str, float] = {}
        self._balance_error: ModelError | None = None
        self._has_inspected_server = False
        self._window = ollama.ContextWindow()

    def request_reply(self, messages: Sequence[Message], tools: Sequence[Tool]) -> ModelReply:
        """Return the model's next reply, without reasoning.

        Args:
            messages: The conversation. It is trimmed if it exceeds the model's context.
            tools: The tools that the model is offered.

        Raises:
            ModelError: The server cannot be reached, it rejects the request for good, or its
                context window is too small for the prompt.
        """
        delays_ms = list(_RETRY_DELAYS_MS)
        if not self._has_inspected_server:
            self._inspect_server()
        while True:
            request = self._build_request(messages, tools)
            try:
                body = self._fetch_response(request)
            except Rejection as rejection:
                if self._adapt_request(rejection, request, messages):
                    continue
                error = rejection.explain(self._provider)
                wait_ms = error.reset_at_ms - SystemClock().wall_ms()
                is_brief = wait_ms <= _MAX_WAIT_MS if error.reset_at_ms else error.kind == "outage"
                if not delays_ms or not is_brief:
                    raise error from None
                sleep_ms(max(delays_ms.pop(0), wait_ms))
                if rejection.status == HTTPStatus.SERVICE_UNAVAILABLE:
                    self._inspect_server()  # While llama.cpp loads its model, it refuses lookups.
                continue
            reply = self._parse_reply(request, body)
            if self._check_context_window(request, body, reply, messages):
                return reply

    def make_room(self, truncated: ModelReply, messages: Sequence[Message]) -> None:
        """Trim the conversation if its length may have cut a reply off.

        Raises:
            ModelError: The account's balance has cut it off.
        """
        if not 0 < self.dialect.max_output_tokens <= truncated.output_tokens:
            self._trim(messages)
        elif self._balance_error:
            raise self._balance_error

    def _open_api(self, api_format: str) -> ModelApi:
        if api_format not in SDK_MODULES:
            return self._chat
        return _open_sdk(replace(self._provider, format=api_format), self._key)

    def _check_context_window(
        self, request: Json, response: Json, reply: ModelReply, messages: Sequence[Message]
    ) -> bool:
        """Return whether a reply is usable. If Ollama has cut its prompt, shorten that or raise."""
        if response.get("system_fingerprint") != ollama.FINGERPRINT:
            return True
        if not self._window.size:
            with suppress(ModelError):
                listing = self._chat.look_up(ollama.LOADED_MODELS)
                self._window.size = ollama.find_context_size(listing.text, reply.model)
        if not self._window.is_exceeded(_measure_request(request), reply.input_tokens):
            return True
        self.on_discard(reply)
        if self._trim(messages) or self._drop_images(messages):
            return False
        raise ModelError(self._window.describe_problem())

    def _inspect_server(self) -> None:
        self._has_inspected_server = True
        self.model = self.model or self._select_only_model()
        if self._provider.is_local and self._api is self._chat:
            self._inspect_local_server()

    def _fetch_response(self, request: Json) -> Json:
        progress = Progress()
        try:
            with progress.report_drafts(self.on_draft):
                return self._api.send(request, progress)
        except ModelError, Rejection:
            if progress.output_chars:
                with suppress(ModelError):
                    reply = self._parse_reply(request, progress.build_response())
                    # The usage at the start of a stream does not cover its output.
                    tokens = max(reply.output_tokens, progress.output_chars // _CHARS_PER_TOKEN)
                    self.on_discard(replace(reply, output_tokens=tokens))
            raise

    def _build_request(self, messages: Sequence[Message], tools: Sequence[Tool]) -> Json:
        messages = self._context.select(messages, binds_reasoning=self._api.binds_reasoning)
        schema: Json = {}
        if tools and not self.dialect.has_tools:
            messages = describe_tools_in_text(messages, tools, is_optional=not self.is_task)
            # With the tool `finish`, every reply can be a call, which the server then enforces.
            if self.is_task and any(tool.name == "finish" for tool in tools):
                schema = build_call_schema(tools)
            tools = ()
        if self.instructions:
            first = Message("system" if self.dialect.has_system else "user", self.instructions)
            messages = [first, *messages]
        prompt = Prompt(self.model, messages, tools, schema)
        return self._api.build_request(prompt, self.dialect) | self._sampling

    def _parse_reply(self, request: Json, response: Json) -> ModelReply:
        try:
            reply = self._api.parse_reply(response)
        except FORMAT_ERRORS:
            section = self._provider.section
            raise ModelError(
                f"the server's response has no reply in the {self._provider.format} format; check "
                f"{section}.url and {section}.format"
            ) from None
        return replace(
            reply,
            message=replace(reply.message, text=strip_reasoning(reply.message.text)),
            # A resumed session requests this name, and a gateway may not accept the one it reports.
            model=self.model or reply.model,
            input_tokens=reply.input_tokens or _measure_request(request) // _CHARS_PER_TOKEN,
            output_tokens=reply.output_tokens
            or measure_replies([reply.message]) // _CHARS_PER_TOKEN,
        )

    def _adapt_request(
        self, rejection: Rejection, request: Json, messages: Sequence[Message]
    ) -> bool:
        """Change the next request in response to an error. Return False if no change can help."""
        status, text, dialect = rejection.status, rejection.text, self.dialect
        if rejection.is_flagged:
            return "image" in rejection.codes and self._drop_images(messages)
        if rejection.is_oversized:
            return self._shrink_request(rejection, messages)
        if rejection.blames_output_limit and self._lower_output_limit(rejection):
            return True
        if status in (401, 402, 429):
            return rejection.blames_prompt_cost and self._trim(messages)
        if self._api is self._chat and "/v1/responses" in text:  # OpenAI, behind another URL.
            self._api = self._open_api("responses")
        elif dialect.takes_cache_hints and _NO_CACHE.search(text):
            dialect.takes_cache_hints = False
        elif _STALE_REASONING.search(text) and self._context.drop_reasoning():
            self._report("the server refused the earlier reasoning, so it is left out")
        elif "include" in request and _STALE_REASONING.search(text):  # The model has no reasoning.
            dialect.takes_extras = False
        elif "stream_options" in request and "stream_options" in text:
            dialect.takes_stream_options = False
        elif dialect.has_streams and rejection.blames_streaming:
            dialect.has_streams = False
            self._report("the server did not stream a reply, so whole replies are requested")
        elif not (_NO_IMAGES.search(text) and self._drop_images(messages)):
            is_adapted = self._api is self._chat and self._adapt_dialect(
                rejection, request, messages
            )
            return is_adapted or (
                status in (400, 422)
                and (self._context.drop_reasoning() or self._drop_images(messages))
            )
        return True

    def _adapt_dialect(
        self, rejection: Rejection, request: Json, messages: Sequence[Message]
    ) -> bool:
        status, text, dialect = rejection.status, rejection.text, self.dialect
        has_extras = any(
            message.extras or any(call.extras for call in message.calls) for message in messages
        )
        if "tools" in request and _NO_TOOLS.search(text):
            self._describe_tools_in_prompt()
        elif self.instructions and dialect.has_system and _NO_SYSTEM.search(text):
            dialect.has_system = False
        elif dialect.takes_prompt_after_result and _ROLE_ORDER.search(text):
            dialect.takes_prompt_after_result = False
        elif self.instructions and dialect.has_system and _ROLE_ORDER.search(text):
            dialect.has_system = False  # The template expects the user to speak first.
        elif status in (400, 422) and "response_format" in request:
            dialect.takes_schema = False
        elif status in (400, 422) and dialect.takes_extras and has_extras:
            dialect.takes_extras = False
        else:
            return False
        return True

    def _shrink_request(self, rejection: Rejection, messages: Sequence[Message]) -> bool:
        """Give up whatever is least needed: room for the reply, old output, or images."""
        if rejection.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE and self._drop_images(messages):
            return True
        counts_output = rejection.blames_output_limit and bool(self.dialect.max_output_tokens)
        if counts_output and self.dialect.max_output_tokens > _AMPLE_OUTPUT_TOKENS:
            self.dialect.max_output_tokens //= 2
            return True
        if self._trim(messages) or self._drop_images(messages):
            return True
        if counts_output and self.dialect.max_output_tokens >= 2 * _MIN_OUTPUT_TOKENS:
            self.dialect.max_output_tokens //= 2
            return True
        return False

    def _lower_output_limit(self, rejection: Rejection) -> bool:
        """Take the limit that the server states for the model or the balance, or else halve it."""
        limit, stated = self.dialect.max_output_tokens, rejection.stated_output_tokens
        lower = stated if stated is not None and (stated < limit or not limit) else limit // 2
        if lower < _MIN_OUTPUT_TOKENS:
            return False
        self.dialect.max_output_tokens = lower
        if rejection.status == HTTPStatus.PAYMENT_REQUIRED:
            self._balance_error = rejection.explain(self._provider)
        return True

    def _trim(self, messages: Sequence[Message]) -> bool:
        if is_smaller := self._context.trim(messages):
            self._report("the model's context is full; older tool output is left out")
        return is_smaller

    def _drop_images(self, messages: Sequence[Message]) -> bool:
        if is_smaller := self._context.drop_images(messages):
            self._report("the server refused a prompt with images, so they are left out")
        return is_smaller

    def _describe_tools_in_prompt(self) -> None:
        self.dialect.has_tools = False
        self._report("the model has no tool support, so the prompt describes the tools")

    def _inspect_local_server(self) -> None:
        """Adapt to Ollama, or to llama.cpp, which drops the tools if its template lacks them."""
        response = self._chat.look_up("/props")
        if response.status == HTTPStatus.NOT_FOUND:
            self._load_sampling()
        properties = parse_object(response.text)
        self.dialect.reports_progress = "chat_template_caps" in properties
        if get_field(properties, "chat_template_caps", "supports_tools") is False:
            self._describe_tools_in_prompt()

    def _load_sampling(self) -> None:
        if "version" in parse_object(self._chat.look_up(ollama.VERSION).text):
            details = self._chat.look_up(ollama.MODEL_DETAILS, {"model": self.model})
            self._sampling = ollama.read_sampling(details.text) if details.status < 300 else {}
            self._window.kept_tokens = ollama.read_kept_tokens(details.text)

    def _select_only_model(self) -> str:
        """Return the server's only chat model, or "" if the server does not list its models."""
        listing = parse_object(self._chat.look_up("models").text)
        names = [get_text(entry, "id") for entry in list_objects(listing, "data")]
        names = [name for name in names if "embed" not in name.lower()]
        if len(names) > 1:
            raise ModelError(
                f"the server has several models; select one with `peer config set "
                f"{self._provider.section}.model NAME`: {one_line(', '.join(names), 150)}"
            )
        return "".join(names)


def load_sdk(api_format: str) -> None:
    """Load all that an SDK needs for its first request, with neither an address nor a key."""
    _open_sdk(Provider(name="", url="http://127.0.0.1", format=api_format, is_local=True), "")


def _open_sdk(provider: Provider, key: str) -> ModelApi:
    gc.disable()  # It would take a third of the time of these imports, and free nothing.
    try:
        api: ModelApi = import_module(SDK_MODULES[provider.format]).Api(provider, key)
    finally:
        gc.enable()
    return api


def _measure_request(request: Json) -> int:
    return len(
        _IMAGE_DATA.sub(r"\1", json.dumps(request, ensure_ascii=False)).encode(errors="replace")
    )
