"""`peer task plan`: have an agent draft a plan."""

from __future__ import annotations

from typing import Any

from peer.coding.tasks.commands import do
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.wire.tasks import PLAN
from peer.interfaces.cli.arguments import text_options
from peer.interfaces.cli.invocation import Invocation

_OPTIONS_OF_DO = (
    *("attach", "wait", "timeout", "budget", "private"),
    *("on", "squad", "engine", "model", "level"),
    *("repo", "no_repo", "uncommitted", "allow_secret", "send_copies"),
)


@group.command(
    "plan",
    params=[option for option in do.command.params if option.name in _OPTIONS_OF_DO],
    callers=("agent",),
    examples=['peer task plan "Add discount codes" --attach spec.md'],
)
@text_options
@do.PULL_REQUEST_OPTION
def request_plan(invocation: Invocation, **values: Any) -> None:
    """Have an agent split TEXT into tasks for you to accept.

    --budget covers the drafting and all of the tasks.

    Note: The agent reads the current repository, may ask you a question, and drafts a plan. Read it
    with `peer task show ID`. Its tasks start only after `peer task accept ID`, with the same files,
    repository, destination and engine.
    """
    do.submit_work(invocation, method=PLAN, wait_start=False, **values)
