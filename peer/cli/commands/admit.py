"""`peer admit`: a steward makes a peer a member."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache

import click

from peer.cli.arguments import parse_name
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import link_option, open_signing, passphrase_option
from peer.core.keys import list_public_keys
from peer.formatting import output
from peer.storage.paths import get_identity_dir
from soma_protocol.errors import UsageError


@click.command(
    epilog=output.format_examples(
        "peer admit",
        "peer admit core",
        "peer admit core --fingerprint abcde-fghi-jklm-nopqr-stuv-wxyz",
        "peer admit core --rekey",
        "peer admit core --reuse --fingerprint FP",
        "peer admit lee --steward --fingerprint FP",
        "peer admit plant --link plant.eu --root FP",
    )
)
@click.argument("name", required=False)
@click.option("--fingerprint", metavar="FP", help="The key's fingerprint, as its owner told you")
@click.option("--rekey", is_flag=True, help="Replace its key after `peer rekey`")
@click.option(
    "--compromised",
    is_flag=True,
    help="Replace its key, because somebody else may have the old one",
)
@click.option("--reuse", is_flag=True, help="Give the name of a former peer to a new one")
@click.option("--steward", is_flag=True, help="Admit the mailbox of the steward of this name")
@link_option
@click.option("--root", metavar="FP", help="The fingerprint of the network in that cluster")
@passphrase_option
@common_options
def command(
    invocation: Invocation,
    *,
    name: str | None,
    fingerprint: str | None,
    rekey: bool,
    compromised: bool,
    reuse: bool,
    steward: bool,
    link: str | None,
    root: str | None,
    passphrase_file: str | None,
) -> None:
    """Make the peer NAME, which has joined, a member; without NAME, list who waits for that.

    This needs a home with a steward's key. Anybody can join under any name, so check the key:
    --fingerprint is what its owner told you. Without it, only peers of this home are admitted, and
    keys that you confirm at the terminal.

    With --link and --root that other cluster's stewards say who its members are, so that what comes
    from there can be checked, and nobody who carries it can make it up.
    """
    from peer.stewards.admission import admit_peer
    from peer.stewards.describe import format_key_fingerprint

    if reuse and (rekey or compromised):
        raise UsageError(
            "--reuse is for another peer, --rekey and --compromised for the same one; choose one"
        )
    if name is None:
        if fingerprint or rekey or compromised or reuse or steward or link or root:
            raise UsageError("name the peer; `peer admit` alone lists who waits")
        _list_applicants(invocation)
        return
    if root and not link:
        raise UsageError("--root is that of another cluster; name it with --link")
    name = parse_name(name)
    signing = open_signing(invocation, passphrase_file)
    confirm = cache(_make_fingerprint_prompt(name))
    distinct = cache(_make_lookalike_prompt(name))
    roster, changed = signing.retry_on_conflict(
        lambda: admit_peer(
            signing,
            name,
            fingerprint,
            confirm=confirm,
            confirm_similar_name=distinct,
            reuse=reuse,
            rekey=rekey,
            compromised=compromised,
            steward=steward,
            link=link,
            root=root,
        )
    )
    member = roster.get_member(name)
    assert member is not None
    key = next(k.key for k in member.keys if k.state == "active")
    shown = format_key_fingerprint(key)
    value = {"name": name, "fingerprint": shown, "roster": roster.version, "changed": changed}
    said = "is now a member" if changed else "already is a member"
    lines = [f"{output.bold(name)} {said}  {shown}"]
    me = signing.identity
    folder = get_identity_dir(invocation.home, "peers", f"{name}@{me.cluster}", me.network)
    if os.path.exists(folder) and key in list_public_keys(
        folder
    ):  # else its owner ticks, elsewhere
        lines.append(f"next: peer tick --as {name}")
    output.print_committed(invocation, value, lambda: lines)


def _list_applicants(invocation: Invocation) -> None:
    from peer.stewards.applicants import list_applicants
    from peer.stewards.signing import load_current_roster
    from soma_protocol.governance.documents import Roster

    signing = open_signing(invocation, None)
    roster = load_current_roster(signing).body
    assert isinstance(roster, Roster)
    found = list_applicants(signing.share, signing.identity, roster)
    value = [
        {"name": one.name, "fingerprint": one.fingerprint, "member": one.member} for one in found
    ]
    lines = ["Compare each fingerprint with what the owner says, then:"]
    lines += [f"  {one.command}" for one in found]
    if not all(one.member for one in found):
        lines += ["For a link, type the line with --link that `peer link` shows its owner"]
    output.print_result(
        invocation, value, lambda: lines if found else ["Nobody waits to be admitted"]
    )


def _make_fingerprint_prompt(name: str) -> Callable[[str], bool]:
    def ask(shown: str) -> bool:
        if not sys.stdin.isatty():
            return False
        return click.confirm(f"Does the owner of {name} read out {shown}?", err=True)

    return ask


def _make_lookalike_prompt(name: str) -> Callable[[str], bool]:
    """Ask at a terminal; elsewhere the warning beside what is signed has to do."""

    def ask(other: str) -> bool:
        question = f"{name} looks like {other}, who is another member. Admit it all the same?"
        return not sys.stdin.isatty() or click.confirm(question, err=True)

    return ask
