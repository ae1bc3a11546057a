"""`peer handoff start`: continue a session as a background task."""

from __future__ import annotations

import click

from peer.coding.handoff.actions import submit_prepared_handoff
from peer.coding.handoff.commands import group
from peer.coding.handoff.prepare import prepare_handoff
from peer.coding.tasks.cli.start import (
    TIMEOUT_OPTION,
    WAIT_START_OPTION,
    WaitOptions,
    report_start,
)
from peer.coding.tasks.cli.submission import (
    SEND_COPIES_OPTION,
    dump_submitted_task,
    print_run_details,
)
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.waiting import wait_for_start
from peer.home.validation import validate_timeout
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.cli.prompts import confirm_changes
from peer.interfaces.formatting import output

_SESSION_WAIT_S = 30


@group.command(
    "start",
    callers=("agent",),
    examples=["peer handoff start --engine codex", 'peer handoff start scout "finish the tests"'],
)
@click.argument("on", metavar="[PEER]", default="")
@click.argument("text", default="")
@click.option("--engine", default="", metavar="E", help="Agent program, such as codex")
@click.option("--session", default="", metavar="NAME", help="Session to hand off, by name or ID")
@SEND_COPIES_OPTION
@click.option(
    "--check", default="", metavar="COMMAND", help="Command that must succeed on the result"
)
@allow_secret_option
@click.option("--yes", "-y", is_flag=True, help="Send without asking")
@WAIT_START_OPTION
@TIMEOUT_OPTION
def start(
    invocation: Invocation,
    *,
    on: str,
    text: str,
    engine: str,
    session: str,
    send_copies: bool,
    check: str,
    yes: bool,
    wait_start: bool | None,
    timeout: float,
) -> None:
    """Hand this repository's session to PEER, with TEXT as a note.

    The default PEER is another of your machines, or else this one.

    Note: PEER is one of your machines or a member of your squad. The same agent program continues
    if it can, unless it has reached its usage limit. Nothing is sent before you confirm, and your
    files stay as they are. Inside a session, type `!peer handoff --yes`, which needs no model call.
    """
    waiting = WaitOptions(validate_timeout(timeout), for_start=wait_start)
    if not text and " " in on:
        on, text = "", on
    peer = invocation.open_context()
    options = TaskOptions(on=on, engine=engine, check=check, send_copies=send_copies)
    handoff = prepare_handoff(peer, text, options, "interactive", session=session)
    if handoff.steps:
        confirm_changes(handoff.steps, handoff.warnings, yes=yes, default=True)
    task, is_new = submit_prepared_handoff(peer, handoff, output.print_note)
    if is_new and not invocation.json:
        print_run_details(peer, [task])
    if wait_start is None and peer.caller.is_agent:
        # A session's shell has no terminal at which the user could skip a longer wait.
        wait_for_start(peer, [task.id], min(waiting.timeout_s, _SESSION_WAIT_S))
    preview = {"warnings": [*handoff.warnings], "omissions": handoff.request.omissions}
    report_start(
        invocation,
        peer,
        [task],
        [task.id],
        lambda tasks: dump_submitted_task(peer, tasks[0]) | preview,
        waiting,
    )
    if not invocation.json:
        short_id = task.id[: output.ID_CHARS]
        output.print_note(f"`peer task log --follow {short_id}` · `peer handoff back`")
