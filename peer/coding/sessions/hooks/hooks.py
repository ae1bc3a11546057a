"""Answer the hook calls of connected agent programs.

- At the start of a session, the agent receives a briefing and the team's conventions.
- At a user's prompt, the agent receives relevant insights, and is reminded of unread mail.
- Before a tool call, the call is denied if the peer is halted. A hook never grants a permission.
- With a tool call, the agent receives the insights about its files or its error.
- With an edit, the agent is warned if the work in that tree was handed off.
- At the end of a turn, new mail extends the turn if `peer.coding.sessions.runtime.waking`
  allows it. So does the request for a lesson, after a repaired failure.

A reminder only counts the mail, whereas an extension quotes it if it is short. The hooks also
tell the session's watcher whether a turn is running, and whether its wake-up began one. They work
without a registered session too, and then see only the mail that no session has.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from peer.coding.lessons.learning import REQUEST_PREFIX
from peer.coding.lessons.storage.shown_insights import ShownInsightStore
from peer.coding.lessons.triggers.tool_calls import read_outcome
from peer.coding.sessions.hooks.current_session import (
    find_session_by_handle,
    find_session_by_process,
)
from peer.coding.sessions.hooks.tool_triggers import build_match_cache_key
from peer.coding.sessions.runtime import notices, registry, waking
from peer.coding.sessions.runtime.inbox import mark_shown_as_read
from peer.coding.sessions.runtime.instructions import SESSION_INSTRUCTIONS
from peer.coding.sessions.runtime.withheld import take_user_notice
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.state_keys import AGENT_LIFECYCLE, IS_LEARNING
from peer.coding.sessions.storage.agent_sessions import (
    AgentSession,
    AgentSessionStore,
    SessionState,
)
from peer.coding.sessions.storage.wakes import WakeStore
from peer.engines.edit_tools import BEFORE_TOOL_EVENTS, EDIT_EVENTS, list_edited_files
from peer.engines.home_guard import DENIAL, touches_home
from peer.engines.interface.mentions import escape_quotations, measure_escaped_bytes
from peer.engines.interface.waker import HookPayload, Waker, select_hook_waker
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_home_root
from peer.home.text import one_line
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.knowledge.settings import MEMORY
from peer.platform.processes import find_host_pid
from soma_protocol.errors import HomeError
from soma_protocol.records import record, replace

if TYPE_CHECKING:
    from peer.coding.sessions.hooks.session_lessons import SessionLessons
    from peer.interfaces.api.peer import Peer

SYNC_INTERVAL_MS = 60_000
_LOCK_WAIT_MS = 1_000
_PROCESSING_MS = 2_000
# These show that the model answers again. A prompt alone may run into the same usage limit.
_MODEL_EVENTS = (*BEFORE_TOOL_EVENTS, "Stop", "AfterAgent")
_KNOWLEDGE_KINDS = ("insight", "endorsement", "dispute", "retraction", "copies")
_UNATTENDED_REFUSAL = (
    "peer: this session was not woken, because it now bypasses permission prompts; its messages "
    "wait for your next prompt"
)


@record
class HookResponse:
    """The reply to a hook call from an agent program.

    Attributes:
        output: The JSON to print, or None to print nothing.
        wake_id: The wake-up that the output delivers. It must be failed if printing fails.
    """

    output: Mapping[str, Any] | None
    wake_id: int | None = None


@record
class HookCall:
    """One hook call, with the program and the session that made it."""

    peer: Peer
    event: str
    payload: HookPayload
    waker: Waker
    session: AgentSession | None

    @property
    def session_id(self) -> int:
        """The id of the session, or `UNREGISTERED`."""
        return UNREGISTERED if self.session is None else self.session.id

    @property
    def is_scripted(self) -> bool:
        """Whether the call comes from a run without a user, such as `claude -p`."""
        return self.session is None and self.waker.is_scripted_hook(self.payload)

    @property
    def is_subagent(self) -> bool:
        """Whether a subagent made the call. It may run while its session is idle."""
        return bool(self.payload.get("agent_id"))


def handle_hook(peer: Peer, event: str, payload: HookPayload) -> HookResponse:
    """Return the response to a hook call, and record the state of its session.

    Args:
        peer: The peer that the agent is connected as.
        event: The hook event, which must be a key of `EVENTS`.
        payload: The JSON that the agent program sent.
    """
    waker = select_hook_waker(event, payload, peer.folder)
    call = HookCall(peer, event, payload, waker, _find_session(peer, waker, payload))
    peer.caller = Caller(session_id=call.session_id, program=waker.name)
    if event not in BEFORE_TOOL_EVENTS:
        _record_learning_consent(peer)
    return EVENTS[event](call)


def _find_session(peer: Peer, waker: Waker, payload: HookPayload) -> AgentSession | None:
    if "PEER_TASK" in os.environ or not peer.home[AgentSessionStore].list_open():
        return None
    if waker.has_own_process:
        session = find_session_by_process(peer.home, waker.name, find_host_pid())
        # A script can resume the conversation of an open session, and then has its id.
        if session is not None or waker.is_scripted_hook(payload):
            return session
    return find_session_by_handle(peer.home, waker.name, payload.get("session_id"))


@contextmanager
def _best_effort(peer: Peer, action: str) -> Iterator[None]:
    """Run a step whose failure must not change or delay the hook's answer (AGENT-2)."""
    try:
        with peer.home.db.limit_lock_wait(_LOCK_WAIT_MS):
            yield
    except (HomeError, OSError) as error:
        sys.stderr.write(f"peer: could not {action}: {error}\n")


