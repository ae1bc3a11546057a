"""`peer charter show`, `peer charter diff`, `peer charter sign`."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import (
    load_charters,
    open_documents,
    open_signing,
    passphrase_option,
    scope_option,
)
from peer.formatting import output
from peer.stewards.describe import format_title
from peer.storage.paths import expand_user_path
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, RuleError, UsageError
from soma_protocol.names import describe_scope

if TYPE_CHECKING:
    from peer.stewards.charter_toml import CharterDraft
    from soma_protocol.governance.documents import Charter
    from soma_protocol.governance.verify import StewardDocument

Json = dict[str, Any]


@click.group(
    epilog=output.format_examples(
        "peer charter show --toml > charter.toml",
        "peer charter diff charter.toml",
        "peer charter sign charter.toml",
    )
)
@common_options
def command(invocation: Invocation) -> None:
    """Show, compare and sign charters: goals, values, and what agents may do."""


@command.command(
    epilog=output.format_examples("peer charter show", "peer charter show --toml > charter.toml")
)
@click.option(
    "--toml",
    is_flag=True,
    help="As a draft that you can edit",
)
@scope_option
@common_options
def show(invocation: Invocation, toml: bool, scope: str | None) -> None:
    """Show the charter in force, of the whole network or of --scope.

    A steward's home looks at the shared folder; a peer's home shows what its last tick saw.
    """
    from peer.stewards.charter_toml import render_charter
    from peer.stewards.charters import make_empty_charter

    if toml and invocation.json:
        raise UsageError("--toml and --json contradict each other")
    charters, named = load_charters(invocation, scope)
    found = next((one for one in charters if one.scope == named), None)
    if toml:
        click.echo(render_charter(found or make_empty_charter(named)), nl=False)
        return
    others = [one.scope for one in charters if one.scope != named]
    if found is None:
        there = f"there are those of {', '.join(map(describe_scope, others))}"
        there = there if others else "none is known here yet"
        raise NotFoundError(f"no charter of {describe_scope(named)} is in force; {there}")
    value = _charter_to_json(found, others)
    output.print_result(invocation, value, lambda: _format_charter(found, others))


@command.command(
    epilog=output.format_examples(
        "peer charter diff charter.toml", "peer charter diff lab.toml --json"
    )
)
@click.argument("file", type=expand_user_path)
@scope_option
@common_options
def diff(invocation: Invocation, file: str, scope: str | None) -> None:
    """Show what would change if FILE was signed; nothing is signed.

    Lines that begin with WARNING show where agents may do more than before.
    """
    from peer.stewards.charters import compare_charters

    draft = _read_draft(file)
    charters, named = load_charters(invocation, _resolve_draft_scope(draft, scope))
    former = next((one for one in charters if one.scope == named), None)
    found = compare_charters(draft, former, invocation.find_network_identity()[2].network, named)
    output.print_result(invocation, found, lambda: _format_diff(found))


@command.command(
    epilog=output.format_examples(
        "peer charter sign charter.toml",
        "peer charter sign",
        "peer charter sign 3.roster.0a1b2c3d.4e5f6a7b.sig --to signed.sig",
    )
)
@click.argument("file", required=False, type=expand_user_path)
@scope_option
@click.option("--only", multiple=True, metavar="HASH", help="Sign only this one; repeatable")
@click.option(
    "--to",
    metavar="F",
    type=expand_user_path,
    help="Save the signed document in this file, to carry it to others",
)
@passphrase_option
@common_options
def sign(
    invocation: Invocation,
    *,
    file: str | None,
    scope: str | None,
    only: tuple[str, ...],
    to: str | None,
    passphrase_file: str | None,
) -> None:
    """Sign FILE as the next charter, or all that waits for you.

    What you sign is shown first, with its changes; at a terminal you are asked about documents that
    other stewards began. A document waits in the shared folder until enough stewards have signed
    (`peer charter waiting`). Without a shared folder, carry it as FILE, and save it with --to.
    """
    if file is None:
        if scope or to:
            raise UsageError("--scope and --to go with FILE")
        _sign_pending(invocation, only, passphrase_file)
    elif (carried := _read_signed_document(file)) is not None:
        _cosign_file(invocation, carried, to, passphrase_file)
    else:
        _sign_draft(invocation, file, scope, passphrase_file)


def _sign_draft(
    invocation: Invocation, file: str, scope: str | None, passphrase_file: str | None
) -> None:
    from peer.stewards.charters import sign_draft
    from peer.stewards.halts import resolve_scope

    draft = _read_draft(file)
    signing = open_signing(invocation, passphrase_file)
    named = resolve_scope(signing, _resolve_draft_scope(draft, scope))
    charter, changed = sign_draft(signing, named, draft)
    value = {"scope": named, "version": charter.version, "changed": changed}
    whom = "the network" if named == "*" else named
    done = "is in force" if changed else "already says this"
    lines = [f"charter {charter.version} of {whom} {done}"]
    if changed:
        lines.append("peers obey it from their next tick")
    output.print_committed(invocation, value, lambda: lines)


def _sign_pending(
    invocation: Invocation, only: tuple[str, ...], passphrase_file: str | None
) -> None:
    from peer.stewards.cosigning import cosign_pending

    def agree(document: StewardDocument) -> bool:
        return not sys.stdin.isatty() or click.confirm(
            f"Sign {format_title(document.body)}?", err=True
        )

    done = cosign_pending(open_signing(invocation, passphrase_file), only, agree)
    rows = [
        {
            "document": format_title(one.document.body),
            "hash": one.document.digest,
            "waits": one.waits_for,
        }
        for one in done
    ]
    lines = [
        f"{row['document']}: {row['waits'] or 'signed by enough, and in force'}" for row in rows
    ]
    output.print_committed(invocation, rows, lambda: lines or ["Nothing waits for your signature"])


def _read_signed_document(file: str) -> bytes | None:
    """The bytes of a signed document; None where FILE is a draft."""
    try:
        with open(file, "rb") as opened:
            data = opened.read(limits.steward_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"{file} cannot be read ({error.strerror}); check the path") from error
    return data if data.startswith(b'{"head":') else None


def _cosign_file(
    invocation: Invocation, data: bytes, to: str | None, passphrase_file: str | None
) -> None:
    from peer.stewards.cosigning import cosign_file

    if to is None:
        raise UsageError("give --to F, the file for the signed document")
    try:
        document, lacking = cosign_file(open_signing(invocation, passphrase_file), data)
    except RuleError as error:
        raise UsageError(f"this document cannot be signed here: {error}") from error
    try:
        with open(to, "wb") as opened:
            opened.write(document.data)
    except OSError as error:
        raise UsageError(f"{to} cannot be written ({error.strerror}); check the path") from error
    missing = sorted(lacking.names) if lacking.more else []
    value = {
        "document": format_title(document.body),
        "hash": document.digest,
        "file": to,
        "more": lacking.more,
        "missing": missing,
    }
    rest = f"{lacking.more} more of {', '.join(missing)} must sign it; carry it to them"
    done = f"signed by enough; next: peer charter place {quote(to)}"
    said = f"{format_title(document.body)} is in {to}: {rest if lacking.more else done}"
    output.print_committed(invocation, value, lambda: [said])


@command.command(epilog=output.format_examples("peer charter place signed.sig"))
@click.argument("file", type=expand_user_path)
@common_options
def place(invocation: Invocation, file: str) -> None:
    """Put a signed document from FILE into the shared folder."""
    from peer.stewards.cosigning import publish_signed_file

    data = _read_signed_document(file)
    if data is None:
        raise UsageError(f"{file} is not signed; `peer charter sign` does it")
    try:
        document, whole = publish_signed_file(open_signing(invocation, None), data)
    except RuleError as error:
        raise UsageError(f"nobody would accept this document: {error}") from error
    value = {"document": format_title(document.body), "hash": document.digest, "whole": whole}
    done = "in force; peers see it at their next tick" if whole else "waits for more signatures"
    output.print_committed(invocation, value, lambda: [f"{format_title(document.body)}: {done}"])


@command.command(
    epilog=output.format_examples("peer charter waiting", "peer charter waiting --json")
)
@common_options
def waiting(invocation: Invocation) -> None:
    """List the documents that wait for signatures, and who can sign."""
    from peer.stewards.cosigning import list_pending_rows

    rows = list_pending_rows(open_documents(invocation))
    output.print_result(invocation, rows, lambda: _format_pending(rows))


def _format_pending(rows: list[Json]) -> Iterator[str]:
    for row in rows:
        more = f"{row['more']} more of {', '.join(row['missing'])}" if row["more"] else "the root"
        by = ", ".join(row["signed"]) or "nobody"
        head = f"{row['document']}  {row['hash'][:8]}"
        yield output.bold(output.sanitize_line(head))
        yield f"  signed by {by}, waits for {more}"
        lines = [text for text in row["lines"] if text != row["document"]]
        yield from (f"  {output.sanitize_line(text)}" for text in lines)
    if not rows:
        yield "No documents wait for signatures"


def _read_draft(file: str) -> CharterDraft:
    """The draft in a file; UsageError that names the file where it is none."""
    from peer.stewards.charter_toml import parse_draft

    try:
        with open(file, "rb") as opened:
            data = opened.read(limits.steward_bytes_max + 1)
    except OSError as error:
        raise UsageError(f"{file} cannot be read ({error.strerror}); check the path") from error
    try:
        return parse_draft(
            data.decode("utf-8-sig")
        )  # some editors put a mark before the first line
    except UnicodeDecodeError as error:
        raise UsageError(
            f"{file} is not valid UTF-8 (byte {error.start}); convert it first, e.g. with iconv"
        ) from error
    except UsageError as error:
        raise UsageError(f"{file}: {error}") from error


def _resolve_draft_scope(draft: CharterDraft, scope_option_value: str | None) -> str | None:
    """The scope that draft and option agree on."""
    if scope_option_value is None or draft.scope is None or scope_option_value == draft.scope:
        return scope_option_value or draft.scope
    raise UsageError(
        f"the draft is for {draft.scope}, and --scope says {scope_option_value}; change one of them"
    )


def _charter_to_json(charter: Charter, other_scopes: list[str]) -> Json:
    from soma_protocol import wire

    said = wire.dump(charter)
    names = ("scope", "version", "goals", "values", "policy", "budgets", "votable")
    return {name: said[name] for name in names} | {"others": other_scopes}


def _format_charter(charter: Charter, other_scopes: list[str]) -> Iterator[str]:
    from peer.stewards.describe import describe_document

    head, *said = describe_document(charter)
    yield output.bold(output.sanitize_line(head))
    yield from (f"  {output.sanitize_line(text)}" for text in said)
    if other_scopes:
        yield output.dim(
            f"also for {', '.join(other_scopes)}: peer charter show --scope {other_scopes[0]}"
        )


def _format_diff(comparison: Json) -> Iterator[str]:
    for text in comparison["lines"]:
        said = output.sanitize_line(text)
        yield output.style_error(said) if text.startswith("WARNING") else said
    if comparison["stale"]:
        yield output.style_error("the draft was not made from the newest version")
