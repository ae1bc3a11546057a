"""The agent loop: request a reply, run its tools, pass on any notes, and repeat.

After a crash, finished calls keep their logged results and idempotent calls are repeated. For any
other interrupted call, the model is told that the outcome is unknown. An agent's turn runs no
leftover call, because another engine may have done its work in the meantime.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from peer.engines.api.client import ModelClient
from peer.engines.api.history import Json, Message, SessionLog, ToolCall
from peer.engines.api.interface import ModelError, ModelReply
from peer.engines.api.non_answers import SentText, list_sent_texts
from peer.engines.api.reply_text import parse_calls
from peer.engines.api.tool_selection import CALLER, LOADER, load_tools, select_tools, unwrap_call
from peer.engines.api.tools import Tool, ToolResult, ToolStartError, coerce_arguments
from peer.engines.interface.engine import STUCK_NOTE, EngineEvent
from peer.engines.interface.transcript import (
    UNKNOWN_CHANGE,
    TranscriptEntry,
    format_tool_input,
    summarize_call,
)
from peer.engines.prices import PriceList, TokenUsage, compute_charge
from peer.engines.unparsed_calls import find_unparsed_call, remove_margins
from peer.home.text import one_line
from soma_protocol.records import record, replace

MAX_ROUNDS = 500
_MAX_REPEATED_ROUNDS = 10
MAX_UNUSABLE_REPLIES = 3  # In a row.
_MAX_SHOWN_CHARS = 500
_CLOSING_TOOLS = ("finish", "ask_submitter")
_IDEMPOTENT_TOOLS = (
    *_CLOSING_TOOLS,
    *("recall", "read_notes", "add_task"),
    *("read_file", "write_file", "search_files"),
)
_UNKNOWN_OUTCOME = (
    "This call was interrupted and its outcome is unknown. Check before you repeat it."
)
_NOT_RUN = "This call was not run, because the turn was interrupted."
_TRUNCATED = (
    "Your last reply was too long and was discarded; none of its tools ran. Continue in smaller"
    " steps."
)
_DISCARDED = "A reply was no answer, and was discarded."
_EMPTY = "Your last reply had neither text nor a tool call. Continue."
_UNSENT = (
    "Your last reply was empty, and nobody has received the text that you wrote beside your tool"
    " calls. Write your whole final text now, or only NO_REPLY if there is nothing to send."
)
NO_ACTION_REMARK = "[No action was taken: this model lacks tool support, and called no tool.]"
# The reserved words of `peer.agents.final_text`, which is too costly to load in this process.
_RESERVED_TEXT = re.compile(r"[\W_]*(?:(?:NO_REPLY|HEARTBEAT_OK|UNKNOWN)[\W_]*)?")


class _Mistake(NamedTuple):
    """A kind of unusable reply, with the model's correction and the error if it persists."""

    correction: str
    error: str


_UNPARSED = _Mistake(
    "Your last reply had a tool call written as text, so nothing was done and nothing was sent."
    " Call {tool} through your tool interface, or else answer in words without the call.",
    "the model writes its tool calls as text, which its server does not parse; "
    "check the server's chat template, or try another model",
)
_COPIED = _Mistake(
    "Your last reply only copied text that you were given, so nothing was done and nothing was"
    " sent. Answer in your own words, without the marks and headings of your prompt. If you mean"
    " to quote something, add a sentence of your own.",
    "the model only copies its prompt, and gives no answer; try another model",
)


@record(kw_only=True)
class AgentSetup:
    """The model, tools and limits of a session, and its connection to the worker.

    Attributes:
        client: The connection to the model.
        log: The conversation so far.
        tools: The tools that the model may call.
        call_tool: Runs one of those tools, given its name and arguments.
        prices: The prices of the server's models.
        budget_micro_usd: The budget in millionths of a dollar, or 0 for no limit.
        session: The session's name.
        take_notes: Returns the notes that have arrived since its last call.
        emit: Sends an event to the worker.
    """

    client: ModelClient
    log: SessionLog
    tools: Sequence[Tool]
    call_tool: Callable[[str, Json], ToolResult]
    prices: PriceList
    budget_micro_usd: int
    session: str
    take_notes: Callable[[], list[str]]
    emit: Callable[[EngineEvent], None]


