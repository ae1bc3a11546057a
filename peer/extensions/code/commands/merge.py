"""`peer task diff`, `merge`, `rebase` and `fetch`: read the results of tasks and take them over."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress

import click

from peer.extensions.code.api import Code
from peer.extensions.code.commands.acceptance import (
    ask_about_findings,
    print_refusal,
    suggest_alternatives,
)
from peer.extensions.code.merging.commit_message import MessageOptions
from peer.extensions.code.merging.errors import MergeError, QueueFailure
from peer.extensions.code.merging.gate import AcceptanceNeededError
from peer.extensions.code.merging.unmerged import list_tasks_elsewhere
from peer.extensions.code.views.diff import format_diff
from peer.extensions.code.views.merge import format_merge
from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.cli.start import WaitOptions, report_start
from peer.extensions.tasks.cli.submission import open_synced_peer
from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.git.user_repository import UserRepository
from peer.extensions.tasks.lifecycle.states import is_ready
from peer.extensions.tasks.policy.acceptance import record_shown
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.submission.current_repository import describe_uncommitted_files
from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.arguments import id_argument
from peer.interfaces.cli.errors import print_error
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.kernel.base.text import format_count
from peer.kernel.platform.shell import quote_argument
from soma_protocol.errors import NotFoundError, SomaError

_into_option = click.option(
    "--into", default="", metavar="BRANCH", help="Use this branch instead of the tasks' own"
)


@group.command("diff", examples=["peer task diff", "peer task diff k3vab2c7 --stat"])
@click.argument("id", default="")
@click.option("--stat", is_flag=True, help="List the changed files without their patches")
@click.option("--path", default="", metavar="PATH", help="Only this file, even if it is large")
@_into_option
def show_task_diff(invocation: Invocation, id: str, stat: bool, path: str, into: str) -> None:
    """Show the change of one task, or of all tasks that can be merged.

    It ends with the evidence, changed tests and the files that need your acceptance. Control
    characters appear as codes such as <1b>, so the output is for reading, not for `git apply`.
    """
    peer = open_synced_peer(invocation)
    diff = Code(peer).task_diff(id.lower(), is_review=not stat, path=path, into=into)
    if path and not diff.files:
        raise NotFoundError(
            f"task {id[:8]} changes no file named {path!r}",
            f"list its files with `peer task diff {id[:8]} --stat`",
        )
    if not path:
        shown_ids = {*diff.evidence, *(finding.task for finding in diff.findings)}
        record_shown(peer.local, shown_ids, diff.findings)
    document = diff.to_json()
    for file in document["files"] if stat else ():
        del file["patch"]
    output.print_result(invocation, document, lambda: format_diff(diff, with_patches=not stat))
    if not id:
        _mention_other_repositories(peer)
    _exit_with_failures(diff.failures)


@group.command("merge", examples=["peer task merge", "peer task merge k3vab2c7"])
@click.argument("ids", nargs=-1, metavar="[ID]...")
@_into_option
@click.option("--no-recheck", is_flag=True, help="Do not repeat the checks of another coordinator")
@click.option(
    "--signoff/--no-signoff", default=None, help="Add Signed-off-by (default: git's format.signOff)"
)
@click.option("--no-verify", is_flag=True, help="Do not run the commit-msg hook")
def merge_tasks(
    invocation: Invocation,
    ids: tuple[str, ...],
    *,
    into: str,
    no_recheck: bool,
    signoff: bool | None,
    no_verify: bool,
    pull_request: bool = False,
) -> None:
    """Merge done tasks into your branch.

    Without ID, all done tasks are merged; otherwise these and their predecessors. Their commits are
    replayed with your identity and checked. A branch is skipped after a conflict or failed check,
    or if the tasks have changed since `peer task diff` showed them. Results that are not "checked",
    and files such as hooks, need your acceptance; at a terminal, you are asked about each.

    Inside a repository that has tasks, those of other repositories are merged only by ID.
    A task from `peer do --uncommitted` changes only your files, unless you have since committed.
    """
    peer = invocation.open_peer()
    messages = MessageOptions(signoff=signoff, verify=not no_verify)
    prefixes = [prefix.lower() for prefix in ids]
    ask_about_findings(peer, prefixes, into, pull_request=pull_request)
    try:
        with Progress() as progress:
            outcome = Code(peer).merge_tasks(
                prefixes,
                into=into,
                pull_request=pull_request,
                recheck=not no_recheck,
                messages=messages,
                log=progress.update,
            )
    except AcceptanceNeededError as error:
        print_refusal(peer, error.findings)
        suggest_alternatives(peer, prefixes, error.findings, "" if pull_request else into)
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
    if not ids:
        _mention_pending_checks(peer)
        _mention_handoffs(peer)
        _mention_other_repositories(peer)
    if findings:
        print_refusal(peer, findings)
        suggest_alternatives(peer, prefixes, findings, "" if pull_request else into)
    _exit_with_failures(outcome.failures)


def _mention_other_repositories(peer: Peer) -> None:
    counts = Counter(
        peer.home[MergeQueueStore].get(task.code.queue).path
        for task in list_tasks_elsewhere(peer.local)
        if is_ready(task) and task.code.landed and not task.origin.is_handoff
    )
    for path, count in counts.items():
        tasks = format_count(count, "unmerged task")
        output.print_line(f"left out: {tasks} in {output.sanitize_line(path)}", err=True)


def _mention_handoffs(peer: Peer) -> None:
    for task in peer.home[TaskStore].list_handoffs():
        if task.is_open_handoff and task.state == "done":
            command = f"peer handoff back {task.id[:8]}"
            output.print_line(f"a handoff was left out: run `{command}`", err=True)


def _mention_pending_checks(peer: Peer) -> None:
    """Name the results that are being checked, as ready ones are again after a cancellation."""
    for task in peer.home[TaskStore].list_by_state(("merging",)):
        if task.is_own and task.code.queue:
            output.print_line(f"{task.id[:8]} was left out: it is still being checked", err=True)


def _print_check_output(error: MergeError) -> None:
    for line in format_quoted_text(error.check_output) if error.check_output else ():
        click.echo(line, err=True)


def _exit_with_failures(failures: Sequence[QueueFailure]) -> None:
    """Print the failures, if there are any, and exit with the highest of their codes."""
    for failure in failures:
        if isinstance(failure.error, MergeError):
            _print_check_output(failure.error)
        print_error(failure.describe(), failure.error.exit_code)
    if failures:
        raise click.exceptions.Exit(max(failure.error.exit_code for failure in failures))


@group.command("rebase", examples=["peer task rebase"])
@click.argument("id", default="")
@allow_secret_option
@_into_option
def rebase_tasks(invocation: Invocation, id: str, into: str) -> None:
    """Rebuild unmerged tasks on your latest commit.

    A task that conflicts with it, or fails its check, goes back to its agent. With ID, only the
    tasks with the same branch and coordinator are rebuilt. A task from `peer do --uncommitted`
    needs its ID, and gets your current working tree. --into moves the tasks to another branch.
    """
    peer = invocation.open_peer()
    notes: list[str] = []
    failures: list[QueueFailure] = []
    tasks = Code(peer).rebase_tasks(id.lower(), into=into, failures=failures, log=notes.append)
    for note in notes:
        output.print_note(note)
    rows = [peer.home[TaskStore].get(task.id) for task in tasks]
    base = "working tree" if any(row.options.uncommitted for row in rows) else "latest commit"
    queues = [peer.home[MergeQueueStore].get(row.code.queue) for row in rows]
    for repository in sorted({queue.path for queue in queues if not queue.state.partition}):
        with suppress(SomaError):
            if warning := describe_uncommitted_files(UserRepository(repository)):
                output.print_note(warning)
    lines = []
    for task in tasks:
        condition = " once it receives this request" if task.pending_action else ""
        coordinator = output.sanitize_line(task.coordinator)
        lines.append(f"{coordinator} rebuilds the tasks on your {base}{condition}")
    idle = "no task was rebuilt" if notes or failures else "no task is behind your branch"
    lines.append("follow them with `peer task list`" if tasks else idle)
    coordinators = [task.coordinator for task in tasks]
    document = {"coordinators": coordinators, "failures": failures}
    rebuilt = [
        Tasks(peer).task(row.id)
        for queue in queues
        for row in peer.home[TaskStore].list_by_queue(queue.id)
        if row.state not in ("failed", "cancelled", "running") and not row.is_merged
    ]
    waiting = WaitOptions(for_start=False if failures else None)
    report_start(invocation, peer, rebuilt, lines, lambda _: document, waiting)
    _exit_with_failures(failures)


@group.command(
    "fetch",
    examples=[
        "peer task fetch k3vab2c7",
        "peer task fetch k3vab2c7 --branch fixed",
        "peer task fetch k3vab2c7 --into ~/other-clone",
    ],
)
@id_argument
@click.option("--into", metavar="DIR", help="Another clone, or a folder for files  [this folder]")
@click.option("--branch", metavar="NAME", help="Name of the branch to create")
def fetch_task_result(
    invocation: Invocation, id: str, into: str | None, branch: str | None
) -> None:
    """Copy the commits and files that a task produced.

    Commits go on a branch of the task's repository. Existing branches and files are never
    overwritten.
    """
    with invocation.open_peer() as peer:
        try:
            fetched = Code(peer).fetch(id, into, branch)
        except AcceptanceNeededError as error:
            print_refusal(peer, error.findings)
            raise

    def format_fetched() -> Iterator[str]:
        yield from fetched.files
        if fetched.branch:
            git = f"git -C {quote_argument(fetched.repo)}"
            name = quote_argument(fetched.branch)
            yield f"branch {fetched.branch} in {fetched.repo}; review and merge it with:"
            yield f"  {git} diff HEAD...{name}"
            yield f"  {git} merge {name}"

    output.print_committed(invocation, fetched, format_fetched)
