"""`peer task merge`, `rebase` and `fetch`, which may ask or wait at a terminal."""

from __future__ import annotations

from collections.abc import Sequence

import click

from peer.coding.code.commands.acceptance import (
    ask_about_findings,
    print_refusal,
)
from peer.coding.code.merging.errors import MergeError, QueueFailure
from peer.coding.code.merging.gate import AcceptanceNeededError
from peer.coding.code.operations.task import fetch_task, merge_tasks, rebase_tasks
from peer.coding.code.views.merge import format_merge, list_omitted_tasks
from peer.coding.tasks.cli.start import build_queueing_command
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import refuse_other_machines
from peer.interfaces.cli.errors import print_error
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text

_ALTERNATIVES = (
    "or return a result with `peer task reject ID WHY`, discard it with `peer task cancel ID`, or"
    " name only the other tasks in this command"
)


@group.command(
    "merge",
    examples=["peer task merge", "peer task merge k3vab2c7", "peer task merge --pr"],
    essential_flags=("--pr",),
)
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option(
    "--into", default="", metavar="BRANCH", help="Use this branch instead of the tasks' own"
)
@click.option("--no-recheck", is_flag=True, help="Do not repeat the checks of another coordinator")
@click.option("--no-verify", is_flag=True, help="Skip the pre-commit and commit-msg hooks")
@click.option("--pr", "pull_request", is_flag=True, help="Open or update a pull request instead")
def merge(
    invocation: Invocation,
    ids: tuple[str, ...],
    *,
    into: str,
    no_recheck: bool,
    no_verify: bool,
    pull_request: bool,
) -> None:
    """Merge done tasks into your branch.

    Without ID, all done tasks are merged; otherwise these and their predecessors. A branch is
    skipped after a conflict or failed check, or if its tasks have changed since `peer task diff`.

    Note: The commits are replayed with your identity and checked. Results that are not "checked",
    and files such as hooks, need your acceptance; a terminal asks about each. Inside a repository
    that has tasks, those of other repositories are merged only by ID. A task from `peer do
    --uncommitted` changes only your files, unless you have since committed.
    """
    peer = invocation.open_context()
    prefixes = [prefix.lower() for prefix in ids]
    refuse_other_machines(peer, prefixes)
    ask_about_findings(peer, prefixes, into, pull_request=pull_request)
    try:
        with Progress() as progress:
            outcome = merge_tasks(
                peer,
                prefixes,
                into=into,
                pull_request=pull_request,
                recheck=not no_recheck,
                verify=not no_verify,
                log=progress.update,
            )
    except AcceptanceNeededError as error:
        print_refusal(peer, error.findings)
        output.print_line(_ALTERNATIVES, err=True)
        output.print_result(invocation, {"merged": [], "findings": error.findings}, list)
        raise
    except MergeError as error:
        _print_check_output(error)
        raise
    tasks = [peer.home[TaskStore].get(task_id) for task_id in outcome.delivered]
    findings = [
        finding
        for failure in outcome.failures
        if isinstance(failure.error, AcceptanceNeededError)
        for finding in failure.error.findings
    ]
    document = outcome.to_json() | {"findings": findings}
    output.print_committed(invocation, document, lambda: format_merge(outcome, tasks))
    for line in () if ids else list_omitted_tasks(peer):
        output.print_line(line, err=True)
    if findings:
        print_refusal(peer, findings)
        output.print_line(_ALTERNATIVES, err=True)
    _exit_with_failures(outcome.failures)


def _print_check_output(error: MergeError) -> None:
    for line in format_quoted_text(error.check_output) if error.check_output else ():
        click.echo(line, err=True)
    for hint in error.hints:
        output.print_note(output.sanitize_line(hint))


def _exit_with_failures(failures: Sequence[QueueFailure]) -> None:
    """Print the failures, if there are any, and exit with the highest of their codes."""
    for failure in failures:
        if isinstance(failure.error, MergeError):
            _print_check_output(failure.error)
        print_error(failure.describe(), failure.error.exit_code)
    if failures:
        raise click.exceptions.Exit(max(failure.error.exit_code for failure in failures))


def _fetch(invocation: Invocation, **arguments: object) -> None:
    peer = invocation.open_context()
    try:
        print_operation_result(invocation, fetch_task.run(peer, arguments))
    except AcceptanceNeededError as error:
        print_refusal(peer, error.findings)
        raise


fetch = build_command(fetch_task, _fetch)
rebase = build_queueing_command(rebase_tasks)