def _record_state(call: HookCall, state: SessionState | None) -> None:
    """Store the session's activity, id and permission mode, and the peer's state for heartbeats.

    Args:
        call: The hook call.
        state: The session's new state, or None at its start, which may be in the middle of a turn.
    """
    if "PEER_TASK" in os.environ:  # For a task's agent, the worker records the state.
        return
    changes: registry.SessionChanges = {}
    if not call.is_subagent:
        if state is not None:
            changes["state"] = state
        if isinstance(handle := call.payload.get("session_id"), str):
            changes["handle"] = handle
        if (is_unattended := call.waker.read_hook_mode(call.payload)) is not None:
            changes["unattended"] = is_unattended
    peer = call.peer
    # The time is rounded so that an unchanged state is written at most once a minute.
    minute_ms = peer.local.clock.wall_ms() // SYNC_INTERVAL_MS * SYNC_INTERVAL_MS
    lifecycle = f"{state or 'warm'} {minute_ms}"
    with _best_effort(peer, "record the session's state"):
        registry.record_activity(peer.local, call.session_id, **changes)
        if call.session is None:
            _clear_ended_sessions(call)
        elif (
            call.session.stuck == "limited" and call.event in _MODEL_EVENTS and not call.is_subagent
        ):
            registry.record_stuck(peer.local, call.session_id, "")
        if peer.home.state.get(AGENT_LIFECYCLE) != lifecycle:
            with peer.home.transaction(durable=False):
                peer.home.state.put(AGENT_LIFECYCLE, lifecycle)


def _clear_ended_sessions(call: HookCall) -> None:
    """Record that the caller's conversation has not died, although its MCP server has ended."""
    home = call.peer.home
    for session in (*registry.list_unrecorded_deaths(home), *home[AgentSessionStore].list_stuck()):
        has_ended = session.stuck == "dead" or session.ended_at is not None
        if has_ended and session.handle == call.payload.get("session_id"):
            registry.record_exit(call.peer.local, session.id)


def _record_learning_consent(peer: Peer) -> None:
    """Tell the fast hook whether to record failed commands."""
    is_learning = int(peer.local.settings[MEMORY].learn != "no")
    with _best_effort(peer, "record the setting memory.learn"):
        if peer.home.state.get(IS_LEARNING) != is_learning:
            with peer.home.transaction(durable=False):
                peer.home.state.put(IS_LEARNING, is_learning)


