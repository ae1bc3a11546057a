"""Assemble a stream of server-sent events into the response that it stands for (ENGINE-200).

`formats` then parses both kinds of response alike. A reply is complete only once the server has
given its reason to stop. The events are decoded here because httpx2, which could do it, would add
130 ms of imports to every turn.
"""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Final

from peer.engines.api.history import Json
from peer.engines.api.reply_text import parse_arguments
from peer.engines.json_fields import get_text, read_object
from peer.home.clock import SystemClock

FORMAT_ERRORS = (AttributeError, LookupError, RecursionError, TypeError, ValueError)
MAX_SILENCE_S = 840  # A local model may read its prompt for minutes.
_DRAFT_INTERVAL_S = 0.25
_KEEPALIVE_INTERVAL_MS = 30_000
_MAX_DRAFT_CHARS = 6_000  # Far more than is shown, so that a long secret is still recognized.
_WHOLE_FIELDS = ("id", "name", "role", "type", "format")  # These are repeated, and never split.
# In a stream, Anthropic names the type of an error in place of a status.
_ERROR_STATUSES = {"rate_limit_error": 429, "api_error": 500, "overloaded_error": 529}


class ReplyStream(ABC):
    """One response, read line by line. A plain JSON body has no events, and leaves it empty.

    Attributes:
        has_events: Whether the response is a stream.
        has_end_marker: Whether the server has announced the end of the stream.
        error: The server's error or the stream's fault, in the form of a response's `error`.
        draft: The end of the reasoning and the text so far.
    """

    def __init__(self) -> None:
        self.has_events = self.has_end_marker = False
        self.error: object = None
        self.draft = ""
        self._response: Json = {}
        self._data_lines: list[str] = []
        self._clock = SystemClock()
        self._progress_at_ms = self._clock.monotonic_ms()

    @property
    @abstractmethod
    def is_complete(self) -> bool:
        """Whether the server has said why the model stopped."""

    @abstractmethod
    def build_response(self) -> Json:
        """Return the events so far in the form of a response that was not streamed."""

    @abstractmethod
    def _merge_event(self, event: Json) -> None:
        """Add an event, or raise one of `FORMAT_ERRORS`."""

    def add_line(self, line: bytes) -> bool:
        """Take the next line of the body, and return whether the stream is over.

        Raises:
            TimeoutError: For `MAX_SILENCE_S`, the server has only kept the connection open.
        """
        try:
            self._decode_line(line.decode("utf-8-sig", "replace").rstrip("\r\n"))
        except FORMAT_ERRORS:  # To skip the event could remove a part of a tool's arguments.
            self.error = {"code": 502, "message": "the stream has an invalid event"}
        if (
            self.has_events
            and self._clock.monotonic_ms() - self._progress_at_ms > MAX_SILENCE_S * 1000
        ):
            raise TimeoutError
        return self.has_end_marker or bool(self.error)

    def _decode_line(self, line: str) -> None:
        field, _, value = line.partition(":")
        self.has_events |= line.startswith(("data:", "event:", "error:", ":"))
        if not line and self._data_lines:
            self._add_event(json.loads("\n".join(self._data_lines), strict=False))
        elif field == "error":  # Older versions of llama.cpp use this field.
            self._add_event({"error": parse_arguments(value) or value})
        elif field == "data" and value.strip():
            if self._data_lines:
                self._data_lines.append(value)
            elif value.strip() == "[DONE]":
                self.has_end_marker = True
            elif event := parse_arguments(value):  # Some servers omit the empty line after it.
                self._add_event(event)
            else:
                self._data_lines.append(value)

    def _add_event(self, event: Json) -> None:
        self._data_lines.clear()
        if error := event.get("error"):
            status = _ERROR_STATUSES.get(get_text(error, "type"))
            self.error = {"code": status, **error} if status else error
        elif event.get("type") != "ping":
            self._progress_at_ms = self._clock.monotonic_ms()
            self._merge_event(event)

    def _extend_draft(self, delta: Json, *names: str) -> None:
        text = next(filter(None, (get_text(delta, name) for name in names)), "")
        self.draft = (self.draft + text)[-_MAX_DRAFT_CHARS:]

    @contextmanager
    def report_drafts(self, report: Callable[[str], None]) -> Iterator[None]:
        """Report the draft from a thread when it changes, and regularly while it does not.

        A request has its own timeout, so the supervisor need not take its silence for a stall.
        """
        is_over = Event()

        def follow() -> None:
            reported = ""
            reported_at_ms = self._clock.monotonic_ms()
            while not is_over.wait(_DRAFT_INTERVAL_S):
                now_ms = self._clock.monotonic_ms()
                if self.draft != reported or now_ms - reported_at_ms >= _KEEPALIVE_INTERVAL_MS:
                    reported = self.draft
                    reported_at_ms = now_ms
                    report(reported)
            if reported:
                report("")

        thread = Thread(target=follow, daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()


class _OpenAIStream(ReplyStream):
    def __init__(self) -> None:
        super().__init__()
        self._message: Json = {}
        self._calls: list[Json] = []
        self._latest_calls: dict[object, Json] = {}  # By their index.
        self._details: list[Json] = []
        self._reason = ""

    @property
    def is_complete(self) -> bool:
        return bool(self._reason)

    def build_response(self) -> Json:
        message = self._message | {"tool_calls": self._calls, "reasoning_details": self._details}
        return self._response | {"choices": [{"message": message, "finish_reason": self._reason}]}

    def _merge_event(self, event: Json) -> None:
        keys = ("model", "usage", "system_fingerprint")
        self._response |= {key: event[key] for key in keys if event.get(key)}
        for choice in (event.get("choices") or ())[:1]:
            self._reason = get_text(choice, "finish_reason") or self._reason
            if choice.get("error") or self._reason in ("error", "abort"):
                self.error = choice.get("error") or {"code": 502, "message": "it aborted the reply"}
            delta = dict(choice.get("delta") or choice.get("message") or {})
            for fragment in delta.pop("tool_calls", None) or ():
                self._merge_call(fragment)
            for fragment in delta.pop("reasoning_details", None) or ():
                self._merge_reasoning(fragment)
            self._extend_draft(delta, "content", "reasoning_content", "reasoning")
            if isinstance(parts := delta.get("content"), list):  # It alternates with strings.
                delta["content"] = "".join(get_text(part, "text") for part in parts)
            _append_fields(self._message, delta)

    def _merge_call(self, fragment: Json) -> None:
        """Add a fragment to its call. Some servers give all calls the same index, or none."""
        call = self._latest_calls.get(fragment.get("index"))
        if call is None or _starts_another_call(call, fragment):
            call = self._latest_calls[fragment.get("index")] = {}
            self._calls.append(call)
        _append_fields(call, fragment)

    def _merge_reasoning(self, fragment: Json) -> None:
        """Rejoin one of OpenRouter's blocks, whose signature covers its whole text."""
        last = self._details[-1] if self._details else {}
        is_same = all(last.get(key) == fragment.get(key) for key in ("type", "index"))
        if last and is_same and "data" not in fragment and not last.get("signature"):
            _append_fields(last, fragment)
        else:
            self._details.append(fragment)


class _AnthropicStream(ReplyStream):
    def __init__(self) -> None:
        super().__init__()
        self._blocks: dict[int, Json] = {}

    @property
    def is_complete(self) -> bool:
        return bool(self._response.get("stop_reason"))

    def build_response(self) -> Json:
        blocks = [
            block | {"input": block["partial_json"]} if block.get("partial_json") else block
            for block in self._blocks.values()
        ]
        return self._response | {"content": blocks}

    def _merge_event(self, event: Json) -> None:
        match event.get("type"):
            case "message_start":
                self._response = event["message"] | {"stop_reason": None}
            case "content_block_start":
                self._blocks[event["index"]] = dict(event["content_block"])
            case "content_block_delta":
                _append_fields(self._blocks[event["index"]], event["delta"])
                self._extend_draft(event["delta"], "text", "thinking")
            case "message_delta":
                totals = {key: count for key, count in read_object(event, "usage").items() if count}
                usage = read_object(self._response, "usage") | totals
                self._response |= event["delta"] | {"usage": usage}
            case "message_stop":
                self.has_end_marker = True


STREAM_FORMATS: Final[dict[str, Callable[[], ReplyStream]]] = {
    "anthropic": _AnthropicStream,
    "openai": _OpenAIStream,
}


def _starts_another_call(call: Json, fragment: Json) -> bool:
    earlier = read_object(call, "function")
    later = read_object(fragment, "function")
    if not (earlier.get("name") and later.get("name")):
        return False
    if earlier["name"] != later["name"] or fragment.get("id") not in (None, "", call.get("id")):
        return True
    return bool(later.get("arguments") and parse_arguments(earlier.get("arguments")))


def _append_fields(target: Json, delta: Json) -> None:
    """Append the texts and lists of a fragment to those of the earlier fragments."""
    for key, value in delta.items():
        previous = target.get(key)
        if not previous:
            target[key] = previous if value is None else value
        elif isinstance(value, dict):
            _append_fields(previous, value)
        elif value and isinstance(value, str | list) and key not in _WHOLE_FIELDS:
            target[key] += value
