"""The options `--issue` and `--pr` of the commands for tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from peer.coding.forge.polling.commands import prepare_named_issue
from peer.coding.tasks.commands.do import reject_in_turn
from peer.home.caller import TURN_PROGRAM, Caller, get_agent_name
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from soma_protocol.errors import UsageError

_CONTRADICT_ISSUE = {"text": "TEXT", "plan_path": "--plan", "key": "--key", "no_repo": "--no-repo"}
_pull_request_option = click.option(
    "--pr", "pull_request", is_flag=True, help="Open a pull request with the result"
)


@click.command(cls=ExtraOptions, help="", examples=["peer do --issue 12"])
@click.option(
    "--issue", metavar="NUMBER|URL", help="Resolve this issue instead of TEXT; implies --pr"
)
@_pull_request_option
def do_options(
    submit: Callable[..., None], invocation: Invocation, /, *, issue: str | None, **values: Any
) -> None:
    """Let `peer do` take its task from an issue, if one is named."""
    if issue is not None:
        if get_agent_name(Caller()) == TURN_PROGRAM:
            reject_in_turn(["issue"])
        if names := [option for name, option in _CONTRADICT_ISSUE.items() if values[name]]:
            raise UsageError(f"{names[0]} and --issue contradict each other; remove one")
        values["prepare"] = lambda peer, request: prepare_named_issue(peer, issue, request)
    submit(invocation, **values)


@click.command(cls=ExtraOptions, help="")
@_pull_request_option
def plan_options(submit: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """Pass `--pr` on to `peer task plan`, which stores it in the task's options."""
    submit(invocation, **values)


@click.command(cls=ExtraOptions, help="", examples=["peer task merge --pr"])
@click.option("--pr", "pull_request", is_flag=True, help="Open or update a pull request instead")
def merge_options(merge: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """Pass `--pr` on to `peer task merge`, which then uses the publisher."""
    merge(invocation, **values)
