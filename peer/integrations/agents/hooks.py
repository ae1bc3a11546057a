"""Answer the hook calls of connected agent programs.

- At the start of a session, the agent receives a briefing.
- Before a tool call, the call is denied if the peer is halted. A hook never grants a permission.
- At the end of a turn, unread messages extend the turn, each at most once and at most
  `MAX_EXTRA_TURNS_PER_HOUR` times per hour. Notes alone never extend it.

A message that was shown only in part stays unread. All sessions of an agent share its inbox, so the
first one to end a turn gets the messages.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from peer.core.context import Context
from peer.core.text import one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.core.version import PEER_COMMAND
from peer.platform.processes import get_detached_options
from peer.storage.paths import get_home_root
from peer.storage.statistics import SESSION_KEY
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.mail.message import Message

MAX_EXTRA_TURNS_PER_HOUR = 6
MAX_SHOWN_CHARS = 8_000  # Clients truncate output after 10,000 characters.
SYNC_INTERVAL_MS = 60_000
_LOCK_WAIT_MS = 1_000
# Stored keys: the times of recent extra turns, and the unread messages that were shown in part.
_EXTRA_TURNS_KEY = "hook_turns"
_TRUNCATED_IDS_KEY = "hook_cut"


@record
class HookResponse:
    """The reply to a hook call from an agent program.

    Attributes:
        output: The JSON to print, or None to print nothing.
        shown_messages: The messages to mark as read once the output has been written.
    """

    output: Mapping[str, Any] | None
    shown_messages: tuple[Message, ...] = ()


def handle_hook(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """Return the response to a hook call, and record the session's state for the next heartbeat.

    Args:
        peer: The peer that the agent is connected as.
        event: The hook event, which must be a key of `EVENTS`.
        payload: The JSON that the agent program sent.
    """
    response = EVENTS[event](peer, event, payload)
    is_idle = EVENTS[event] is _handle_turn_end and response.output is None
    if "PEER_TASK" not in os.environ:  # For a task's agent, the worker records the state.
        with _best_effort(peer, "record the session's state"):
            lifecycle = "idle" if is_idle else "busy"
            _record_session_state(peer, "warm" if event == "SessionStart" else lifecycle)
    return response


@contextmanager
def _best_effort(peer: Peer, action: str) -> Iterator[None]:
    """Run a step whose failure must not change or delay the hook's answer (AGENT-2)."""
    try:
        with peer.home.db.limit_lock_wait(_LOCK_WAIT_MS):
            yield
    except (HomeError, OSError) as error:
        sys.stderr.write(f"peer: could not {action}: {error}\n")


def _record_session_state(peer: Peer, lifecycle: str) -> None:
    """Store the session's state for the next heartbeat, at most once a minute if unchanged."""
    value = f"{lifecycle} {peer.context.clock.wall_ms() // SYNC_INTERVAL_MS * SYNC_INTERVAL_MS}"
    if peer.home.state.get_text(SESSION_KEY) != value:
        with peer.home.transaction(durable=False):
            peer.home.state.put(SESSION_KEY, value)


