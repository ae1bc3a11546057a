"""`peer goal add`, `peer goal list`, `peer goal retire`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.arguments import because_option, require_single_line, text_options
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import load_charters, open_signing, passphrase_option, scope_option
from peer.core.validation import validate_goal_id
from peer.formatting import output
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from soma_protocol.governance.documents import Charter

Json = dict[str, Any]


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples(
        'peer goal add clean-stock "Know what we have."', "peer goal list"
    ),
)
@common_options
def command(invocation: Invocation) -> None:
    """Add, list and retire the goals of the network.

    Agents name the goals that their work serves.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_)


@command.command(
    epilog=output.format_examples(
        'peer goal add clean-stock "Know what we have."',
        'peer goal add dry-store "Keep it dry." --scope store.eu',
    )
)
@click.argument("id")
@text_options
@scope_option
@passphrase_option
@common_options
def add(
    invocation: Invocation,
    id: str,
    text: str | None,
    scope: str | None,
    passphrase_file: str | None,
) -> None:
    """Add the goal ID, described by TEXT.

    This needs a home with a steward's key. An ID always stands for the same goal; adding a retired
    one brings it back.
    """
    from peer.stewards.charters import add_goal
    from peer.stewards.halts import resolve_scope

    if text is None and " " in id:
        raise UsageError("a goal needs a short name before its text: `peer goal add ID TEXT`")
    id = validate_goal_id(id)
    said = _validate_goal_text(text or "")
    signing = open_signing(invocation, passphrase_file)
    named = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(lambda: add_goal(signing, named, id, said))
    done = "is now a goal" if changed else "already is a goal"
    _print_goal_change(invocation, charter, id, f"{output.bold(id)} {done}", changed=changed)


@command.command(
    epilog=output.format_examples(
        "peer goal retire clean-stock", 'peer goal retire clean-stock --because "We know it."'
    )
)
@click.argument("id")
@because_option()
@scope_option
@passphrase_option
@common_options
def retire(
    invocation: Invocation, id: str, because: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Retire the goal ID; needs a home with a steward's key."""
    from peer.stewards.charters import retire_goal
    from peer.stewards.halts import resolve_scope

    id = validate_goal_id(id)
    why = require_single_line(because, "the reason")
    signing = open_signing(invocation, passphrase_file)
    named = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(lambda: retire_goal(signing, named, id, why))
    done = "is retired" if changed else "already is retired"
    _print_goal_change(invocation, charter, id, f"{output.bold(id)} {done}", changed=changed)


@command.command(
    "list", epilog=output.format_examples("peer goal list", "peer goal list --all --as core --json")
)
@click.option("--all", "everything", is_flag=True, help="Also retired ones")
@click.option("--scope", metavar="S", help="Only those of this charter")
@common_options
def list_(invocation: Invocation, everything: bool, scope: str | None) -> None:
    """List the goals of a peer, as of its last tick.

    With a steward's key in this home: all goals, as the shared folder has them now.
    """
    from peer.governance.goals import list_goals

    charters, named = load_charters(invocation, scope, applicable_only=True)
    if scope is not None:
        charters = [one for one in charters if one.scope == named]
    rows = list_goals(charters, include_inactive=everything)
    output.print_result(invocation, rows, lambda: _format_goals(rows))


def _print_goal_change(
    invocation: Invocation, charter: Charter, id: str, summary: str, *, changed: bool
) -> None:
    goal = next(goal for goal in charter.goals if goal.id == id)
    value = {
        "goal": goal.id,
        "text": goal.text,
        "state": goal.state,
        "scope": charter.scope,
        "charter": charter.version,
        "changed": changed,
    }
    if goal.because:
        value["because"] = goal.because
    whom = "the network" if charter.scope == "*" else charter.scope
    lines = [f"{summary}, by charter {charter.version} of {whom}"]
    if changed:
        lines.append("peers see it at their next tick")
    if changed and goal.state == "active":
        lines.append("to let one work on it, hourly: peer config set brain.every 60 --as NAME")
    output.print_committed(invocation, value, lambda: lines)


def _validate_goal_text(text: str) -> str:
    said = require_single_line(text, "the text of a goal")
    if not said.strip():
        raise UsageError("the text is empty; describe the goal")
    return said


def _format_goals(rows: list[Json]) -> Iterator[str]:
    if not rows:
        yield "No goals yet; a steward adds one with `peer goal add ID TEXT`"
    for row in rows:
        whose = "" if row["scope"] == "*" else f"  ({row['scope']})"
        state = row.get("state", "active")
        why = f": {output.sanitize_line(row['because'])}" if row.get("because") else ""
        over = "" if state == "active" else output.dim(f"  [{state}{why}]")
        yield f"{output.bold(row['id'])}{whose}{over}"
        yield f"  {output.sanitize_line(row['text'])}"
    if rows:
        yield output.dim("who signed it: peer verify ID")
