"""What an agent's program is answered when it calls a hook: a text for the agent, or nothing.

Rules: nothing is ever allowed, only stopped. Notes never prolong a turn; anything else does, once
each and `turns_an_hour_max` times an hour. What could not be shown in full stays unread. Sessions
of one agent share its inbox: whichever ends a turn first gets what is there.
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
from peer.storage.paths import get_home_root
from peer.storage.statistics import SESSION_KEY
from soma_protocol import HOUR_MS
from soma_protocol.errors import HomeError
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.mail.message import Message

MAX_EXTRA_TURNS_PER_HOUR = 6
MAX_SHOWN_CHARS = 8_000  # clients cut off what is longer than 10,000
SYNC_INTERVAL_MS = 60_000
_LOCK_WAIT_MS = 1_000
# Of a home: when a turn was prolonged lately, and which unread messages were shown in part.
_EXTRA_TURNS_KEY = "hook_turns"
_TRUNCATED_IDS_KEY = "hook_cut"


@record
class HookResponse:
    """The JSON for the client; None: nothing. `read` is what counts as read once it is written."""

    output: Mapping[str, Any] | None
    shown_messages: tuple[Message, ...] = ()


def handle_hook(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """What a client is told that calls the hook `event` with the JSON `said`."""
    found = EVENTS[event](peer, event, payload)
    is_over = EVENTS[event] is _handle_turn_end and found.output is None
    if "PEER_TASK" not in os.environ:  # of that its worker tells
        with _best_effort(peer, "record the session's state"):
            _record_session_state(
                peer, "warm" if event == "SessionStart" else "idle" if is_over else "busy"
            )
    return found


@contextmanager
def _best_effort(peer: Peer, action: str) -> Iterator[None]:
    """Run a step whose failure must not change or delay the hook's answer (AGENT-2)."""
    try:
        with peer.home.db.limit_lock_wait(_LOCK_WAIT_MS):
            yield
    except (HomeError, OSError) as error:
        sys.stderr.write(f"peer: could not {action}: {error}\n")


def _record_session_state(peer: Peer, lifecycle: str) -> None:
    """For the next heartbeat; written once a minute while it stays the same."""
    said = f"{lifecycle} {peer.context.clock.wall_ms() // SYNC_INTERVAL_MS * SYNC_INTERVAL_MS}"
    if peer.home.state.get_text(SESSION_KEY) != said:
        with peer.home.transaction(durable=False):
            peer.home.state.put(SESSION_KEY, said)


def _handle_session_start(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """A session starts, or lost its context: take in mail, and say what there is to know."""
    peer.inbox()
    text = peer.briefing().as_text()
    if peer.warning is not None:
        # The warning can name files in the shared folder, which anyone can create.
        text = f"{text}\nWarning from the last sync:\n{quote_untrusted(peer.warning)}"
    return HookResponse(_build_event_output(event, additionalContext=text))


def _handle_before_tool(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """Stop who is halted; else make sure that a halt is heard of within a minute or so."""
    why = describe_halt(peer.context)
    if why is None:
        with _best_effort(peer, "start a background sync"):
            _start_background_tick(peer)
        return HookResponse(None)
    if event == "BeforeTool":
        return HookResponse({"decision": "deny", "reason": why})
    return HookResponse(
        _build_event_output(event, permissionDecision="deny", permissionDecisionReason=why)
    )


def _handle_turn_end(peer: Peer, event: str, payload: Mapping[str, Any]) -> HookResponse:
    """A turn ends: show what is unread, unless the turn goes on only because of that already."""
    if payload.get("stop_hook_active", True) or describe_halt(peer.context) is not None:
        return HookResponse(None)
    state = peer.home.state
    now = peer.context.clock.wall_ms()
    cut = set((state.get_text(_TRUNCATED_IDS_KEY) or "").split())
    unread = peer.inbox()
    fresh = [one for one in unread if one.id not in cut]
    lately = [
        int(at)
        for at in (state.get_text(_EXTRA_TURNS_KEY) or "").split()
        if 0 <= now - int(at) < HOUR_MS
    ]
    if all(one.kind == "note" for one in fresh) or len(lately) >= MAX_EXTRA_TURNS_PER_HOUR:
        return HookResponse(None)
    fresh.sort(key=lambda one: (one.kind == "note", one.priority))
    text, whole, part = _format_unread(fresh, peer.name)
    still_cut = cut.intersection(one.id for one in unread) | {one.id for one in part}
    with peer.home.transaction(durable=False):
        state.put_all(
            {
                _EXTRA_TURNS_KEY: " ".join(map(str, [*lately, now])),
                _TRUNCATED_IDS_KEY: " ".join(still_cut),
            }
        )
    return HookResponse({"decision": "block", "reason": text}, tuple(whole))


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
    """Who stopped this peer, and why, as this machine knows it; None where nobody did."""
    from peer.governance.refresh import read_local_documents
    from peer.stewards.verify import list_signed_halts

    read_local_documents(peer)
    halt = next(iter(list_signed_halts(peer)), None)
    if halt is None:
        return None
    whom = "the whole network" if halt["scope"] == "*" else halt["scope"]
    message = (
        f"Stop now and tell your user: {whom} is halted. The order is {halt['signed']};"
        " only a steward lifts it."
    )
    if halt["because"]:
        reason = quote_untrusted(one_line(halt["because"], 300))
        message += f" {UNTRUSTED_NOTICE} The steward's reason:\n{reason}"
    return message


def _start_background_tick(peer: Peer) -> None:
    """Start a tick in the background where none began for a minute."""
    state = peer.home.state
    now = peer.context.clock.wall_ms()
    if 0 <= now - max(state.get_int("tick_began"), state.get_int("hook_tick")) < SYNC_INTERVAL_MS:
        return
    with peer.home.transaction(durable=False):
        state.put("hook_tick", now)
    home = get_home_root(peer.folder)
    command = [*PEER_COMMAND, "tick", "--home", home, "--as", peer.address]
    # The session may have inherited another agent's name, under which this tick would be refused.
    environment = {**os.environ, "PEER_AGENT": peer.address, "PEER_TASK": ""}
    quiet = subprocess.DEVNULL
    subprocess.Popen(
        [*command, "--network", peer.identity.share],
        stdin=quiet,
        stdout=quiet,
        stderr=quiet,
        env=environment,
        start_new_session=True,
    )


def _format_unread(messages: list[Message], name: str) -> tuple[str, list[Message], list[Message]]:
    """Unread messages as an agent reads them: the text, what is whole in it, and what in part."""
    whole: list[Message] = []
    part: list[Message] = []
    lines: list[str] = []
    room = MAX_SHOWN_CHARS
    for message in messages:
        steward = ", a steward's mailbox" if message.steward else ""
        head = f"- {message.kind} from {message.sender} ({message.trust}{steward}), {message.id}"
        text = quote_untrusted(message.text or "(no text)")
        if len(text) > room:
            if whole:
                break  # the next turn has room for it
            text = f"{text[:room]} …\n  the rest: `read_message` or `peer read {message.id}`"
            part.append(message)
        else:
            whole.append(message)
        lines += [head, text]
        room -= len(head) + len(text)
        if part or room <= 0:
            break
    left = len(messages) - len(whole) - len(part)
    return (
        "\n".join(
            [
                f"Unread messages for {name}. {UNTRUSTED_NOTICE}",
                *lines,
                *([f"{left} more: `read_inbox` or `peer inbox`"] if left else []),
                "Answer the messages that need it with the `reply` tool, then end your turn.",
            ]
        ),
        whole,
        part,
    )
