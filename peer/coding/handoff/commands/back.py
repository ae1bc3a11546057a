"""`peer handoff back`: return a handoff's files and turns."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click

from peer.coding.code.commands.acceptance import print_refusal
from peer.coding.code.merging.gate import AcceptanceNeededError
from peer.coding.code.views.diff import format_diff
from peer.coding.handoff import take_back
from peer.coding.handoff.actions import take_back_handoff
from peer.coding.handoff.commands import group
from peer.coding.tasks.formatting.findings import escape_path
from peer.engines.omissions import format_omissions
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.prompts import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.formatting import output
from peer.platform.terminal import is_terminal
from soma_protocol.records import replace


@group.command("back", examples=["peer handoff back", "peer handoff back k3va --markers"])
@click.argument("id", default="")
@click.option("--markers", is_flag=True, help="Write conflicts into your files, as git merge does")
@click.option("--no-wait", is_flag=True, help="Take the last work that has arrived")
@YES_OPTION
def back(invocation: Invocation, id: str, *, markers: bool, no_wait: bool, yes: bool) -> None:
    """Take back the files and the turns of a handoff.

    The work is merged with your later edits as uncommitted changes. After a conflict, nothing
    changes without --markers.

    Note: Its agent is stopped, and you confirm the diff first.
    """
    peer = invocation.open_context()
    try:
        result = take_back_handoff(
            peer,
            id,
            confirm=lambda plan: _confirm_plan(plan, yes=yes),
            markers=markers,
            wait=not no_wait,
            log=output.print_note,
        )
    except take_back.ReturnConflictError as error:
        output.print_result(invocation, {"task": error.task_id, "conflicts": error.paths}, list)
        raise
    except AcceptanceNeededError as error:
        print_refusal(peer, error.findings)
        document = {"task": error.findings[0].task, "findings": error.findings}
        output.print_result(invocation, document, list)
        raise
    output.print_committed(invocation, result, lambda: _format_return(result))


def _confirm_plan(plan: take_back.ReturnPlan, *, yes: bool) -> list[str]:
    """Show the diff and ask for confirmation. Return the files that the user accepts by name."""
    if not plan.diff.files:
        return []
    task = plan.step.task
    for line in format_diff(replace(plan.diff, findings=()), with_patches=True):
        click.echo(line, err=True)
    gated = [item for item in plan.diff.findings if item.path and not item.is_accepted]
    for finding in gated:
        question = f"{escape_path(finding.path)} {finding.description}. Accept?"
        if yes or not is_terminal(sys.stdin) or not click.confirm(question, err=True):
            raise AcceptanceNeededError(gated)
    warnings = [f"{escape_path(path)} gets conflict markers" for path in plan.conflicts]
    if (check := task.result_metadata.check) and check.status:
        warnings.append("Its last check failed")
    if task.state != "done":
        warnings.append(f"The work is unfinished; see `peer task show {task.id[:8]}`")
    change = f"change {format_count(len(plan.diff.files), 'file')} in {plan.directory}"
    confirm_changes([change], warnings, yes=yes, default=False)
    return [finding.path for finding in gated]


def _format_return(result: take_back.ReturnOutcome) -> Iterator[str]:
    short_id = result.task[: output.ID_CHARS]
    summary = "it has no changes that your files lack"
    if result.files:
        summary = f"changed {format_count(len(result.files), 'file')} in {result.directory}"
    yield f"{output.bold(short_id)}  taken back: {shorten_paths(summary)}"
    for path in result.conflicts:
        yield f"resolve the conflicts in {escape_path(path)}; your lines come first"
    if not result.is_complete:
        yield "its last attempt has not arrived; `peer status` shows any later work"
    yield from format_omissions(result.omissions)
    if session := result.session:
        yield f"the new turns go to the session {output.sanitize_line(session)}"
    elif command := result.resume_command:
        yield "to continue your session with the new turns, run:"
        yield output.Verbatim(f"  {output.sanitize_line(command)}")
    else:
        yield f"read the agent's turns with `peer task log {short_id}`"