def _open_lessons(call: HookCall) -> SessionLessons | None:
    """Return the lessons of a call's conversation, or None if it is not asked for any."""
    if call.peer.local.settings[MEMORY].learn == "no" or "PEER_TASK" in os.environ:
        return None
    from peer.coding.sessions.hooks.session_lessons import SessionLessons

    return SessionLessons(call.peer.local, call.waker, call.payload, call.session)


def _handle_session_start(call: HookCall) -> HookResponse:
    """Receive new mail and return a briefing for a session that is new or has lost its context."""
    peer = call.peer
    _record_state(call, None)
    peer.inbox()
    _process_new_knowledge(peer)
    text = "" if call.waker.discards_hook_context(call.payload) else _take_briefing(call)
    if peer.warning is not None:
        # The warning can name files in the shared folder, which anyone can create.
        text = f"{text}\nWarning from the last sync:\n{quote_untrusted(peer.warning)}"
    if call.payload.get("source") != "resume":
        with _best_effort(peer, "reset the shown insights"), peer.home.transaction(durable=False):
            peer.home[ShownInsightStore].forget(call.waker.identify_hook_conversation(call.payload))
    insights = _take_insights(call, is_start=True, other_context=text)
    return HookResponse(_build_context_output(call, text, insights))


def _handle_subagent_start(call: HookCall) -> HookResponse:
    """Show the conventions to a subagent, which does not see its parent's context."""
    return HookResponse(_build_context_output(call, _take_insights(call, is_start=True)) or None)


def _take_briefing(call: HookCall) -> str:
    """Return the briefing and any instructions, and record that the conversation has them."""
    from peer.interfaces.views.briefing import build_briefing

    peer = call.peer
    directory = call.payload.get("cwd")
    if isinstance(directory, str) and "\0" not in directory:
        peer.caller = replace(peer.caller, directory=directory)
    text = build_briefing(peer.local, call.session.name if call.session else "")
    if key := _identify_briefing(call):
        with _best_effort(peer, "record the briefing"), peer.home.transaction(durable=False):
            peer.home[ShownInsightStore].add(key, ["briefing"], peer.local.clock.wall_ms())
    if call.waker.shows_server_instructions or "PEER_TASK" in os.environ:
        return text
    return f"{SESSION_INSTRUCTIONS}\n\n{text}"


def _identify_briefing(call: HookCall) -> str:
    """Return the key that records a conversation's briefing, or "" if none is needed."""
    if call.waker.reports_lost_context:
        return ""
    conversation = call.waker.identify_hook_conversation(call.payload)
    return conversation and f"briefing {conversation}"


def _process_new_knowledge(peer: Peer) -> None:
    """Make the insights and opinions that have just arrived count, without waiting for a tick."""
    from peer.service.tick.phases import process_only

    local = peer.local
    if any(map(peer.home.received.has_unprocessed, _KNOWLEDGE_KINDS)):
        with _best_effort(peer, "process new insights"):
            process_only(local.with_deadline(local.clock.monotonic_ms() + _PROCESSING_MS))


def _handle_prompt(call: HookCall) -> HookResponse:
    """Begin a turn: confirm the wake-up that caused it, or add insights and a reminder."""
    from peer.coding.handoff.edit_warnings import warn_about_trees

    prompt = call.waker.read_hook_prompt(call.payload)
    if call.is_scripted or call.is_subagent:
        return HookResponse(
            _build_context_output(call, _take_insights(call, prompt=prompt)) or None
        )
    peer = call.peer.local
    if notices.contains_wake_notice(prompt):
        return _handle_wake_notice(call, prompt)
    _record_state(call, "busy")
    briefing = insights = ""
    # Some programs submit the request for a lesson as if the user had.
    if not call.waker.is_automatic_prompt(prompt) and REQUEST_PREFIX not in prompt:
        if lessons := _open_lessons(call):
            with _best_effort(call.peer, "close the prompts for lessons"):
                lessons.close_requests()
        waking.record_user_prompt(peer, call.session_id)
        key = _identify_briefing(call) if call.session else ""
        if key and not peer.home[ShownInsightStore].list_digests(key):
            briefing = _take_briefing(call)
        insights = _take_insights(
            call, prompt=prompt, is_start=bool(briefing), other_context=briefing
        )
    notice = notices.build_notice(peer, call.session_id).text
    # A session may continue by itself after a usage limit, and edit files through the shell.
    roots = [call.session.root] if call.session else []
    warning = warn_about_trees(peer, roots)
    output = _build_context_output(call, warning, briefing, notice, insights)
    return HookResponse(_add_user_notice(call, output))


