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
from peer.core.rows import one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.core.version import PEER_COMMAND
from peer.storage.paths import home_of
from peer.storage.statistics import SESSION
from protocol import HOUR_MS
from protocol.errors import HomeError
from protocol.records import record

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.mail.message import Message

turns_an_hour_max = 6
shown_chars_max = 8_000  # clients cut off what is longer than 10,000
SYNC_MS = 60_000
_LOCK_WAIT_MS = 1_000
# Of a home: when a turn was prolonged lately, and which unread messages were shown in part.
_TURNS, _CUT = "hook_turns", "hook_cut"


@record
class Answer:
    """The JSON for the client; None: nothing. `read` is what counts as read once it is written."""

    value: Mapping[str, Any] | None
    read: tuple[Message, ...] = ()


def answer(peer: Peer, event: str, said: Mapping[str, Any]) -> Answer:
    """What a client is told that calls the hook `event` with the JSON `said`."""
    found = EVENTS[event](peer, event, said)
    is_over = EVENTS[event] is _end and found.value is None
    if "PEER_TASK" not in os.environ:  # of that its worker tells
        with _best_effort(peer, "record the session's state"):
            _became(peer, "warm" if event == "SessionStart" else "idle" if is_over else "busy")
    return found


@contextmanager
def _best_effort(peer: Peer, action: str) -> Iterator[None]:
    """Run a step whose failure must not change or delay the hook's answer (AGENT-2)."""
    try:
        with peer.home.db.limit_lock_wait(_LOCK_WAIT_MS):
            yield
    except (HomeError, OSError) as error:
        sys.stderr.write(f"peer: could not {action}: {error}\n")


def _became(peer: Peer, lifecycle: str) -> None:
    """For the next heartbeat; written once a minute while it stays the same."""
    said = f"{lifecycle} {peer.running.clock.wall_ms() // SYNC_MS * SYNC_MS}"
    if peer.home.state.text(SESSION) != said:
        with peer.home.transaction(durable=False):
            peer.home.state.put(SESSION, said)


def _begin(peer: Peer, event: str, said: Mapping[str, Any]) -> Answer:
    """A session starts, or lost its context: take in mail, and say what there is to know."""
    peer.inbox()
    text = peer.for_restart().as_text()
    if peer.warning is not None:
        # The warning can name files in the shared folder, which anyone can create.
        text = f"{text}\nWarning from the last sync:\n{quote_untrusted(peer.warning)}"
    return Answer(_specific(event, additionalContext=text))


def _before_tool(peer: Peer, event: str, said: Mapping[str, Any]) -> Answer:
    """Stop who is halted; else make sure that a halt is heard of within a minute or so."""
    why = halted(peer.running)
    if why is None:
        with _best_effort(peer, "start a background sync"):
            _sync(peer)
        return Answer(None)
    if event == "BeforeTool":
        return Answer({"decision": "deny", "reason": why})
    return Answer(_specific(event, permissionDecision="deny", permissionDecisionReason=why))


def _end(peer: Peer, event: str, said: Mapping[str, Any]) -> Answer:
    """A turn ends: show what is unread, unless the turn goes on only because of that already."""
    if said.get("stop_hook_active", True) or halted(peer.running) is not None:
        return Answer(None)
    state, now = peer.home.state, peer.running.clock.wall_ms()
    cut = set((state.text(_CUT) or "").split())
    unread = peer.inbox()
    fresh = [one for one in unread if one.id not in cut]
    lately = [int(at) for at in (state.text(_TURNS) or "").split() if 0 <= now - int(at) < HOUR_MS]
    if all(one.kind == "note" for one in fresh) or len(lately) >= turns_an_hour_max:
        return Answer(None)
    fresh.sort(key=lambda one: (one.kind == "note", one.priority))
    text, whole, part = _shown(fresh, peer.name)
    still_cut = cut.intersection(one.id for one in unread) | {one.id for one in part}
    with peer.home.transaction(durable=False):
        state.put_all({_TURNS: " ".join(map(str, [*lately, now])), _CUT: " ".join(still_cut)})
    return Answer({"decision": "block", "reason": text}, tuple(whole))


EVENTS = {
    "SessionStart": _begin,
    "PreToolUse": _before_tool,
    "BeforeTool": _before_tool,
    "Stop": _end,
    "AfterAgent": _end,
}


def _specific(event: str, **more: str) -> dict[str, Any]:
    return {"hookSpecificOutput": {"hookEventName": event, **more}}


def halted(peer: Context) -> str | None:
    """Who stopped this peer, and why, as this machine knows it; None where nobody did."""
    from peer.governance.refresh import read_signed_here
    from peer.stewards.proof import signed_halts

    read_signed_here(peer)
    halt = next(iter(signed_halts(peer)), None)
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


def _sync(peer: Peer) -> None:
    """Start a tick in the background where none began for a minute."""
    state, now = peer.home.state, peer.running.clock.wall_ms()
    if 0 <= now - max(state.number("tick_began"), state.number("hook_tick")) < SYNC_MS:
        return
    with peer.home.transaction(durable=False):
        state.put("hook_tick", now)
    home = home_of(peer.folder)
    command = [*PEER_COMMAND, "tick", "--home", home, "--as", peer.address]
    # The session may have inherited another agent's name, under which this tick would be refused.
    environment = {**os.environ, "PEER_AGENT": peer.address, "PEER_TASK": ""}
    quiet = subprocess.DEVNULL
    subprocess.Popen(
        [*command, "--network", peer.identity.share],
        stdin=quiet, stdout=quiet, stderr=quiet, env=environment, start_new_session=True,
    )  # fmt: skip


def _shown(messages: list[Message], name: str) -> tuple[str, list[Message], list[Message]]:
    """Unread messages as an agent reads them: the text, what is whole in it, and what in part."""
    whole: list[Message] = []
    part: list[Message] = []
    lines: list[str] = []
    room = shown_chars_max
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
        "\n".join([
            f"Unread messages for {name}. {UNTRUSTED_NOTICE}", *lines,
            *([f"{left} more: `read_inbox` or `peer inbox`"] if left else []),
            "Answer the messages that need it with the `reply` tool, then end your turn.",
        ]),
        whole,
        part,
    )  # fmt: skip
