"""`peer task plan`: have an agent draft a plan."""

from __future__ import annotations

from typing import Any

from peer.extensions.tasks.budgets.limits import to_micro_usd
from peer.extensions.tasks.cli.start import WaitOptions
from peer.extensions.tasks.commands import do
from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.submission.request import NewTask
from peer.extensions.tasks.wire.tasks import PLAN
from peer.interfaces.cli.arguments import require_text, text_options
from peer.interfaces.cli.invocation import Invocation
from peer.kernel.base.validation import validate_timeout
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