def _take_insights(
    call: HookCall, *, is_start: bool = False, prompt: str = "", other_context: str = ""
) -> str:
    """Return the insights that a conversation has not seen yet, and record them as shown.

    Args:
        call: The hook call.
        is_start: Whether the conversation is new, or has lost its context.
        prompt: The user's prompt.
        other_context: The hook's other context, which shares its size limit.
    """
    peer = call.peer.local
    if peer.settings[MEMORY].inject == "no":
        return ""
    from peer.coding.lessons.selection.selector import record_shown, select_insights
    from peer.coding.sessions.hooks import session_insights

    text = ""
    with _best_effort(call.peer, "look up or record insights"):
        situation = session_insights.build_hook_situation(
            peer, call.waker, call.payload, call.session
        )
        if call.event == "SessionStart" and call.waker.discards_hook_context(call.payload):
            session_insights.postpone_opening(peer, situation.conversation)
            return ""
        is_start |= session_insights.take_postponed_opening(peer, situation.conversation)
        if is_start and not call.is_subagent:
            with peer.home.transaction(durable=False):
                peer.home[ShownInsightStore].forget(build_match_cache_key(call.payload))
        max_bytes = situation.max_bytes - measure_escaped_bytes(other_context)
        situation = replace(situation, is_start=is_start, prompt=prompt, max_bytes=max_bytes)
        selection = select_insights(peer, situation)
        text = selection.text
        record_shown(peer, situation, selection)
    return text


def _handle_wake_notice(call: HookCall, prompt: str) -> HookResponse:
    """Confirm a wake-up, unless the session has begun to bypass permission prompts.

    No hook reports a change of mode in an idle session, so the watcher may have had an old one. A
    notice can also stay queued in the program after its wake-up has been confirmed or failed.
    """
    peer = call.peer.local
    wakes = peer.home[WakeStore]
    is_allowed = peer.settings[SESSIONS].wake == "always"
    if (
        not is_allowed
        and wakes.has_any(call.session_id)
        and call.waker.read_hook_mode(call.payload)
    ):
        # The mode is stored first, so that the freed causes are withheld and not claimed again.
        registry.update_session(peer, call.session_id, unattended=True)
        for wake in wakes.list_pending(call.session_id):
            waking.fail_wake(peer, wake.id)
        return HookResponse({"decision": "block", "reason": _UNATTENDED_REFUSAL})
    _record_state(call, "busy")
    quotations = waking.receive_notice(peer, call.session_id, prompt)
    return HookResponse(_build_context_output(call, quotations) or None)


def _handle_before_tool(call: HookCall) -> HookResponse:
    """Deny a tool call during a halt or on the home; otherwise sync, to notice a halt soon."""
    peer = call.peer
    denial = describe_halt(peer.local) or _describe_home_denial(call)
    _record_state(call, "busy")
    if denial is None:
        with _best_effort(peer, "start a background sync"):
            _start_background_tick(peer)
        return _respond_to_tool(call)
    denial = escape_quotations(denial, call.waker.escape_mentions)
    if call.event == "BeforeTool":
        return HookResponse({"decision": "deny", "reason": denial})
    return HookResponse(
        _build_event_output(call.event, permissionDecision="deny", permissionDecisionReason=denial)
    )


