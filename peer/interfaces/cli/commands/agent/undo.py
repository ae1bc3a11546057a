"""`peer agent undo`: take back the changes that a turn has made to its agent's files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress

import click

from peer.agents.connections.store import CALL
from peer.agents.definition.directory import DEFINITION_FILE, find_pending_edit
from peer.agents.journal.descriptions import format_action
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.snapshots.changes import MAX_LISTED_FILES
from peer.agents.snapshots.undo import UndoPlan, apply_undo, plan_undo
from peer.agents.status import open_local_agents
from peer.home.caller import require_user
from peer.home.text import format_count, one_line
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.confirmation import confirm_changes
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.service.tick.agents import tick_agent
from soma_protocol.errors import SomaError

_VERBS = {"added": "restore", "modified": "change back", "deleted": "delete"}
_ACTION_CHARS = 140


@group.command(
    "undo",
    short_help="Take back a turn's changes to files.",
    examples=["peer agent undo books", "peer agent undo books --turn 12 --yes"],
)
@click.argument("name")
@click.option(
    "--turn", type=click.IntRange(1, 10**9), metavar="N", help="Undo this turn of `peer agent log`"
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation")
def undo_command(invocation: Invocation, *, name: str, turn: int | None, yes: bool) -> None:
    """Take back the changes of the last turn of the agent NAME that changed files.

    Later changes are kept. If they conflict with the undo, nothing is changed. Messages and calls
    cannot be taken back, and are listed. Repeat the command to take back the undo itself.
    """
    name = parse_name(name)
    host = invocation.open_context()
    require_user(host.caller, "undo an agent's turn")
    (agent,) = open_local_agents(host, host.folder, name)
    with closing(agent.home):
        end_dead_turn(agent)
        plan = plan_undo(agent, turn)
        subject = f"{'the undo of ' if plan.is_redo else ''}turn {plan.turn} of {name}"
        steps = _shorten([f"{_VERBS[file.change]} {file.path}" for file in plan.files])
        warnings = _list_warnings(plan)
        confirm_changes(
            [f"take back {subject}", *steps], warnings, yes=yes, default=False, width=80
        )
        apply_undo(agent, plan)
        lines = [
            f"{subject} is taken back in {format_count(len(plan.files), 'file')}",
            f"to reverse this: peer agent undo {name} --turn {plan.turn}",
        ]
        if find_pending_edit(agent.home):
            lines.append(
                f"{DEFINITION_FILE} is not in effect; apply it with `peer agent add {name}`"
            )
        output.print_committed(invocation, {"name": name, **plan._asdict()}, lambda: lines)
        with suppress(SomaError):  # The next scheduled tick does it.
            tick_agent(agent)


def _list_warnings(plan: UndoPlan) -> Iterator[str]:
    for action in plan.actions:
        text = output.sanitize_line(f"{format_action(action)}: {action.text}")
        text = one_line(text, _ACTION_CHARS)
        if action.kind == CALL and action.result:  # It may still wait for approval.
            text += f" ({one_line(output.sanitize_line(action.result), _ACTION_CHARS)})"
        yield f"not taken back: {text}"
    yield from _shorten([f"not taken back: {file.path} ({file.reason})" for file in plan.not_saved])
    if plan.skipped:
        yield f"not in snapshots, so left alone: {', '.join(_shorten(plan.skipped))}"


def _shorten(lines: Sequence[str]) -> list[str]:
    excess = len(lines) - MAX_LISTED_FILES
    return [*lines[:MAX_LISTED_FILES], *([f"and {excess:,} more"] if excess > 0 else [])]
