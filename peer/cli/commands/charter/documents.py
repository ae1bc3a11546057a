"""`peer charter`: show, compare, sign and publish charters and other steward documents."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_path
from peer.cli.commands.charter import group
from peer.cli.invocation import Invocation
from peer.cli.signing import (
    load_charters,
    open_documents,
    open_signing,
    passphrase_option,
    root_key_option,
    scope_option,
)
from peer.formatting import output
from peer.platform.encoding import decode_text
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.stewards.charter_toml import CharterDraft, parse_draft, render_charter
from peer.stewards.charters import compare_charters, make_empty_charter, sign_draft
from peer.stewards.cosigning import (
    cosign_file,
    cosign_pending,
    is_disputed,
    list_pending_rows,
    publish_signed_file,
)
from peer.stewards.describe import WarningLine, describe_document, format_title
from peer.stewards.halts import resolve_scope
from soma_protocol import limits, wire
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.governance.documents import Charter
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.names import describe_scope

Json = dict[str, Any]


@group.command("show", examples=["peer charter show", "peer charter show --toml > charter.toml"])
@click.option(
    "--toml",
    is_flag=True,
    help="Print the charter as a TOML draft that you can edit",
)
@scope_option
def show_charter(invocation: Invocation, toml: bool, scope: str | None) -> None:
    """Show the effective charter of the whole network or of --scope.

    A steward's home reads the shared folder. A peer's home shows the state of its last tick.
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
    "diff", examples=["peer charter diff charter.toml", "peer charter diff lab.toml --json"]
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


@group.command(
    "sign",
    short_help="Sign a charter draft, or the pending documents.",
    examples=[
        "peer charter sign charter.toml",
        "peer charter sign",
        "peer charter sign 3.roster.0a1b2c3d.4e5f6a7b.sig --to signed.sig",
    ],
)
@click.argument("file", required=False, type=parse_path)
@scope_option
@click.option("--only", multiple=True, metavar="HASH", help="Sign only this document; repeatable")
@click.option(
    "--to",
    metavar="F",
    type=parse_path,
    help="Save the signed document to this file for the other signers",
)
@root_key_option
@passphrase_option
def sign_documents(
    invocation: Invocation,
    *,
    file: str | None,
    scope: str | None,
    only: tuple[str, ...],
    to: str | None,
    passphrase_file: str | None,
) -> None:
    """Sign FILE as the next charter, or sign every document that needs your signature.

    Each document and its changes are shown first. At a terminal you confirm documents that other
    stewards started. A document stays pending in the shared folder until enough stewards have
    signed it (`peer charter pending`). To sign offline, pass the document as FILE and save the
    result with --to.
    """
    if file is None:
        if scope or to:
            raise UsageError("--scope and --to require a FILE argument")
        _sign_pending(invocation, only, passphrase_file)
    elif (signed_data := _read_signed_document(file)) is not None:
        _cosign_file(invocation, signed_data, to, passphrase_file)
    else:
        _sign_draft(invocation, file, scope, passphrase_file)