def _describe_home_denial(call: HookCall) -> str | None:
    """Return the reason for denying a tool call that names the home, or None for any other."""
    payload = call.payload
    arguments = payload.get("tool_input")
    home = get_home_root(call.peer.folder)
    if isinstance(arguments, dict) and touches_home(
        home, payload.get("tool_name"), arguments, payload.get("cwd")
    ):
        return DENIAL.format(home=home)
    return None


def _handle_after_tool(call: HookCall) -> HookResponse:
    """Add the lessons of an error to a tool call's result."""
    arguments = call.payload.get("tool_input")
    arguments = arguments if isinstance(arguments, dict) else {}
    outcome = read_outcome(call.event, call.payload, arguments, call.payload.get("tool_response"))
    request = ""
    if lessons := _open_lessons(call):
        with _best_effort(call.peer, "record the command's outcome"):
            lessons.record_outcome(outcome)
            # Extending their turn would replace the final answer, which their caller reads.
            if call.is_scripted or call.is_subagent:
                request = lessons.take_request()
    return _respond_to_tool(call, outcome.error, request)


def _respond_to_tool(call: HookCall, error: str = "", request: str = "") -> HookResponse:
    """Return any warning about an edit, and the insights about a call's files and error."""
    from peer.coding.sessions.hooks.tool_insights import add_tool_insights

    sections = [_check_edits(call), request]
    if "PEER_TASK" not in os.environ:
        with _best_effort(call.peer, "look up or record insights"):
            add_tool_insights(
                call.peer.local,
                call.waker,
                call.session,
                call.event,
                call.payload,
                error=error,
                sections=sections,
            )
    return HookResponse(_build_context_output(call, *sections) or None)


def _check_edits(call: HookCall) -> str:
    """Return any warning about the working trees that a tool call edits."""
    payload = call.payload
    arguments = payload.get("tool_input")
    if call.event in EDIT_EVENTS and isinstance(arguments, dict) and "PEER_TASK" not in os.environ:
        # A subagent does not see the warnings that its parent received.
        from peer.coding.handoff.edit_warnings import warn_about_trees

        conversation = ascii((payload.get("session_id"), payload.get("agent_id")))
        with _best_effort(call.peer, "check the edited working trees"):
            files = list_edited_files(payload.get("tool_name"), arguments, payload.get("cwd"))
            return warn_about_trees(call.peer.local, dict(files), conversation)
    return ""


def _handle_turn_end(call: HookCall) -> HookResponse:
    """Mark the mail that the agent was shown as read, and extend the turn if needed."""
    peer = call.peer.local
    wake = None
    notice = ""
    if lessons := _open_lessons(call):
        with _best_effort(call.peer, "close the prompts for lessons"):
            lessons.close_requests()
    try:
        if not call.is_scripted:
            waking.confirm_wakes(peer, call.session_id)
        mark_shown_as_read(peer, call.session_id)
        if call.is_scripted:
            return HookResponse(None)
        wake = _claim_extension(call)
        if wake is not None:
            notice = wake.notice
        elif lessons and not call.payload.get("stop_hook_active") and not describe_halt(peer):
            with _best_effort(call.peer, "ask for a lesson"):
                notice = lessons.take_request()
    finally:
        # The session stays busy until now, so that its watcher does not claim the same mail.
        _record_state(call, "busy" if notice else "idle")
    if not notice:
        return HookResponse(_add_user_notice(call, {}))
    output = call.waker.build_hook_continuation(call.event, call.waker.escape_mentions(notice))
    return HookResponse(_add_user_notice(call, output), wake.id if wake else None)


def _claim_extension(call: HookCall) -> waking.Wake | None:
    """Return the wake-up with which to extend the ending turn, or None."""
    session = call.session
    # Programs limit how often a turn is extended, so a working mechanism starts a new turn instead.
    has_mechanism = session is not None and session.waker
    if has_mechanism and (call.waker.prefers_waking or call.payload.get("stop_hook_active")):
        return None
    if describe_halt(call.peer.local) is not None:
        return None
    if not has_mechanism:  # This is the last chance to receive mail before the user's next prompt.
        call.peer.inbox()
    is_unattended = call.waker.read_hook_mode(call.payload)
    if session is None and is_unattended is None:
        is_unattended = False  # The program has no such mode, and its user began this turn.
    return waking.claim_wake(
        call.peer.local, call.session_id, waking.END_OF_TURN, unattended=is_unattended
    )


