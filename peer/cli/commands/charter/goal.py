"""`peer charter goal`: add, list and retire the network's goals."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import reason_option, require_single_line, text_options
from peer.cli.commands.charter import group
from peer.cli.invocation import Invocation
from peer.cli.signing import load_charters, open_signing, passphrase_option, scope_option
from peer.core.validation import validate_goal_id
from peer.formatting import output
from peer.governance.goals import list_goals
from peer.stewards.charters import add_goal, retire_goal
from peer.stewards.halts import resolve_scope
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Charter

Json = dict[str, Any]


@group.group(
    "goal",
    invoke_without_command=True,
    examples=['peer charter goal add clean-stock "Know what we have."', "peer charter goal list"],
)
def command(invocation: Invocation) -> None:
    """Add, list and retire the goals of the network.

    Agents name the goals that their work serves.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_network_goals)


@command.command(
    "add",
    examples=[
        'peer charter goal add clean-stock "Know what we have."',
        'peer charter goal add dry-store "Keep it dry." --scope store.eu',
    ],
)
@click.argument("id")
@text_options
@scope_option
@passphrase_option
def add_network_goal(
    invocation: Invocation,
    id: str,
    text: str | None,
    scope: str | None,
    passphrase_file: str | None,
) -> None:
    """Add the goal ID, described by TEXT.

    Requires a steward's key in this home. An ID always refers to the same goal; adding a retired ID
    reactivates it.
    """
    if text is None and " " in id:
        raise UsageError(
            "a goal needs a short name before its text: `peer charter goal add ID TEXT`"
        )
    id = validate_goal_id(id)
    goal_text = _validate_goal_text(text or "")
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: add_goal(signing, resolved_scope, id, goal_text)
    )
    outcome = "is now a goal" if changed else "is already a goal"
    _print_goal_change(invocation, charter, id, f"{output.bold(id)} {outcome}", changed=changed)


@command.command(
    "retire",
    examples=[
        "peer charter goal retire clean-stock",
        'peer charter goal retire clean-stock --reason "We know it."',
    ],
)
@click.argument("id")
@reason_option()
@scope_option
@passphrase_option
def retire_network_goal(
    invocation: Invocation, id: str, reason: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Retire the goal ID; requires a steward's key in this home."""
    id = validate_goal_id(id)
    reason = require_single_line(reason, "the reason")
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: retire_goal(signing, resolved_scope, id, reason)
    )
    outcome = "is retired" if changed else "is already retired"
    _print_goal_change(invocation, charter, id, f"{output.bold(id)} {outcome}", changed=changed)


@command.command(
    "list", examples=["peer charter goal list", "peer charter goal list --all --as core --json"]
)
@click.option("--all", "include_all", is_flag=True, help="Include retired goals")
@click.option("--scope", metavar="S", help="Only the goals of this scope's charter")
def list_network_goals(invocation: Invocation, include_all: bool, scope: str | None) -> None:
    """List a peer's goals as of its last tick.

    In a home with a steward's key, list all current goals from the shared folder.
    """
    charters, resolved_scope = load_charters(invocation, scope, applicable_only=True)
    if scope is not None:
        charters = [charter for charter in charters if charter.scope == resolved_scope]
    rows = list_goals(charters, include_inactive=include_all)
    output.print_result(invocation, rows, lambda: _format_goals(rows))


def _print_goal_change(
    invocation: Invocation, charter: Charter, id: str, summary: str, *, changed: bool
) -> None:
    """Print the result of adding or retiring a goal."""
    goal = next(goal for goal in charter.goals if goal.id == id)
    value = {
        "goal": goal.id,
        "text": goal.text,
        "state": goal.state,
        "scope": charter.scope,
        "charter": charter.version,
        "changed": changed,
    }
    if goal.reason:
        value["reason"] = goal.reason
    scope_label = "the network" if charter.scope == "*" else charter.scope
    lines = [f"{summary}, by charter {charter.version} of {scope_label}"]
    if changed:
        lines.append("peers see the change at their next tick")
    if changed and goal.state == "active":
        lines.append("to have an agent work on goals: peer agent add NAME DIR")
    output.print_committed(invocation, value, lambda: lines)


def _validate_goal_text(text: str) -> str:
    """Return a goal's text, which must be one non-empty line."""
    line = require_single_line(text, "the text of a goal")
    if not line.strip():
        raise UsageError("the goal's text is empty; describe the goal")
    return line


def _format_goals(rows: list[Json]) -> Iterator[str]:
    """Yield each goal with its scope, state and text."""
    if not rows:
        yield "No goals yet; a steward adds one with `peer charter goal add ID TEXT`"
    for row in rows:
        scope_note = "" if row["scope"] == "*" else f"  ({row['scope']})"
        state = row.get("state", "active")
        reason = f": {output.sanitize_line(row['reason'])}" if row.get("reason") else ""
        state_note = "" if state == "active" else output.dim(f"  [{state}{reason}]")
        yield f"{output.bold(row['id'])}{scope_note}{state_note}"
        yield f"  {output.sanitize_line(row['text'])}"
    if rows:
        yield output.dim("to check a goal's signature: peer steward verify ID")