def _sign_draft(
    invocation: Invocation, file: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Sign a TOML draft as the next version of its scope's charter."""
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


def _sign_pending(
    invocation: Invocation, only: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Add this steward's signature to the pending documents in the shared folder."""
    signing = open_signing(invocation, passphrase_file)

    def confirm_signing(document: StewardDocument) -> bool:
        if is_terminal(sys.stdin):
            return click.confirm(f"Sign {format_title(document.body)}?", err=True)
        if only or not is_disputed(document, signing.load_catalog()):
            return True
        output.print_note(
            "peer: not signed, because it conflicts with a pending change of stewards; "
            f"if it is genuine, pass --only {document.hash[:16]}"
        )
        return False

    results = cosign_pending(signing, only, confirm_signing)
    rows = [
        {
            "document": format_title(result.document.body),
            "hash": result.document.hash,
            "waits_for": result.waits_for,
        }
        for result in results
    ]
    lines = [
        f"{row['document']}: {row['waits_for'] or 'fully signed and in effect'}" for row in rows
    ]
    output.print_committed(invocation, rows, lambda: lines or ["No documents need your signature"])


def _read_document_file(file: str) -> bytes:
    """Read a file up to one byte beyond the size limit, so that its parser can reject it."""
    try:
        with open(file, "rb") as stream:
            return stream.read(limits.steward_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"cannot read {file} ({error.strerror}); check the path") from error


def _read_signed_document(file: str) -> bytes | None:
    """Return the file's content if it is a signed document, or None if it is a draft."""
    data = _read_document_file(file)
    return data if data.startswith(b'{"head":') else None


def _cosign_file(
    invocation: Invocation, data: bytes, to: str | None, passphrase_file: str | None
) -> None:
    """Add this steward's signature to a document and save the result to the file `to`."""
    if to is None:
        raise UsageError("no output file for the signed document; specify one with --to F")
    try:
        document, missing_signatures = cosign_file(open_signing(invocation, passphrase_file), data)
    except RuleError as error:
        raise UsageError(f"cannot sign this document: {error}") from error
    try:
        with open(to, "wb") as stream:
            stream.write(document.data)
    except OSError as error:
        raise UsageError(f"cannot write {to} ({error.strerror}); check the path") from error
    missing = sorted(missing_signatures.names) if missing_signatures.needed else []
    value = {
        "document": format_title(document.body),
        "hash": document.hash,
        "file": to,
        "signatures_needed": missing_signatures.needed,
        "missing": missing,
    }
    incomplete = (
        f"{missing_signatures.needed} more of {', '.join(missing)} must sign; send them the file"
    )
    complete = f"fully signed; next: peer charter publish {quote_argument(to)}"
    summary = (
        f"{format_title(document.body)} is in {to}: "
        f"{incomplete if missing_signatures.needed else complete}"
    )
    output.print_committed(invocation, value, lambda: [summary])


@group.command("publish", examples=["peer charter publish signed.sig"])
@click.argument("file", type=parse_path)
def publish_document(invocation: Invocation, file: str) -> None:
    """Publish the signed document in FILE to the shared folder."""
    data = _read_signed_document(file)
    if data is None:
        raise UsageError(f"{file} is not signed; sign it with `peer charter sign`")
    try:
        document, is_complete = publish_signed_file(open_signing(invocation, None), data)
    except RuleError as error:
        raise UsageError(f"peers would reject this document: {error}") from error
    value = {
        "document": format_title(document.body),
        "hash": document.hash,
        "complete": is_complete,
    }
    outcome = (
        "in effect; peers see it at their next tick" if is_complete else "needs more signatures"
    )
    output.print_committed(invocation, value, lambda: [f"{format_title(document.body)}: {outcome}"])


@group.command(
    "pending",
    short_help="List the documents that need more signatures.",
    examples=["peer charter pending", "peer charter pending --json"],
)
def list_pending(invocation: Invocation) -> None:
    """List the documents that need more signatures, and the stewards who can sign them."""
    rows = list_pending_rows(open_documents(invocation))
    output.print_result(invocation, rows, lambda: _format_pending(rows))


def _format_pending(rows: list[Json]) -> Iterator[str]:
    """Yield each pending document with its signers and content."""
    for row in rows:
        needed = "the new root (list of stewards) to take effect"
        if row["signatures_needed"]:
            needed = f"{row['signatures_needed']} more from {', '.join(row['missing'])}"
        signers = ", ".join(row["signed"]) or "no steward yet"
        heading = f"{row['document']}  {row['hash'][:8]}"
        yield output.bold(output.sanitize_line(heading))
        yield f"  signed by {signers}; waiting for {needed}"
        lines = [text for text in row["lines"] if text != row["document"]]
        yield from (f"  {output.sanitize_line(text)}" for text in lines)
    if not rows:
        yield "No documents are waiting for signatures"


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