def _handle_aborted_turn(call: HookCall) -> HookResponse:
    """Record that a turn was interrupted or failed. The mail that it was shown stays unread."""
    if not call.is_scripted and not call.is_subagent:
        waking.confirm_wakes(call.peer.local, call.session_id)
        _record_state(call, "idle")
        if call.waker.is_limit_hook(call.payload):
            registry.record_stuck(call.peer.local, call.session_id, "limited")
    return HookResponse(None)


def _handle_session_end(call: HookCall) -> HookResponse:
    """Record an exit by the user. The session lives on if only its conversation has ended."""
    if call.waker.is_user_exit_hook(call.payload):
        with _best_effort(call.peer, "record the session's state"):
            registry.record_exit(call.peer.local, call.session_id)
            _clear_ended_sessions(call)
    return HookResponse(None)


EVENTS: dict[str, Callable[[HookCall], HookResponse]] = {
    "SessionStart": _handle_session_start,
    "SubagentStart": _handle_subagent_start,
    "UserPromptSubmit": _handle_prompt,
    "BeforeAgent": _handle_prompt,
    "PreToolUse": _handle_before_tool,
    "BeforeTool": _handle_before_tool,
    "PostToolUse": _handle_after_tool,
    "PostToolUseFailure": _handle_after_tool,
    "AfterTool": _handle_after_tool,
    "Stop": _handle_turn_end,
    "AfterAgent": _handle_turn_end,
    "StopFailure": _handle_aborted_turn,
    "Interrupt": _handle_aborted_turn,
    "SessionEnd": _handle_session_end,
}


def _add_user_notice(call: HookCall, output: dict[str, Any]) -> dict[str, Any] | None:
    """Add any news about withheld wake-ups to a hook's output. Return None if that is empty."""
    if notice := take_user_notice(call.peer.local, call.session_id):
        return output | {"systemMessage": notice}
    return output or None


def _build_event_output(event: str, **fields: str) -> dict[str, Any]:
    return {"hookSpecificOutput": {"hookEventName": event, **fields}}


def _build_context_output(call: HookCall, *sections: str) -> dict[str, Any]:
    """Return the output that adds sections to the model's context. It is empty if they all are."""
    text = escape_quotations("\n\n".join(filter(None, sections)), call.waker.escape_mentions)
    return _build_event_output(call.event, additionalContext=text) if text else {}


def describe_halt(peer: LocalPeer) -> str | None:
    """Return the message that tells an agent to stop, or None if no known halt covers the peer."""
    from peer.membership.stewards.verify import list_signed_halts
    from peer.trust.governance.refresh import read_local_documents

    read_local_documents(peer)
    halt = next(iter(list_signed_halts(peer)), None)
    if halt is None:
        return None
    scope = "the whole network" if halt["scope"] == "*" else halt["scope"]
    message = (
        f"Stop now and tell your user: {scope} is halted. The halt order is {halt['signed']}; only "
        "a steward can lift it."
    )
    if halt["reason"]:
        reason = quote_untrusted(one_line(halt["reason"], 300))
        message += f" {UNTRUSTED_NOTICE} The steward's reason:\n{reason}"
    return message


def _start_background_tick(peer: Peer) -> None:
    """Have the service run the peer, unless a tick has started within the last minute."""
    started_ms = peer.home.state.get(state_keys.TICK_STARTED_AT)
    if not 0 <= peer.local.clock.wall_ms() - started_ms < SYNC_INTERVAL_MS:
        from peer.service.tick.request import request_tick

        request_tick(peer.local, in_background=True)