def _handle_session_start(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """Receive new mail and return a briefing for a session that is new or has lost its context."""
    peer.inbox()
    text = peer.briefing().as_text()
    if peer.warning is not None:
        # The warning can name files in the shared folder, which anyone can create.
        text = f"{text}\nWarning from the last sync:\n{quote_untrusted(peer.warning)}"
    return HookResponse(_build_event_output(event, additionalContext=text))


def _handle_before_tool(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """Deny the tool call if the peer is halted; otherwise sync, so that a halt is noticed soon."""
    halt_message = describe_halt(peer.context)
    if halt_message is None:
        with _best_effort(peer, "start a background sync"):
            _start_background_tick(peer)
        return HookResponse(None)
    if event == "BeforeTool":
        return HookResponse({"decision": "deny", "reason": halt_message})
    return HookResponse(
        _build_event_output(event, permissionDecision="deny", permissionDecisionReason=halt_message)
    )


def _handle_turn_end(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """Extend the turn to show unread messages, unless this hook has already extended it."""
    if payload.get("stop_hook_active", True) or describe_halt(peer.context) is not None:
        return HookResponse(None)
    state = peer.home.state
    now_ms = peer.context.clock.wall_ms()
    truncated_ids = set((state.get_text(_TRUNCATED_IDS_KEY) or "").split())
    unread = peer.inbox()
    unseen = [message for message in unread if message.id not in truncated_ids]
    recent_turns = [
        int(timestamp_ms)
        for timestamp_ms in (state.get_text(_EXTRA_TURNS_KEY) or "").split()
        if 0 <= now_ms - int(timestamp_ms) < HOUR_MS
    ]
    if (
        all(message.kind == "note" for message in unseen)
        or len(recent_turns) >= MAX_EXTRA_TURNS_PER_HOUR
    ):
        return HookResponse(None)
    unseen.sort(key=lambda message: (message.kind == "note", message.priority))
    text, complete, truncated = _format_unread(unseen, peer.name)
    remaining_ids = truncated_ids.intersection(message.id for message in unread) | {
        message.id for message in truncated
    }
    with peer.home.transaction(durable=False):
        state.put_all(
            {
                _EXTRA_TURNS_KEY: " ".join(map(str, [*recent_turns, now_ms])),
                _TRUNCATED_IDS_KEY: " ".join(remaining_ids),
            }
        )
    return HookResponse({"decision": "block", "reason": text}, tuple(complete))


EVENTS = {
    "SessionStart": _handle_session_start,
    "PreToolUse": _handle_before_tool,
    "BeforeTool": _handle_before_tool,
    "Stop": _handle_turn_end,
    "AfterAgent": _handle_turn_end,
}


def _build_event_output(event: str, **fields: str) -> dict[str, Any]:
    return {"hookSpecificOutput": {"hookEventName": event, **fields}}


def describe_halt(peer: Context) -> str | None:
    """Return the message that tells an agent to stop, or None if no known halt covers the peer."""
    from peer.governance.refresh import read_local_documents
    from peer.stewards.verify import list_signed_halts

    read_local_documents(peer)
    halt = next(iter(list_signed_halts(peer)), None)
    if halt is None:
        return None
    scope = "the whole network" if halt["scope"] == "*" else halt["scope"]
    message = (
        f"Stop now and tell your user: {scope} is halted. The halt order is {halt['signed']}; only "
        "a steward can lift it."
    )
    if halt["because"]:
        reason = quote_untrusted(one_line(halt["because"], 300))
        message += f" {UNTRUSTED_NOTICE} The steward's reason:\n{reason}"
    return message


def _start_background_tick(peer: Peer) -> None:
    """Start a tick in the background unless one started within the last minute."""
    state = peer.home.state
    now_ms = peer.context.clock.wall_ms()
    if (
        0
        <= now_ms - max(state.get_int("tick_began"), state.get_int("hook_tick"))
        < SYNC_INTERVAL_MS
    ):
        return
    with peer.home.transaction(durable=False):
        state.put("hook_tick", now_ms)
    home = get_home_root(peer.folder)
    command = [*PEER_COMMAND, "tick", "--home", home, "--as", peer.address]
    # The session may have inherited another agent's name, under which this tick would be refused.
    environment = {**os.environ, "PEER_AGENT": peer.address, "PEER_TASK": ""}
    devnull = subprocess.DEVNULL
    subprocess.Popen(
        [*command, "--network", peer.identity.share],
        stdin=devnull,
        stdout=devnull,
        stderr=devnull,
        env=environment,
        **get_detached_options(),
    )


def _format_unread(messages: list[Message], name: str) -> tuple[str, list[Message], list[Message]]:
    """Return the text for the agent, the messages shown in full and those that were truncated."""
    complete: list[Message] = []
    truncated: list[Message] = []
    lines: list[str] = []
    remaining_chars = MAX_SHOWN_CHARS
    for message in messages:
        steward = ", a steward's mailbox" if message.steward else ""
        heading = f"- {message.kind} from {message.sender} ({message.trust}{steward}), {message.id}"
        text = quote_untrusted(message.text or "(no text)")
        if len(text) > remaining_chars:
            if complete:
                break  # It is shown in full in the next turn.
            text = (
                f"{text[:remaining_chars]} …\n  read the rest with `read_message` or `peer read "
                f"{message.id}`"
            )
            truncated.append(message)
        else:
            complete.append(message)
        lines += [heading, text]
        remaining_chars -= len(heading) + len(text)
        if truncated or remaining_chars <= 0:
            break
    omitted_count = len(messages) - len(complete) - len(truncated)
    return (
        "\n".join(
            [
                f"Unread messages for {name}. {UNTRUSTED_NOTICE}",
                *lines,
                *(
                    [f"{omitted_count} more unread; list them with `read_inbox` or `peer inbox`"]
                    if omitted_count
                    else []
                ),
                "Answer the messages that need it with the `reply` tool, then end your turn.",
            ]
        ),
        complete,
        truncated,
    )
