"""`peer member revoke`: revoke a key as a steward."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import click

from peer.cli.arguments import reason_option, require_single_line
from peer.cli.commands.member import group
from peer.cli.invocation import Invocation
from peer.cli.signing import (
    format_pending_signatures,
    open_signing,
    parse_scope,
    passphrase_option,
    root_key_option,
)
from peer.core.text import format_count
from peer.formatting import output
from peer.stewards.catalog import DocumentCatalog
from peer.stewards.delegation import resolve_keys, revoke_key
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.reset import ResetPlan
from peer.stewards.reset_evidence import collect_evidence
from peer.stewards.signing import SigningSession
from peer.storage.paths import is_git_url
from soma_protocol.errors import SomaError
from soma_protocol.names import describe_scope

_MAX_LISTED_CHANGES = 50


@group.command(
    "revoke",
    examples=[
        'peer member revoke core --reason "its laptop was stolen"',
        "peer member revoke ann '*.eu'",
    ],
)
@click.argument("subject", metavar="WHO")
@click.argument("scope_", metavar="[SCOPE]", required=False)
@reason_option()
@root_key_option
@passphrase_option
def command(
    invocation: Invocation,
    subject: str,
    scope_: str | None,
    reason: str,
    passphrase_file: str | None,
) -> None:
    """Revoke the keys of WHO within SCOPE. Only a reset can undo this.

    WHO is a member, a delegated steward or a key. A member's items that have not been received yet
    become invalid. A steward's documents become invalid too, except halts, denials, and a charter
    or roster without an earlier version by another steward. Its changes also survive in versions
    that other stewards signed later, so use `peer steward reset` if a steward's key was stolen.

    WHO needs a new key to return. To change the keys of the root stewards, use `peer steward
    rotate`.
    """
    reason = require_single_line(reason, "the reason")
    signing = open_signing(invocation, passphrase_file)
    before = signing.load_catalog()
    keys, default_scope = resolve_keys(signing, before, subject)
    resolved_scope = parse_scope(scope_) if scope_ else default_scope
    digests = [revoke_key(signing, key, resolved_scope, reason).hash for key in keys]
    fingerprints = [format_key_fingerprint(key) for key in keys]
    value = {
        "subject": subject,
        "scope": resolved_scope,
        "fingerprints": fingerprints,
        "digests": digests,
    }
    count = format_count(len(keys), "key")
    scope_label = describe_scope(resolved_scope)
    summary = (
        f"{count} of {output.sanitize_line(subject)} revoked for {scope_label}; "
        "peers see it at their next tick"
    )
    lines = [
        summary,
        *_format_reverted_orders(before, signing.load_catalog()),
        *format_pending_signatures(signing),
    ]
    if any(key in grant.keys for key in keys for grant in before.trust.grants):
        lines += _format_surviving_changes(signing, subject, keys)
    if is_git_url(signing.identity.share):
        lines.append(
            "also remove its access at the git host, or it can still read and delete files"
        )
    output.print_committed(
        invocation,
        value,
        lambda: [*lines, "to see which peers have confirmed the revocation: peer network show"],
    )


def _format_surviving_changes(signing: SigningSession, subject: str, keys: list[str]) -> list[str]:
    """List the changes since a revoked steward's first signature, and recommend a reset."""
    changes = []
    with suppress(SomaError), collect_evidence(signing) as evidence:  # The key is revoked anyway.
        changes = ResetPlan(signing, evidence, keys).changes
    lines = [
        f"  {output.sanitize_line(change.lines[0])}" for change in changes[:_MAX_LISTED_CHANGES]
    ]
    if len(changes) > len(lines):
        lines.append(f"  and {len(changes) - len(lines)} more")
    if lines:
        lines.insert(
            0, "changes since the key's first signature, which may outlive its revocation:"
        )
    return [
        *lines,
        f"if the key was stolen, run: peer steward reset {output.sanitize_line(subject)}",
    ]


def _format_reverted_orders(before: DocumentCatalog, after: DocumentCatalog) -> Iterator[str]:
    """Yield the resumes and revocations that were lost with a revoked steward's key."""
    halts = after.effective.halts
    for scope in sorted(
        {halts[digest].scope for digest in halts.keys() - before.effective.halts.keys()}
    ):
        yield f"{describe_scope(scope)} is halted again; lift the halt with `peer resume`"
    for key, scope in sorted(before.trust.revoked - after.trust.revoked):
        if not after.trust.is_revoked(key, scope):
            revoke_command = f"`peer member revoke -- {key} '{scope}'`"
            yield (
                f"the key {format_key_fingerprint(key)} is valid again; revoke it again with "
                f"{revoke_command}"
            )
