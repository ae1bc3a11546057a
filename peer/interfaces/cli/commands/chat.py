"""`peer chat`: talk to an agent in the terminal."""

from __future__ import annotations

import click

from peer.agents.watch import AgentWatch
from peer.home.agent_facts import is_agent_home
from peer.home.caller import require_user
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.service.tick.request import request_tick
from peer.trust.governance.authorization import get_authorization
from soma_protocol.cache import enable_cache
from soma_protocol.errors import UsageError

_CACHE_ENTRIES = 200  # Each change of a database makes the chat read the steward documents again.


@click.command(cls=PeerCommand, examples=["peer chat research", "peer chat research < lines.txt"])
@click.argument("name")
def command(invocation: Invocation, name: str) -> None:
    """Talk to your agent NAME, on this machine or another.

    Without a terminal, or with --json, each line of stdin is a message that waits for its answer.

    Note: You see its steps, and answer its questions and approvals in place. /help lists the
    commands. Ctrl-C offers to cancel the turn, and Ctrl-D leaves it running.
    """
    from peer.interfaces.terminal.agent import AgentConversation, find_agent
    from peer.interfaces.terminal.view import is_interactive, run_view

    host = invocation.open_context()
    require_user(host.caller, "chat as the owner (agents use `peer send`)")
    if is_agent_home(host.home):
        raise UsageError(f"{host.name} is an agent, and cannot chat as the owner", "remove --as")
    if not get_authorization(host).get_host(name):
        request_tick(host)  # Another machine may have added it since the last tick.
    agent = find_agent(host, name)
    with AgentWatch(host, name) as watch, enable_cache(_CACHE_ENTRIES):
        has_editor = is_interactive(invocation)
        run_view(invocation, AgentConversation(host, agent, watch, has_editor=has_editor))
