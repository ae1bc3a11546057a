"""`peer charter show`: show a charter, also in a home that cannot sign."""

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
from peer.membership.stewards.charter_toml import render_charter
from peer.membership.stewards.charters import make_empty_charter
from peer.membership.stewards.describe import describe_document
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

    Note: A home that can sign reads the shared folder. Any other shows the state of its last tick.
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


def _charter_to_json(charter: Charter, other_scopes: list[str]) -> Json:

    fields = wire.dump(charter)
    names = ("scope", "version", "goals", "values", "policy", "budgets")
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
