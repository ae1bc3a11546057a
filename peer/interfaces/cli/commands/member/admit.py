"""`peer member admit`: add a peer that has joined to the roster."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache

import click

from peer.home.keys import list_public_keys
from peer.home.storage.paths import get_identity_dir
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.describe import format_key_fingerprint
from peer.platform.terminal import is_terminal
from soma_protocol.errors import UsageError


@group.command(
    "admit",
    short_help="Make a peer that has joined a member.",
    examples=[
        "peer member admit core",
        "peer member admit core --fingerprint abcde-fghi-jklm-nopqr-stuv-wxyz",
        "peer member admit core --rekey",
        "peer member admit core --reuse --fingerprint FP",
        "peer member admit lee --steward --fingerprint FP",
    ],
)
@click.argument("name")
@click.option("--fingerprint", metavar="FP", help="The key's fingerprint, as reported by its owner")
@click.option("--rekey", is_flag=True, help="Replace the peer's key after `peer join --rekey`")
@click.option(
    "--compromised",
    is_flag=True,
    help="Replace the peer's key, which may be compromised",
)
@click.option("--reuse", is_flag=True, help="Give the name of a former peer to a new one")
@click.option(
    "--steward", is_flag=True, help="Admit the peer that receives the messages of steward NAME"
)
@passphrase_option
def command(
    invocation: Invocation,
    *,
    name: str,
    fingerprint: str | None,
    rekey: bool,
    compromised: bool,
    reuse: bool,
    steward: bool,
    passphrase_file: str | None,
) -> None:
    """Admit the peer NAME as a member. `peer network show` lists those that have asked.

    Anyone can apply under any name, so get the fingerprint from the key's owner.

    Note: Run it where members are admitted. Without --fingerprint, only peers of this home, the
    agents of your own machines and keys that you confirm at the terminal are admitted.
    """
    if reuse and (rekey or compromised):
        raise UsageError(
            "--reuse admits a different peer and cannot be combined with --rekey or --compromised"
        )
    name = parse_name(name)
    signing = open_signing(invocation, passphrase_file)
    confirm = cache(_make_fingerprint_prompt(name))
    confirm_similar_name = cache(_make_lookalike_prompt(name))
    roster, changed = signing.retry_on_conflict(
        lambda: admit_peer(
            signing,
            name,
            fingerprint,
            confirm=confirm,
            confirm_similar_name=confirm_similar_name,
            reuse=reuse,
            rekey=rekey,
            compromised=compromised,
            steward=steward,
        )
    )
    member = roster.get_member(name)
    assert member is not None
    key = next(entry.key for entry in member.keys if entry.state == "active")
    key_fingerprint = format_key_fingerprint(key)
    value = {
        "name": name,
        "fingerprint": key_fingerprint,
        "roster": roster.version,
        "changed": changed,
    }
    outcome = "is now a member" if changed else "is already a member"
    lines = [f"{output.bold(name)} {outcome}  {key_fingerprint}"]
    if member.host:
        value["host"] = member.host
        lines.append(f"it is an agent of {member.host}, and starts at that machine's next sync")

    signer = signing.identity
    folder = get_identity_dir(invocation.home, "peers", f"{name}@{signer.cluster}", signer.network)
    # Suggest a tick only if the peer is in this home.
    if not member.host and os.path.exists(folder) and key in list_public_keys(folder):
        lines.append(f"next: peer tick --as {name}")
    output.print_committed(invocation, value, lambda: lines)


def _make_fingerprint_prompt(name: str) -> Callable[[str], bool]:
    """Return a prompt that confirms a fingerprint. It declines if there is no terminal."""

    def ask(fingerprint: str) -> bool:
        if not is_terminal(sys.stdin):
            return False
        return click.confirm(
            f"Has the owner of {name} confirmed the fingerprint {fingerprint}?", err=True
        )

    return ask


def _make_lookalike_prompt(name: str) -> Callable[[str], bool]:
    """Return a prompt for a confusable name. Without a terminal, the preview's warning suffices."""

    def ask(member: str) -> bool:
        question = f"{name} looks like the existing member {member}. Admit it anyway?"
        return not is_terminal(sys.stdin) or click.confirm(question, err=True)

    return ask
