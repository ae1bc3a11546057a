"""`peer revoke`: a key counts for nothing any more."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.signing import checked_scope, left_to_sign, open_signing, passphrase_option
from peer.cli.typed import because_option, one_line
from peer.cli.where import Where
from protocol.names import describe_scope

if TYPE_CHECKING:
    from peer.stewards.known import Known


@click.command(
    epilog=output.examples(
        'peer revoke core --because "its laptop was stolen"', "peer revoke ann '*.eu'"
    )
)
@click.argument("who")
@click.argument("scope_", metavar="[SCOPE]", required=False)
@because_option()
@passphrase_option
@common
def command(
    where: Where, who: str, scope_: str | None, because: str, passphrase_file: str | None
) -> None:
    """Withdraw the keys of WHO within SCOPE, for good.

    WHO is a member, a delegated steward or a key. What a member signed with them and nobody has
    read yet no longer counts. What a steward signed falls, too, but for halts, denials, and a
    charter or a list of members that has no earlier version by somebody else: sign a new version
    of that, or the same again with `peer charter sign`. To come back, WHO needs a new key. The keys
    of the network's own stewards are changed with `peer steward rotate`.
    """
    from peer.stewards.delegation import keys_of, revoke
    from peer.stewards.words import key_fingerprint

    why = one_line(because, "the reason")
    signing = open_signing(where, passphrase_file)
    before = signing.known()
    found, usual = keys_of(signing, before, who)
    there = checked_scope(scope_) if scope_ else usual
    digests = [revoke(signing, key, there, why).digest for key in found]
    shown = [key_fingerprint(key) for key in found]
    value = {"who": who, "scope": there, "fingerprints": shown, "digests": digests}
    what = output.counted(len(found), "key")
    scope = describe_scope(there)
    said = f"{what} of {output.line(who)} revoked for {scope}; peers see it at their next tick"
    lines = [said, *_undone(before, signing.known()), *left_to_sign(signing)]
    output.done(where, value, lambda: [*lines, "who has confirmed it: peer network show"])


def _undone(before: Known, after: Known) -> Iterator[str]:
    """What a revoked steward may have been right to do, and somebody has to do anew then."""
    from peer.stewards.words import key_fingerprint

    halts = after.ruling.halts
    for scope in sorted({halts[one].scope for one in halts.keys() - before.ruling.halts.keys()}):
        yield f"{describe_scope(scope)} is halted again; `peer resume` lets it go on"
    for key, scope in sorted(before.trust.void - after.trust.void):
        if not after.trust.is_void(key, scope):
            again = f"`peer revoke -- {key} '{scope}'`"
            yield f"the key {key_fingerprint(key)} counts again; {again} withdraws it anew"
