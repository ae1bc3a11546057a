"""`peer hook` in an installation without the coding tools, whose own command replaces this one.

Their hooks stay in the settings of agent programs, where a failing command would block every tool
call. This one keeps the two guards of those calls, and ignores all other events (FORMAT-191).
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import closing

import click

from peer.engines.edit_tools import BEFORE_TOOL_EVENTS
from peer.engines.home_guard import DENIAL, HALT_CHECK_TIMEOUT_SECONDS, touches_home
from peer.engines.json_fields import parse_object
from peer.home.local_peer import open_peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.membership.stewards.verify import list_signed_halts
from peer.platform.encoding import decode_bytes
from peer.trust.governance.refresh import read_local_documents

_HALTED = "Stop now and tell your user: this peer is halted, and only a steward can lift the halt."


@click.command(cls=PeerCommand, callers=("agent",), examples=["peer hook Stop --as claude"])
@click.argument("event")
def command(invocation: Invocation, event: str) -> None:
    """Deny an agent program's tool call during a halt, or if it names the home."""
    if event not in BEFORE_TOOL_EVENTS:
        return
    watchdog = threading.Timer(HALT_CHECK_TIMEOUT_SECONDS, os._exit, [1])
    watchdog.start()
    try:
        reason = _find_denial(invocation)
    finally:
        watchdog.cancel()
    if reason and event == "BeforeTool":
        output.print_json({"decision": "deny", "reason": reason})
    elif reason:
        decision = {"permissionDecision": "deny", "permissionDecisionReason": reason}
        output.print_json({"hookSpecificOutput": {"hookEventName": event} | decision})


def _find_denial(invocation: Invocation) -> str:
    """Return the reason for denying the tool call on stdin, or "" if there is none."""
    call = parse_object(decode_bytes(sys.stdin.buffer.read()).text)
    peer = open_peer(*invocation.identity(), defer_key=True)
    with closing(peer.home):
        read_local_documents(peer)
        if list_signed_halts(peer):
            return _HALTED
    home, arguments = invocation.home, call.get("tool_input")
    if isinstance(arguments, dict) and touches_home(
        home, call.get("tool_name"), arguments, call.get("cwd")
    ):
        return DENIAL.format(home=home)
    return ""
