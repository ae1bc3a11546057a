"""`peer task attach`: watch a task and talk to its agent, in the view of `peer chat`."""

from __future__ import annotations

import click

from peer.coding.tasks.commands.task import group
from peer.coding.tasks.syncing import refuse_other_machines, sync_tasks
from peer.home.caller import require_user
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.parameters import parse_id


@group.command("attach", examples=["peer task attach k3vab2c7"])
@click.argument("id")
def attach(invocation: Invocation, id: str) -> None:
    """Watch a task, and talk to its agent.

    Note: A message is a note to the agent, or the answer to its question. Ctrl-C offers to cancel
    the task, and Ctrl-D leaves it running. Without a terminal, or with --json, each line of stdin
    is a message, and the command follows the task until it ends or needs you.
    """
    from peer.coding.tasks.cli.conversation import TaskConversation
    from peer.interfaces.terminal.view import run_view

    peer = invocation.open_context()
    require_user(peer.caller, "attach to a task (agents use `peer task tell`)")
    sync_tasks(peer)  # The view reports a failure.
    refuse_other_machines(peer, [id], "show")
    run_view(invocation, TaskConversation(peer, parse_id(id)))
