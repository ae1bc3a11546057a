"""`peer agent undo`: take back the changes that a turn has made to its agent's files."""

from __future__ import annotations

from contextlib import closing, suppress

import click

from peer.agents.runner.launcher import end_dead_turn
from peer.agents.snapshots.undo import apply_undo, plan_undo
from peer.agents.status import open_local_agents
from peer.home.caller import require_user
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.prompts import confirm_changes
from peer.interfaces.formatting import output, undo
from peer.interfaces.parameters import parse_name
from peer.service.tick.agents import tick_agent
from soma_protocol.errors import SomaError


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

    If later changes conflict, nothing is changed. Messages and calls cannot be taken back. Repeat
    the command to take back the undo.
    """
    name = parse_name(name)
    host = invocation.open_context()
    require_user(host.caller, "undo an agent's turn")
    (agent,) = open_local_agents(host, host.folder, name)
    with closing(agent.home):
        end_dead_turn(agent)
        plan = plan_undo(agent, turn)
        steps = [f"take back {undo.format_subject(name, plan)}", *undo.list_steps(plan)]
        warnings = list(undo.list_warnings(plan))
        if sequel := undo.describe_sequel(agent, plan.turn):
            warnings.append(f"{sequel}; to prevent that, cancel it with `peer request cancel`")
        confirm_changes(steps, warnings, yes=yes, default=False, width=80)
        apply_undo(agent, plan)
        lines = list(undo.format_outcome(agent, plan))
        lines.insert(1, f"to reverse this: peer agent undo {name} --turn {plan.turn}")
        output.print_committed(invocation, {"name": name, **plan._asdict()}, lambda: lines)
        with suppress(SomaError):  # The next scheduled tick does it.
            tick_agent(agent)
