"""`peer charter`: show and compare charters, also in a home that cannot sign."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.charter import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import (
    load_charters,
    scope_option,
)
from peer.interfaces.formatting import output
from peer.interfaces.operations.charter import read_draft
from peer.interfaces.parameters import parse_path
from peer.trust.stewards.charter_toml import render_charter
from peer.trust.stewards.charters import compare_charters, make_empty_charter
from peer.trust.stewards.describe import WarningLine, describe_document
from soma_protocol import wire
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import Charter
from soma_protocol.names import describe_scope

Json = dict[str, Any]


@group.command(
    "show",
    callers=["agent"],
    examples=["peer charter show", "peer charter show --toml > charter.toml"],
)
@click.option(
    "--toml",
    is_flag=True,
    help="Print the charter as a TOML draft that you can edit",
)
@scope_option
def show_charter(invocation: Invocation, toml: bool, scope: str | None) -> None:
    """Show the effective charter of the whole network or of --scope.

    A home that can sign reads the shared folder. Any other shows the state of its last tick.
    """
    if toml and invocation.json:
        raise UsageError("--toml and --json cannot be combined; use only one")
    charters, resolved_scope = load_charters(invocation, scope)
    charter = next((candidate for candidate in charters if candidate.scope == resolved_scope), None)
    if toml:
        click.echo(render_charter(charter or make_empty_charter(resolved_scope)), nl=False)
        return
    other_scopes = [candidate.scope for candidate in charters if candidate.scope != resolved_scope]
    if charter is None:
        hint = f"charters exist for {', '.join(map(describe_scope, other_scopes))}"
        hint = hint if other_scopes else "this home has not seen any charter yet"
        raise NotFoundError(f"no charter is in effect for {describe_scope(resolved_scope)}; {hint}")
    value = _charter_to_json(charter, other_scopes)
    output.print_result(invocation, value, lambda: _format_charter(charter, other_scopes))


@group.command(
    "diff",
    callers=["agent"],
    examples=["peer charter diff charter.toml", "peer charter diff lab.toml --json"],
)
@click.argument("file", type=parse_path)
@scope_option
def diff_charter(invocation: Invocation, file: str, scope: str | None) -> None:
    """Show what signing FILE would change, without signing it.

    Lines that start with WARNING mark changes that give agents more permissions.
    """
    draft = read_draft(file, scope)
    charters, resolved_scope = load_charters(invocation, scope or draft.scope)
    current = next((charter for charter in charters if charter.scope == resolved_scope), None)
    comparison = compare_charters(
        draft, current, invocation.find_reader_identity().network, resolved_scope
    )
    output.print_result(invocation, comparison, lambda: _format_diff(comparison))


def _charter_to_json(charter: Charter, other_scopes: list[str]) -> Json:

    fields = wire.dump(charter)
    names = ("scope", "version", "goals", "values", "policy", "budgets", "votable")
    return {name: fields[name] for name in names} | {"other_scopes": other_scopes}


def _format_charter(charter: Charter, other_scopes: list[str]) -> Iterator[str]:
    """Yield a charter's content and a pointer to the charters of other scopes."""
    heading, *body = describe_document(charter)
    yield output.bold(output.sanitize_line(heading))
    yield from (f"  {output.sanitize_line(text)}" for text in body)
    if not charter.goals:
        yield "No goals yet; add one with `peer charter goal add ID TEXT`"
    if other_scopes:
        yield output.dim(
            f"other charters exist for {', '.join(other_scopes)}: peer charter show --scope "
            f"{other_scopes[0]}"
        )


def _format_diff(comparison: Json) -> Iterator[str]:
    """Yield the changes of a draft, with warnings in red."""
    for text in comparison["lines"]:
        line = output.sanitize_line(text)
        yield output.style_error(line) if isinstance(text, WarningLine) else line
    if comparison["stale"]:
        yield output.style_error(
            "the draft is not based on the latest charter; redo it from `peer charter show --toml`"
        )
