"""`peer charter goal` and `value`: add, list and retire the network's goals and values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.arguments import reason_option, require_single_line, text_options
from peer.interfaces.cli.commands.charter import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import load_charters, open_signing, passphrase_option, scope_option
from peer.interfaces.formatting import output
from peer.kernel.base.validation import validate_goal_id
from peer.trust.governance.goals import list_goals, list_values
from peer.trust.stewards.charters import add_goal, require_value, retire_goal, set_value
from peer.trust.stewards.halts import resolve_scope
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

    Run it where members are admitted. An ID always refers to the same goal; adding a retired ID
    reactivates it.
    """
    goal_text = _validate_entry("goal", id, text)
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
    """Retire the goal ID."""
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
    rows = list_goals(_select_charters(invocation, scope), include_inactive=include_all)
    output.print_result(invocation, rows, lambda: _format_entries("goal", rows))


@group.group(
    "value",
    invoke_without_command=True,
    examples=['peer charter value add consent "Never buy addresses."', "peer charter value list"],
)
def value_command(invocation: Invocation) -> None:
    """Add, list and retire the values of the network.

    Every agent receives them, as limits that no request overrides.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_network_values)


@value_command.command("add", examples=['peer charter value add consent "Never buy addresses."'])
@click.argument("id")
@text_options
@scope_option
@passphrase_option
def add_network_value(
    invocation: Invocation,
    id: str,
    text: str | None,
    scope: str | None,
    passphrase_file: str | None,
) -> None:
    """Add the value ID, or replace its TEXT.

    Run it where members are admitted.
    """
    value_text = _validate_entry("value", id, text)
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, scope)
    charter, changed = signing.retry_on_conflict(
        lambda: set_value(signing, resolved_scope, id, value_text)
    )
    summary = f"{output.bold(id)} {'is now a value' if changed else 'is already a value'}"
    _print_change(invocation, charter, {"value": id, "text": value_text}, summary, changed=changed)


@value_command.command("retire", examples=["peer charter value retire consent"])
@click.argument("id")
@scope_option
@passphrase_option
def retire_network_value(
    invocation: Invocation, id: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Remove the value ID."""
    id = validate_goal_id(id, "value")
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, scope)
    require_value(signing, resolved_scope, id)
    charter, changed = signing.retry_on_conflict(
        lambda: set_value(signing, resolved_scope, id, None)
    )
    _print_change(
        invocation, charter, {"value": id}, f"{output.bold(id)} is retired", changed=changed
    )


@value_command.command("list", examples=["peer charter value list"])
@click.option("--scope", metavar="S", help="Only the values of this scope's charter")
def list_network_values(invocation: Invocation, scope: str | None) -> None:
    """List a peer's values as of its last tick.

    In a home with a steward's key, list all current values from the shared folder.
    """
    rows = list_values(_select_charters(invocation, scope))
    output.print_result(invocation, rows, lambda: _format_entries("value", rows))


def _select_charters(invocation: Invocation, scope: str | None) -> list[Charter]:
    """Return the charters that apply to the peer, or only that of a scope if one is given."""
    charters, resolved_scope = load_charters(invocation, scope, applicable_only=True)
    return [charter for charter in charters if scope is None or charter.scope == resolved_scope]


def _print_goal_change(
    invocation: Invocation, charter: Charter, id: str, summary: str, *, changed: bool
) -> None:
    """Print the result of adding or retiring a goal."""
    goal = next(goal for goal in charter.goals if goal.id == id)
    fields = {"goal": goal.id, "text": goal.text, "state": goal.state}
    if goal.reason:
        fields["reason"] = goal.reason
    _print_change(invocation, charter, fields, summary, changed=changed)


def _print_change(
    invocation: Invocation, charter: Charter, fields: Json, summary: str, *, changed: bool
) -> None:
    """Print the result of changing a goal or a value, which `fields` describes for `--json`."""
    value = fields | {"scope": charter.scope, "charter": charter.version, "changed": changed}
    scope_label = "the network" if charter.scope == "*" else charter.scope
    lines = [f"{summary}, by charter {charter.version} of {scope_label}"]
    if changed:
        lines.append("peers see the change at their next tick")
    if changed and fields.get("state") == "active":
        lines.append("to have an agent work on goals: peer agent add NAME DIR")
    output.print_committed(invocation, value, lambda: lines)


def _validate_entry(noun: str, id: str, text: str | None) -> str:
    """Check the id of a new goal or value, and return its text as one non-empty line."""
    if text is None and " " in id:
        raise UsageError(
            f"a {noun} needs a short name before its text: `peer charter {noun} add ID TEXT`"
        )
    validate_goal_id(id, noun)
    line = require_single_line(text or "", f"the text of a {noun}")
    if not line.strip():
        raise UsageError(f"the {noun}'s text is empty; describe the {noun}")
    return line


def _format_entries(noun: str, rows: list[Json]) -> Iterator[str]:
    """Yield each goal or value with its scope, state and text."""
    if not rows:
        yield f"No {noun}s yet; a steward adds one with `peer charter {noun} add ID TEXT`"
    for row in rows:
        scope_note = "" if row["scope"] == "*" else f"  ({row['scope']})"
        state = row.get("state", "active")
        reason = f": {output.sanitize_line(row['reason'])}" if row.get("reason") else ""
        state_note = "" if state == "active" else output.dim(f"  [{state}{reason}]")
        yield f"{output.bold(row['id'] or '(no id)')}{scope_note}{state_note}"
        yield f"  {output.sanitize_line(row['text'])}"
