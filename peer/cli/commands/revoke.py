"""`peer revoke`: a key counts for nothing any more."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import because_option, require_single_line
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import format_pending_signatures, open_signing, parse_scope, passphrase_option
from peer.formatting import output
from soma_protocol.names import describe_scope

if TYPE_CHECKING:
    from peer.stewards.catalog import DocumentCatalog


@click.command(
    epilog=output.format_examples(
        'peer revoke core --because "its laptop was stolen"', "peer revoke ann '*.eu'"
    )
)
@click.argument("who")
@click.argument("scope_", metavar="[SCOPE]", required=False)
@because_option()
@passphrase_option
@common_options
def command(
    invocation: Invocation, who: str, scope_: str | None, because: str, passphrase_file: str | None
) -> None:
    """Withdraw the keys of WHO within SCOPE, for good.

    WHO is a member, a delegated steward or a key. What a member signed with them and nobody has
    read yet no longer counts. What a steward signed falls, too, but for halts, denials, and a
    charter or a list of members that has no earlier version by somebody else: sign a new version
    of that, or the same again with `peer charter sign`. To come back, WHO needs a new key. The keys
    of the network's own stewards are changed with `peer steward rotate`.
    """
    from peer.stewards.delegation import resolve_keys, revoke_key
    from peer.stewards.describe import format_key_fingerprint

    why = require_single_line(because, "the reason")
    signing = open_signing(invocation, passphrase_file)
    before = signing.load_catalog()
    found, usual = resolve_keys(signing, before, who)
    there = parse_scope(scope_) if scope_ else usual
    digests = [revoke_key(signing, key, there, why).digest for key in found]
    shown = [format_key_fingerprint(key) for key in found]
    value = {"who": who, "scope": there, "fingerprints": shown, "digests": digests}
    what = output.format_count(len(found), "key")
    scope = describe_scope(there)
    said = f"{what} of {output.sanitize_line(who)} revoked for {scope}; peers see it at their next tick"
    lines = [
        said,
        *_format_reverted_orders(before, signing.load_catalog()),
        *format_pending_signatures(signing),
    ]
    output.print_committed(
        invocation, value, lambda: [*lines, "who has confirmed it: peer network show"]
    )


def _format_reverted_orders(before: DocumentCatalog, after: DocumentCatalog) -> Iterator[str]:
    """What a revoked steward may have been right to do, and somebody has to do anew then."""
    from peer.stewards.describe import format_key_fingerprint

    halts = after.effective.halts
    for scope in sorted({halts[one].scope for one in halts.keys() - before.effective.halts.keys()}):
        yield f"{describe_scope(scope)} is halted again; `peer resume` lets it go on"
    for key, scope in sorted(before.trust.revoked - after.trust.revoked):
        if not after.trust.is_revoked(key, scope):
            again = f"`peer revoke -- {key} '{scope}'`"
            yield f"the key {format_key_fingerprint(key)} counts again; {again} withdraws it anew"
