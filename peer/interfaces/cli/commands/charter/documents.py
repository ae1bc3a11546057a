"""`peer charter`: show, compare and sign charters."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.charter import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import (
    load_charters,
    open_signing,
    passphrase_option,
    scope_option,
)
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_path
from peer.kernel.platform.encoding import decode_text
from peer.trust.stewards.charter_toml import CharterDraft, parse_draft, render_charter
from peer.trust.stewards.charters import compare_charters, make_empty_charter, sign_draft
from peer.trust.stewards.describe import WarningLine, describe_document
from peer.trust.stewards.halts import resolve_scope
from soma_protocol import limits, wire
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
    draft = _read_draft(file)
    charters, resolved_scope = load_charters(invocation, _resolve_draft_scope(draft, scope))
    current = next((charter for charter in charters if charter.scope == resolved_scope), None)
    comparison = compare_charters(
        draft, current, invocation.find_reader_identity().network, resolved_scope
    )
    output.print_result(invocation, comparison, lambda: _format_diff(comparison))


@group.command("sign", examples=["peer charter sign charter.toml"])
@click.argument("file", type=parse_path)
@scope_option
@passphrase_option
def sign_charter(
    invocation: Invocation, file: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Sign the TOML draft in FILE as the next charter. Its changes are shown first."""
    draft = _read_draft(file)
    signing = open_signing(invocation, passphrase_file)
    resolved_scope = resolve_scope(signing, _resolve_draft_scope(draft, scope))
    charter, changed = sign_draft(signing, resolved_scope, draft)
    value = {"scope": resolved_scope, "version": charter.version, "changed": changed}
    scope_label = "the network" if resolved_scope == "*" else resolved_scope
    outcome = "is now in effect" if changed else "already matches the draft"
    lines = [f"charter {charter.version} of {scope_label} {outcome}"]
    if changed:
        lines.append("peers apply the new charter from their next tick")
    output.print_committed(invocation, value, lambda: lines)


def _read_document_file(file: str) -> bytes:
    """Read a file up to one byte beyond the size limit, so that its parser can reject it."""
    try:
        with open(file, "rb") as stream:
            return stream.read(limits.steward_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"cannot read {file} ({error.strerror}); check the path") from error


def _read_draft(file: str) -> CharterDraft:
    """Parse a charter draft, naming the file in any `UsageError`."""
    data = _read_document_file(file)
    try:
        return parse_draft(decode_text(data))
    except UnicodeDecodeError as error:
        raise UsageError(
            f"{file} is not valid UTF-8 (byte {error.start}); convert it first, e.g. with iconv"
        ) from error
    except UsageError as error:
        raise UsageError(f"{file}: {error}") from error


def _resolve_draft_scope(draft: CharterDraft, scope: str | None) -> str | None:
    """Return the scope given by the draft or by `--scope`, which must not differ."""
    if scope is None or draft.scope is None or scope == draft.scope:
        return scope or draft.scope
    raise UsageError(f"the draft is for {draft.scope}, but --scope is {scope}; change one of them")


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
