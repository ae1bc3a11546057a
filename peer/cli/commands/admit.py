"""`peer admit`: a steward makes a peer a member."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import cache

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.signing import link_option, open_signing, passphrase_option
from peer.cli.typed import checked_name
from peer.cli.where import Where
from peer.core.keys import own_keys
from peer.storage.paths import directory
from protocol.errors import UsageError


@click.command(
    epilog=output.examples(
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
@common
def command(
    where: Where, *, name: str | None, fingerprint: str | None, rekey: bool, compromised: bool,
    reuse: bool, steward: bool, link: str | None, root: str | None, passphrase_file: str | None,
) -> None:  # fmt: skip
    """Make the peer NAME, which has joined, a member; without NAME, list who waits for that.

    This needs a home with a steward's key. Anybody can join under any name, so check the key:
    --fingerprint is what its owner told you. Without it, only peers of this home are admitted, and
    keys that you confirm at the terminal.

    With --link and --root that other cluster's stewards say who its members are, so that what comes
    from there can be checked, and nobody who carries it can make it up.
    """
    from peer.stewards.admission import admit
    from peer.stewards.words import key_fingerprint

    if reuse and (rekey or compromised):
        raise UsageError(
            "--reuse is for another peer, --rekey and --compromised for the same one; choose one"
        )
    if name is None:
        if fingerprint or rekey or compromised or reuse or steward or link or root:
            raise UsageError("name the peer; `peer admit` alone lists who waits")
        _list(where)
        return
    if root and not link:
        raise UsageError("--root is that of another cluster; name it with --link")
    name = checked_name(name)
    signing = open_signing(where, passphrase_file)
    confirm, distinct = cache(_confirm(name)), cache(_distinct(name))
    roster, changed = signing.settled(
        lambda: admit(
            signing,
            name,
            fingerprint,
            confirm=confirm,
            distinct=distinct,
            reuse=reuse,
            rekey=rekey,
            compromised=compromised,
            steward=steward,
            link=link,
            root=root,
        )
    )
    member = roster.member(name)
    assert member is not None
    key = next(k.key for k in member.keys if k.state == "active")
    shown = key_fingerprint(key)
    value = {"name": name, "fingerprint": shown, "roster": roster.version, "changed": changed}
    said = "is now a member" if changed else "already is a member"
    lines = [f"{output.bold(name)} {said}  {shown}"]
    me = signing.identity
    folder = directory(where.home, "peers", f"{name}@{me.cluster}", me.network)
    if os.path.exists(folder) and key in own_keys(folder):  # else its owner ticks, elsewhere
        lines.append(f"next: peer tick --as {name}")
    output.done(where, value, lambda: lines)


def _list(where: Where) -> None:
    from peer.stewards.applicants import applicants
    from peer.stewards.signing import newest_roster
    from protocol.governance.documents import Roster

    signing = open_signing(where, None)
    roster = newest_roster(signing).body
    assert isinstance(roster, Roster)
    found = applicants(signing.share, signing.identity, roster)
    value = [
        {"name": one.name, "fingerprint": one.fingerprint, "member": one.member} for one in found
    ]
    lines = ["Compare each fingerprint with what the owner says, then:"]
    lines += [f"  {one.command}" for one in found]
    if not all(one.member for one in found):
        lines += ["For a link, type the line with --link that `peer link` shows its owner"]
    output.answer(where, value, lambda: lines if found else ["Nobody waits to be admitted"])


def _confirm(name: str) -> Callable[[str], bool]:
    def ask(shown: str) -> bool:
        if not sys.stdin.isatty():
            return False
        return click.confirm(f"Does the owner of {name} read out {shown}?", err=True)

    return ask


def _distinct(name: str) -> Callable[[str], bool]:
    """Ask at a terminal; elsewhere the warning beside what is signed has to do."""

    def ask(other: str) -> bool:
        question = f"{name} looks like {other}, who is another member. Admit it all the same?"
        return not sys.stdin.isatty() or click.confirm(question, err=True)

    return ask
