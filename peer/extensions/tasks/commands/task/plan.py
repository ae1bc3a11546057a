"""`peer task plan` and `peer task edit`: have an agent draft a plan, and change its draft."""

from __future__ import annotations

import sys
from typing import Any

import click

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.budgets.limits import to_micro_usd
from peer.extensions.tasks.cli.plans import print_task
from peer.extensions.tasks.cli.start import WaitOptions
from peer.extensions.tasks.commands import do
from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission import drafts
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.wire.tasks import PLAN
from peer.interfaces.cli.arguments import id_argument, require_text, text_options
from peer.interfaces.cli.invocation import Invocation
from peer.kernel.base.validation import validate_timeout
from peer.kernel.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

_OPTIONS_OF_DO = (
    *("attach", "wait", "timeout", "budget", "private"),
    *("on", "squad", "engine", "model", "level"),
    *("repo", "no_repo", "uncommitted", "allow_secret", "send_copies"),
)


@group.command(
    "plan",
    params=[option for option in do.command.params if option.name in _OPTIONS_OF_DO],
    examples=['peer task plan "Add discount codes" --attach spec.md'],
)
@text_options
def request_plan(
    invocation: Invocation,
    *,
    text: str | None,
    attach: tuple[str, ...],
    wait: bool,
    timeout: float,
    no_repo: bool,
    budget: float,
    **fields: Any,
) -> None:
    """Have an agent split TEXT into tasks for you to accept.

    The agent reads the current repository, may ask you a question, and drafts a plan. Read it with
    `peer task show ID`. Its tasks start only after `peer task accept ID`.

    They get the same files, repository, destination and engine. --budget covers the drafting and
    all of the tasks.
    """
    options = TaskOptions(budget=to_micro_usd(budget), **fields)
    if options.repo and no_repo:
        raise UsageError("--repo and --no-repo contradict each other; remove one")
    request = NewTask(require_text(text), PLAN, options, files=attach)
    waiting = WaitOptions(validate_timeout(timeout), for_start=False, for_result=wait)
    do.run_task(invocation, request, None, waiting, no_repo=no_repo)


@group.command("edit", examples=["peer task edit k3vab2c7", "peer task edit k3va --file plan.toml"])
@id_argument
@text_options
def edit_draft(invocation: Invocation, id: str, text: str | None) -> None:
    """Edit a drafted plan in $EDITOR, or replace it with TEXT."""
    peer = invocation.open_peer()
    draft = drafts.require_open_draft(peer.local, id)
    if text is None:
        if not is_terminal(sys.stdin):
            raise UsageError("an editor needs a terminal; pass the new plan with --file F")
        try:
            text = click.edit(draft.text, extension=".toml", require_save=False)
        except click.ClickException as error:
            raise UsageError(f"{error.message}; set $EDITOR, or use --file F") from error
    drafts.edit_draft(peer.local, id, text or "", draft.hash)
    task = Tasks(peer).task(id)
    if problem := (task.details["draft"] or {}).get("error"):
        raise UsageError(f"{problem}; your text is saved, so run `peer task edit {task.id[:8]}`")
    print_task(invocation, peer, task)
