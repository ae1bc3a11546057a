"""Turn an ACP agent's stream of updates into events: whole messages, tool calls and usage."""

from __future__ import annotations

from peer.engines.acp.job import Job
from peer.engines.acp.tool_calls import ToolCall, describe_output
from peer.engines.interface.driver import print_event
from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.transcript import (
    UNFINISHED_CALL,
    EntryKind,
    TranscriptEntry,
    summarize_call,
)
from peer.engines.json_fields import (
    Json,
    get_field,
    get_number,
    get_text,
    list_objects,
)

MAX_MESSAGE_CHARS = 500_000  # With every character escaped, its event still fits into one line.
MAX_TRACKED_CALLS = 1_000
_MAX_NAME_CHARS = 200
_CHUNKS_PER_SIGN_OF_LIFE = 50


class Reporter:
    """Prints the events of one session.

    Attributes:
        answer: The last complete message of the current prompt, unless a tool call followed it.
    """

    def __init__(self, job: Job) -> None:
        self.answer = ""
        self._job = job
        self._message = self._message_id = ""
        self._chunk_count = 0
        self._calls: dict[str, ToolCall] = {}
        self._tokens = job.spent_tokens
        self._context_tokens = 0
        self._cost_offset: int | None = None

    def list_open_calls(self) -> list[ToolCall]:
        """Return the calls that have been announced and have not ended."""
        return [call for call in self._calls.values() if not call.is_finished]

    def count_chunk(self) -> None:
        """Tell the worker now and then that an agent which only thinks or writes is not idle."""
        self._chunk_count += 1
        if self._chunk_count % _CHUNKS_PER_SIGN_OF_LIFE == 0:
            print_event(EngineEvent())

    def add_chunk(self, update: Json) -> None:
        """Append a part of the agent's message."""
        message_id = get_text(update, "messageId")
        if get_field(update, "_meta", "reset"):  # Gemini CLI starts a broken response again.
            self._message = ""
        if message_id != self._message_id:
            self.end_message()
        self._message_id = message_id
        self._message += get_text(update, "content", "text")
        if len(self._message) > MAX_MESSAGE_CHARS:
            self._message = self._message[:MAX_MESSAGE_CHARS]
        self.count_chunk()

    def end_message(self) -> None:
        """Report the chunks so far as one message."""
        if text := self._message.strip():
            self.answer = text
            print_event(EngineEvent(text=text, transcript=(TranscriptEntry("message", text),)))
        self._message = ""

    def track_call(self, update: Json) -> ToolCall:
        """Return the call that an update or a permission request belongs to, after applying it."""
        call_id = get_text(update, "toolCallId")[:_MAX_NAME_CHARS]
        call = self._calls.get(call_id)
        # Some models number their calls anew in each response.
        if call is not None and not (
            call.is_finished and update.get("sessionUpdate") != "tool_call_update"
        ):
            call.apply_update(update)
            return call
        self.end_message()
        self.answer = ""
        if len(self._calls) >= MAX_TRACKED_CALLS:
            self._end_call(self._calls.pop(next(iter(self._calls))), "error", UNFINISHED_CALL)
        call = self._calls[call_id] = ToolCall(call_id, update)
        return call

    def report_call(self, update: Json) -> ToolCall:
        """Report the start or end of a call. While it is pending, its input may be incomplete."""
        call = self.track_call(update)
        status = get_text(update, "status")
        if status == "in_progress":
            self.start_call(call)
        elif status in ("completed", "failed"):
            kind: EntryKind = "error" if status == "failed" else "result"
            self._end_call(call, kind, describe_output(update) or call.streamed_output)
        return call

    def start_call(self, call: ToolCall) -> None:
        """Report a call and its input, once."""
        if not call.is_reported:
            call.is_reported = True
            entry = TranscriptEntry("call", call.input_text, call.id, call.name)
            print_event(EngineEvent(text=summarize_call(entry), transcript=(entry,), calls=1))

    def refuse_call(self, call: ToolCall, reason: str) -> None:
        """Report that a call was not run."""
        self._end_call(call, "error", reason)

    def _end_call(self, call: ToolCall, kind: EntryKind, output: str) -> None:
        if not call.is_finished:
            self.start_call(call)
            call.is_finished = True
            print_event(EngineEvent(transcript=(TranscriptEntry(kind, output, call.id),), calls=-1))

    def report_usage(self, update: Json) -> None:
        """Report the session's cost, and the context's size as a lower bound of its new tokens."""
        self._context_tokens = max(self._context_tokens, int(get_number(update, "used")))
        micro_usd = 0
        if get_text(update, "cost", "currency") == "USD":
            micro_usd = round(get_number(update, "cost", "amount") * 1_000_000)
        if micro_usd and self._cost_offset is None:
            # The protocol asks for the session's total, but some agents count from their start.
            is_total = self._job.session and micro_usd >= self._job.spent_micro_usd
            self._cost_offset = 0 if is_total else self._job.spent_micro_usd
        total_micro_usd = micro_usd and micro_usd + (self._cost_offset or 0)
        tokens = self._tokens + self._context_tokens
        print_event(EngineEvent(tokens=tokens, micro_usd=total_micro_usd))

    def end_prompt(self, response: object) -> None:
        """Report the last message, the calls that never ended, and the prompt's usage."""
        self.end_message()
        for call in self.list_open_calls():
            self._end_call(call, "error", UNFINISHED_CALL)
        # As for the other engines, input that was read from the provider's cache does not count.
        tokens = get_number(response, "usage", "totalTokens")
        tokens -= get_number(response, "usage", "cachedReadTokens")
        self._tokens += int(tokens) if tokens > 0 else self._context_tokens
        self._context_tokens = 0
        # Gemini CLI's model `auto` stands for those that are named here.
        models = list_objects(response, "_meta", "quota", "model_usage")
        model = get_text(models[-1], "model")[:_MAX_NAME_CHARS] if models else ""
        print_event(EngineEvent(tokens=self._tokens, model=model))
