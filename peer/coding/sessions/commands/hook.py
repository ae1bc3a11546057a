"""`peer hook`: handle a hook event from an agent CLI."""

from __future__ import annotations

import os
import sys
import threading
from typing import Any

import click

from peer.coding.sessions.hooks import hooks
from peer.coding.sessions.hooks.prompt_hook import drop_inherited_settings
from peer.coding.sessions.runtime.waking import fail_wake
from peer.engines.edit_tools import BEFORE_TOOL_EVENTS
from peer.engines.home_guard import HALT_CHECK_TIMEOUT_SECONDS
from peer.engines.interface.waker import select_hook_waker
from peer.engines.json_fields import parse_object
from peer.home.caller import RUN_VARIABLES
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output
from peer.interfaces.formatting.hints import GIVEN_OPTIONS_KEY
from peer.platform.encoding import decode_bytes
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

MONITOR_EVENT = "Monitor"


@click.command(cls=PeerCommand, callers=("agent",), examples=["peer hook Stop --as claude"])
@click.argument("event", type=click.Choice([*hooks.EVENTS, MONITOR_EVENT]))
def command(invocation: Invocation, event: str) -> None:
    """Handle a hook event from an agent CLI; `peer connect` installs these hooks.

    Note: The event's JSON is read from stdin and the response, if any, is written to stdout. A new
    session gets a briefing and the conventions, and prompts and tool calls get relevant insights. A
    turn is extended for new messages or to ask for a lesson, and a halted agent's tool calls are
    denied. The event Monitor keeps the command running, to print a line whenever the session should
    wake.
    """
    if event in BEFORE_TOOL_EVENTS:
        watchdog = threading.Timer(HALT_CHECK_TIMEOUT_SECONDS, _abort_halt_check)
        watchdog.start()
        try:
            _answer_hook(invocation, event)
        finally:
            watchdog.cancel()
            watchdog.join()
    elif os.environ.keys() & RUN_VARIABLES:
        return  # The agent of a task or a turn is no session, and is not shown the user's messages.
    elif event == MONITOR_EVENT:
        _ignore_inherited_settings(invocation)
        select_hook_waker(event, {}, invocation.identity()[0]).run_monitor(_print_notice)
    else:
        _answer_hook(invocation, event)


def _abort_halt_check() -> None:
    try:
        os.write(2, b"peer: the halt check timed out; the peer's database may be locked\n")
    finally:
        os._exit(1)


def _ignore_inherited_settings(invocation: Invocation) -> None:
    """Drop the settings and the network that the agent's environment names."""
    drop_inherited_settings()
    if "network_option" in click.get_current_context().meta.get(GIVEN_OPTIONS_KEY, {}):
        return
    inherited_network = invocation.network
    invocation.network = None
    try:
        invocation.identity()
    except UsageError:  # Only PEER_NETWORK can select one of several peers with the same address.
        invocation.network = inherited_network


def _answer_hook(invocation: Invocation, event: str) -> None:
    """Print the hook's response. If that fails, the mail that it announces can wake again."""
    _ignore_inherited_settings(invocation)
    peer = Peer(*invocation.identity(), exit_on_hang=True)
    response = hooks.handle_hook(peer, event, _read_hook_input())
    if response.output is None:
        return
    is_written = False
    try:
        output.print_json(response.output)
        output.ensure_output_written()
        is_written = True
    finally:
        if not is_written and response.wake_id is not None:
            fail_wake(peer.local, response.wake_id)


def _print_notice(notice: str) -> None:
    click.echo(notice)
    output.ensure_output_written()


def _read_hook_input() -> dict[str, Any]:
    """Return the JSON object on stdin, or an empty one if the input is missing or invalid."""
    if is_terminal(sys.stdin):
        return {}
    return parse_object(decode_bytes(sys.stdin.buffer.read()).text)
