"""`peer member admit`: add a peer that has joined to the roster."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from functools import cache
from itertools import zip_longest

import click

from peer.home.keys import list_public_keys
from peer.home.storage.paths import get_identity_dir
from peer.home.text import Row
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.membership.stewards.admission import AdmissionRequest, admit_peers
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.platform.terminal import is_terminal
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Roster


@group.command(
    "admit",
    short_help="Make a peer that has joined a member.",
    examples=[
        "peer member admit core",
        "peer member admit core scout",
        "peer member admit core --fingerprint abcde-fghi-jklm-nopqr-stuv-wxyz",
        "peer member admit core --rekey",
        "peer member admit core --reuse --fingerprint FP",
        "peer member admit lee --steward --fingerprint FP",
    ],
)
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option(
    "--fingerprint",
    "fingerprints",
    metavar="FP",
    multiple=True,
    help="The key's fingerprint; one for each NAME, in order",
)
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
    names: Sequence[str],
    fingerprints: Sequence[str],
    rekey: bool,
    compromised: bool,
    reuse: bool,
    steward: bool,
    passphrase_file: str | None,
) -> None:
    """Admit each NAME, or none if one fails. `peer network show` lists those that have asked.

    Anyone can apply under any name, so get the fingerprint from the key's owner.

    Note: Run it where members are admitted. Without --fingerprint, only peers of this home, the
    agents of your own machines and keys that you confirm at the terminal are admitted.
    """
    if reuse and (rekey or compromised):
        raise UsageError(
            "--reuse admits a different peer and cannot be combined with --rekey or --compromised"
        )
    names = [*map(parse_name, names)]
    if len({*names}) < len(names):
        raise UsageError("a name is given twice", "give each once")
    if names[1:] and (reuse or rekey or compromised or steward):
        raise UsageError("only --fingerprint works with several names", "admit that peer alone")
    if fingerprints and len(fingerprints) != len(names):
        raise UsageError("give --fingerprint once for each name, in their order, or not at all")
    signing = open_signing(invocation, passphrase_file)
    requests = [
        AdmissionRequest(
            name,
            fingerprint,
            cache(_make_fingerprint_prompt(name)),
            cache(_make_lookalike_prompt(name)),
            reuse=reuse,
            rekey=rekey,
            compromised=compromised,
            steward=steward,
        )
        for name, fingerprint in zip_longest(names, fingerprints)
    ]
    changed: set[str] = set()

    def attempt() -> tuple[Roster, bool]:
        try:
            (roster, changed_names), is_signed = admit_peers(signing, requests)
        except (HumanNeededError, NotFoundError, UsageError) as error:
            if names[1:] and not changed:
                error.args = (f"nobody was admitted: {error}",)
            raise
        changed.update(changed_names)
        return roster, is_signed

    before = load_admitted_roster(signing)
    roster, _ = signing.retry_on_conflict(attempt)
    outcomes = [
        _describe(signing, before, roster, name, is_changed=name in changed) for name in names
    ]
    values = [value for value, _ in outcomes]
    lines = [line for _, outcome in outcomes for line in outcome]
    output.print_committed(invocation, values if names[1:] else values[0], lambda: lines)


def _describe(
    signing: SigningSession, before: Roster, roster: Roster, name: str, *, is_changed: bool
) -> tuple[Row, list[str]]:
    """Return the outcome for one member, as JSON and as lines."""
    member = roster.get_member(name)
    assert member is not None
    key = next(entry.key for entry in member.keys if entry.state == "active")
    key_fingerprint = format_key_fingerprint(key)
    value: Row = {
        "name": name,
        "fingerprint": key_fingerprint,
        "roster": roster.version,
        "changed": is_changed,
    }
    outcome = "is now a member" if is_changed else "is already a member"
    lines = [f"{output.bold(name)} {outcome}  {key_fingerprint}"]
    if member.host:
        value["host"] = member.host
        lines.append(f"it is an agent of {member.host}, and starts at that machine's next sync")
    if spare := member.spare:
        spare_fingerprint = format_key_fingerprint(spare.key)
        value |= {"standby": spare.host, "standby_fingerprint": spare_fingerprint}
        earlier = before.get_member(name)
        if is_changed and earlier and earlier.get_key_state(spare.key) is None:
            lines = [f"{spare.host} is now the standby of {output.bold(name)}  {spare_fingerprint}"]
            if earlier.spare and earlier.spare.host != spare.host:
                lines.append(f"it replaces {earlier.spare.host}, which deletes its key and secrets")
        else:
            lines.append(f"its standby is {spare.host}  {spare_fingerprint}")

    signer = signing.identity
    folder = get_identity_dir(signing.home, "peers", f"{name}@{signer.cluster}", signer.network)
    # Suggest a tick only if the peer is in this home.
    if not member.host and os.path.exists(folder) and key in list_public_keys(folder):
        lines.append(f"next: peer tick --as {name}")
    return value, lines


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