class ApiAgent:
    """An agent that calls a model over HTTP and runs the tools that the model requests."""

    def __init__(self, setup: AgentSetup) -> None:
        self._setup = setup
        self._log = setup.log
        self._tools = {tool.name: tool for tool in setup.tools}
        self._parameters = {tool.name: [*tool.schema.get("properties", ())] for tool in setup.tools}
        self._parameters[LOADER] = ["names"]
        self._parameters[CALLER] = ["name", "arguments"]
        self._initial_micro_usd = setup.log.micro_usd
        self._unpriced_tokens = self._reported_unpriced_tokens = 0
        price = setup.prices.find_owner_price(setup.client.model)
        self._is_free = price is not None and not any(price.tiers[0])
        self._has_submitted = False
        self._sent = self._collect_sent_text()
        setup.client.on_draft = lambda text: setup.emit(
            EngineEvent(draft=self._sent.filter_draft(text))
        )
        setup.client.on_discard = self._add_usage

    def run_turn(self, prompt: str) -> EngineEvent:
        """Converse with the model until it requests no more tools, and return the final event."""
        try:
            if not self._setup.client.is_task:
                self._abandon_pending_calls()
            self._run_pending_calls()  # A crash may have interrupted them.
            self._add_prompt(prompt)
            self._setup.emit(self._build_event(session=self._setup.session))
            return self._build_event(ended=True, answer=self._converse())
        except ModelError as error:
            return self._build_event(
                ended=True, error=str(error), error_kind=error.kind, reset_at_ms=error.reset_at_ms
            )
        except ToolStartError as error:
            return self._build_event(ended=True, error=str(error))

    def _add_prompt(self, text: str) -> None:
        self._log.add_prompt(text)
        self._has_submitted = False
        if not self._setup.client.is_task:
            self._setup.emit(EngineEvent(echo=text))

    def _converse(self) -> str:
        for _ in range(MAX_ROUNDS):
            reply = self._request_usable_reply()
            self._log.add_reply(reply)
            if reply.calls:
                self._check_budget()
                self._run_pending_calls()
                self._check_progress()
            notes = self._setup.take_notes()
            if not (reply.calls or self._setup.client.is_task):  # The model was only slow.
                notes = [note for note in notes if note != STUCK_NOTE]
                if notes:  # A note that comes this late must not displace the answer.
                    self._setup.emit(EngineEvent(answer=self._qualify_answer(reply.text)))
            for note in notes:
                self._add_prompt(note)
            # Without tool support, the server may force every reply to be another call.
            client = self._setup.client
            is_closed = self._has_submitted and client.is_task and not client.dialect.has_tools
            if not notes and (is_closed or not reply.calls):
                return self._qualify_answer(reply.text)
        raise ModelError(f"the model did not finish within {MAX_ROUNDS} rounds of tool calls")

    def _qualify_answer(self, text: str) -> str:
        """Mark the answer of a model without tool support, which may claim that it has acted."""
        client = self._setup.client
        if client.is_task or client.dialect.has_tools or not self._tools:
            return text
        if self._log.started_call_ids or _RESERVED_TEXT.fullmatch(text):
            return text
        return f"{NO_ACTION_REMARK}\n{text}"  # A preview shows only the first lines.

    def _request_usable_reply(self) -> Message:
        """Return a complete reply, asking again if it is truncated, empty or no answer.

        An unusable reply stays out of the conversation, because the model would copy it.
        A model may take the text beside its calls for its answer, and then end with an empty reply.
        It is asked once more, and after another empty reply that text is the answer.
        """
        setup = self._setup
        unsent_text = "" if setup.client.is_task else self._collect_unsent_text()
        for attempt in range(MAX_UNUSABLE_REPLIES):
            self._check_budget()
            messages = self._log.messages
            self._sent = self._collect_sent_text()
            reply = setup.client.request_reply(messages, self._select_tools())
            self._add_usage(reply)
            is_complete = not (reply.is_truncated or reply.refusal)
            message = self._take_written_calls(reply.message)
            mistake = self._find_mistake(message) if is_complete else None
            if message.calls and self._find_text_mistake(message.text):
                message = replace(message, text="")
            text = message.text if is_complete and not mistake else ""
            setup.emit(self._build_event(text=text, model=reply.model))
            if reply.refusal:
                raise ModelError(f"the model refused to answer ({reply.refusal})", "flagged")
            if mistake:
                self._report_discarded(message)
                if setup.client.is_task and self._has_submitted and not message.calls:
                    return replace(message, text="", extras={})  # Its result needs no more text.
                reminder = mistake.correction
            elif reply.is_truncated:
                setup.client.make_room(reply, messages)
                reminder = _TRUNCATED
            elif message.text or message.calls or (self._has_submitted and not unsent_text):
                return message
            elif unsent_text and attempt:
                return replace(message, text=unsent_text, extras={})
            else:
                reminder = _UNSENT if unsent_text else _EMPTY
            self._log.add_prompt(reminder)  # To remove it later would void the model's reasoning.
        if reply.is_truncated:
            raise ModelError(
                f"the replies were cut off after {reply.output_tokens:,} tokens; ask for less at "
                "once, or use a model with a larger output limit and context",
                "oversized",
            )
        empty = "the model's replies were empty or had only reasoning; try another model"
        raise ModelError(mistake.error if mistake else empty, "unusable")

    def _collect_sent_text(self) -> SentText:
        client = self._setup.client
        return SentText(
            client.instructions, self._log.messages, self._parameters, is_task=client.is_task
        )

    def _take_written_calls(self, message: Message) -> Message:
        """Turn a text that consists of calls into those, unless the model may have copied one."""
        calls = [] if message.calls else parse_calls(message.text, self._parameters)
        is_marked = remove_margins(message.text) != message.text
        if not calls or any(self._sent.has_call(call, is_marked=is_marked) for call in calls):
            return message
        return replace(message, text="", calls=calls)

    def _find_mistake(self, message: Message) -> _Mistake | None:
        """Return why a reply's answer, or a text that it sends with a tool, is none."""
        if message.calls:
            for call in map(unwrap_call, message.calls):
                for text in list_sent_texts(call):
                    if call.name == "reply" and self._sent.is_question(text):  # Others pass it on.
                        return _COPIED
                    if mistake := self._find_text_mistake(text):
                        return mistake
            return None
        # Any other text that consists of calls has become those.
        if parse_calls(message.text, self._parameters) or self._sent.is_question(message.text):
            return _COPIED
        is_task = self._setup.client.is_task
        name = None if is_task else find_unparsed_call(message.text, self._parameters)
        if name is None or self._sent.is_copy(message.text):
            return self._find_text_mistake(message.text)
        return _describe_unparsed_call(name)

    def _find_text_mistake(self, text: str) -> _Mistake | None:
        if self._sent.is_stand_in(text):
            return _describe_unparsed_call("")
        return _COPIED if self._sent.is_copy(text) else None

    def _report_discarded(self, message: Message) -> None:
        """Show an unusable reply in the log, but neither as a step nor to a later session."""
        texts = [message.text, *(format_tool_input(call.arguments) for call in message.calls)]
        text = one_line(f"--- discarded as no answer: {' '.join(texts)}", _MAX_SHOWN_CHARS)
        self._setup.emit(EngineEvent(text=text, transcript=(TranscriptEntry("note", _DISCARDED),)))

    def _select_tools(self) -> Sequence[Tool]:
        client, tools = self._setup.client, self._setup.tools
        briefing = f"{client.instructions}\n{self._log.messages[0].text}"
        return tools if client.is_task else select_tools(tools, briefing)

    def _collect_unsent_text(self) -> str:
        """Return the texts beside the calls since the last answer or reserved word."""
        texts: list[str] = []
        for reply in self._log.messages:
            if reply.role != "assistant" or (reply.calls and not reply.text):
                continue
            if not reply.calls or _RESERVED_TEXT.fullmatch(reply.text):
                texts = []
            else:
                texts.append(reply.text)
        answers = (text for text in texts if find_unparsed_call(text, self._parameters) is None)
        return "\n\n".join(dict.fromkeys(answers))

    def _add_usage(self, reply: ModelReply) -> None:
        tokens, micro_usd = reply.input_tokens + reply.output_tokens, self._compute_cost(reply)
        self._unpriced_tokens += tokens if micro_usd is None else 0
        self._log.add_usage(tokens, micro_usd or 0)
        self._is_free = not (self._unpriced_tokens or self._log.micro_usd)

    def _compute_cost(self, reply: ModelReply) -> int | None:
        """Return a request's cost in millionths of a dollar, or None if it is unknown (COST-1)."""
        prices = self._setup.prices
        price = prices.find_owner_price(reply.model)
        if price is None and reply.usd is not None and 0 <= reply.usd < 1e6:
            return round(reply.usd * 1e6)
        price = price or prices.find_price(reply.model)
        usage = TokenUsage(
            reply.input_tokens, reply.output_tokens, reply.cache_read, reply.cache_write
        )
        return None if price is None else price.compute_cost(usage)

    def _check_budget(self) -> None:
        cost = self._log.micro_usd - self._initial_micro_usd
        if 0 < self._setup.budget_micro_usd <= cost + compute_charge(self._unpriced_tokens):
            raise ModelError("the task's budget is exhausted")

    def _check_progress(self) -> None:
        """Stop a model that keeps making the same calls and getting the same results."""
        rounds = [
            repr([(call.name, call.arguments, reply.results[call.id]) for call in reply.calls])
            for reply in self._log.messages[-_MAX_REPEATED_ROUNDS:]
        ]
        if rounds.count(rounds[-1]) == _MAX_REPEATED_ROUNDS:
            raise ModelError(f"the model made the same tool call {len(rounds)} times in a row")

    def _abandon_pending_calls(self) -> None:
        for call in self._log.list_pending_calls():
            if call.id in self._log.started_call_ids:
                self._log.finish_call(call, _UNKNOWN_OUTCOME, change=UNKNOWN_CHANGE)
            else:
                self._log.finish_call(call, _NOT_RUN)

    def _run_pending_calls(self) -> None:
        for call in map(unwrap_call, self._log.list_pending_calls()):
            if call.id in self._log.started_call_ids and call.name not in _IDEMPOTENT_TOOLS:
                self._log.finish_call(call, _UNKNOWN_OUTCOME, change=UNKNOWN_CHANGE)
                continue
            self._log.start_call(call)
            entry = TranscriptEntry("call", format_tool_input(call.arguments), call.id, call.name)
            self._setup.emit(EngineEvent(text=summarize_call(entry), transcript=(entry,), calls=1))
            result = self._run_call(call)
            self._log.finish_call(call, result.text or "[No output.]", result.image, result.change)
            # A turn needs no closing call, so after any tool it may have nothing more to say.
            may_close = call.name in _CLOSING_TOOLS or not self._setup.client.is_task
            self._has_submitted |= may_close and not result.is_error and call.name != LOADER
            entry = TranscriptEntry("error" if result.is_error else "result", result.text, call.id)
            self._setup.emit(EngineEvent(transcript=(entry,), calls=-1))

    def _run_call(self, call: ToolCall) -> ToolResult:
        tool = self._tools.get(call.name)
        if call.name == LOADER and not self._setup.client.is_task:
            return load_tools(self._setup.tools, call.arguments or {})
        if tool is None:
            return ToolResult(f"Unknown tool {call.name}. Use {', '.join(self._tools)}.", True)
        if call.arguments is None:
            return ToolResult("The arguments were not a valid JSON object. Call it again.", True)
        return self._setup.call_tool(call.name, coerce_arguments(tool, call.arguments))

    def _build_event(self, **fields: Any) -> EngineEvent:
        unpriced_tokens = self._unpriced_tokens - self._reported_unpriced_tokens
        self._reported_unpriced_tokens = self._unpriced_tokens
        return EngineEvent(
            tokens=self._log.tokens,
            micro_usd=self._log.micro_usd,
            is_free=self._is_free,
            unpriced_tokens=unpriced_tokens,
            **fields,
        )


def _describe_unparsed_call(name: str) -> _Mistake:
    tool = f"`{name}`" if name else "the tool"
    return _UNPARSED._replace(correction=_UNPARSED.correction.format(tool=tool))
