"""`peer steward create / root / rotate / delegate`: who signs for a network."""

from __future__ import annotations

import re

import click

from peer.cli.arguments import parse_directory, parse_duration_ms, parse_name, parse_shared_folder
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import (
    format_pending_signatures,
    obtain_new_passphrase,
    open_key_ring,
    open_signing,
    open_signing_with_ring,
    parse_scope,
    passphrase_option,
)
from peer.core.clock import SystemClock, SystemEntropy
from peer.formatting import output
from soma_protocol import canonical, limits
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.signing import is_valid_public_key

DEFAULT_DELEGATED_ROLES = ("roster", "order", "approval")


@click.group(
    epilog=output.format_examples(
        "peer steward root", "peer steward create DIR --name ann", "peer steward rotate --new-key"
    )
)
@common_options
def command(invocation: Invocation) -> None:
    """Show and change the stewards: the people whose keys sign for a network."""


@command.command(
    epilog=output.format_examples(
        "peer steward create DIR --name ann --root FP",
        "peer steward create DIR --name ann --passphrase-file F",
    )
)
@click.argument("dir")
@click.option("--name", required=True, metavar="NAME", help="What you are called as a steward")
@click.option("--root", metavar="FP", help="The root's fingerprint, as another steward told you")
@click.option("--no-passphrase", is_flag=True, help="Store the key unencrypted")
@passphrase_option
@common_options
def create(
    invocation: Invocation,
    *,
    dir: str,
    name: str,
    root: str | None,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Make a key for one more steward of the network in DIR.

    It cannot sign anything yet. Give the NAME:KEY that is printed to a steward, over a channel that
    nobody can tamper with. That steward runs `peer steward rotate --add NAME:KEY`, or `peer steward
    delegate SCOPE --to NAME:KEY`.
    """
    from peer.stewards.keyring import create_steward

    share = parse_shared_folder(dir)
    name = parse_name(name)
    passphrase = obtain_new_passphrase(name, no_passphrase=no_passphrase, file=passphrase_file)
    made = create_steward(
        invocation.home, share, name, root, passphrase, SystemClock(), SystemEntropy()
    )
    value = {
        "name": name,
        "key": made.identity.key,
        "network": made.identity.network,
        "pinned": made.pinned,
        "encrypted": passphrase is not None,
        "folder": made.folder,
    }
    lines = [
        f"{name}:{made.identity.key}",
        f"the key is in {made.folder}" + ("" if passphrase else " (unencrypted)"),
        f"next, a steward: peer steward rotate --add {name}:{made.identity.key}",
    ]
    if not made.pinned:
        output.print_note("the network is trusted as it was found; compare its root with a steward")
    output.print_committed(invocation, value, lambda: lines)


@command.command(
    epilog=output.format_examples("peer steward backup /media/stick", "peer steward backup --done")
)
@click.argument("dir", required=False)
@click.option("--done", is_flag=True, help="Only note that you have a backup")
@common_options
def backup(invocation: Invocation, dir: str | None, done: bool) -> None:
    """Copy your steward's key, and what you signed, into DIR.

    The key stays as it is: encrypted, if it has a passphrase. To use the copy, put it back into
    `stewards/` of a home. Until there is one, `peer doctor` reminds you.
    """
    from peer.stewards.keyring import back_up_steward

    if done == (dir is not None):
        raise UsageError("name a folder for the copy, or say --done if you have one")
    there, identity = invocation.steward()
    copy = back_up_steward(there, identity, None if dir is None else parse_directory(dir))
    said = [f"noted: there is a backup of the key of {identity.name}"]
    if copy is not None:
        said = [
            f"the key of {identity.name} is copied to {copy}",
            "keep it where nobody else reads it; to use it, put it into stewards/ of a home",
        ]
    output.print_committed(invocation, {"steward": identity.name, "copy": copy}, lambda: said)


@command.command(epilog=output.format_examples("peer steward root", "peer steward root --json"))
@common_options
def root(invocation: Invocation) -> None:
    """Show who the stewards are, and how many of them sign together."""
    from peer.cli.commands.network import format_stewards, load_network_summary

    found = load_network_summary(invocation)
    names = ("network", "root", "root_version", "root_until", "stewards", "rights")
    output.print_result(
        invocation, {name: found[name] for name in names}, lambda: format_stewards(found)
    )


@command.command(
    epilog=output.format_examples(
        "peer steward rotate --add ann:KEY --add bob:KEY --threshold 2",
        "peer steward rotate --remove bob --threshold charter=1",
        "peer steward rotate --new-key",
        "peer steward rotate --until 365d",
    )
)
@click.option(
    "--add",
    "added",
    multiple=True,
    metavar="NAME:KEY",
    help="One more steward, or another key for one, as `peer steward create` printed it;"
    " repeatable",
)
@click.option("--remove", "removed", multiple=True, metavar="NAME", help="One less; repeatable")
@click.option(
    "--threshold",
    "thresholds",
    multiple=True,
    metavar="[ROLE=]N",
    help="How many sign together, for all roles or for one of them; repeatable",
)
@click.option("--new-key", is_flag=True, help="Change this steward's own key for a new one")
@click.option("--until", metavar="TIME", help="When the next root is due, e.g. 365d; never: no end")
@click.option(
    "--disown",
    multiple=True,
    metavar="FILE",
    help="A file in charter/ or orders/ that a thief signed with a stolen key; repeatable",
)
@passphrase_option
@common_options
def rotate(
    invocation: Invocation,
    *,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    thresholds: tuple[str, ...],
    new_key: bool,
    until: str | None,
    disown: tuple[str, ...],
    passphrase_file: str | None,
) -> None:
    """Change the stewards, how many sign together, or your own key.

    This makes the next version of the root, the document that names the stewards. As many stewards
    of the old and of the new root as each asks for have to sign it: `peer charter sign` on their
    machines. A stolen key no longer counts once the new root is in force; name what it signed
    meanwhile with --disown. All else that only removed keys had signed is signed again.

    Peers that have seen them keep a thief's halt, denial and revocation, and his charter or list of
    members where there is no earlier one: resume, give the member a new key, sign a new version.
    """
    from peer.stewards.delegation import RootChange
    from peer.stewards.keyring import rotate_root

    if not (added or removed or thresholds or new_key or until):
        raise UsageError("say what to change; `peer steward rotate --help` lists the options")
    change = RootChange(
        add=_parse_steward_keys(added),
        remove=[parse_name(name) for name in removed],
        thresholds=dict(_parse_threshold(one) for one in thresholds),
        until=None if until is None else _parse_expiry(until),
    )
    ring = open_key_ring(invocation, passphrase_file)
    signing = open_signing_with_ring(invocation, ring)
    body = rotate_root(signing, ring, change, disown, new_key=new_key)
    value = {
        "root": body.version,
        "stewards": [steward.name for steward in body.stewards],
        "thresholds": {role.role: role.threshold for role in body.roles},
    }
    said = f"root {body.version} is in force; peers see it at their next tick"
    output.print_committed(invocation, value, lambda: [said, *format_pending_signatures(signing)])


@command.command(
    epilog=output.format_examples(
        "peer steward delegate '*.eu' --to ann:KEY",
        "peer steward delegate lab.eu --to ann:KEY --role roster --members-max 50 --until 90d",
        "peer steward delegate lab.eu --take-back",
    )
)
@click.argument("scope_", metavar="SCOPE")
@click.option(
    "--to",
    "stewards",
    multiple=True,
    metavar="NAME:KEY",
    help="Who, with the key that `peer steward create` printed; repeatable",
)
@click.option(
    "--role",
    "roles",
    multiple=True,
    metavar="ROLE",
    help=f"What they may sign; {', '.join(DEFAULT_DELEGATED_ROLES)} if none is named; repeatable",
)
@click.option("--threshold", type=click.IntRange(1), default=1, help="How many sign together")
@click.option("--members-max", type=click.IntRange(0), help="Members of each cluster at most")
@click.option("--until", metavar="TIME", help="When it ends, e.g. 90d")
@click.option("--take-back", is_flag=True, help="What was delegated for SCOPE ends")
@passphrase_option
@common_options
def delegate(
    invocation: Invocation,
    *,
    scope_: str,
    stewards: tuple[str, ...],
    roles: tuple[str, ...],
    threshold: int,
    members_max: int | None,
    until: str | None,
    take_back: bool,
    passphrase_file: str | None,
) -> None:
    """Let others sign for SCOPE, a region or a cluster.

    A region is written '*.eu', a cluster lab.eu. They never get more rights than you have. A new
    delegation for SCOPE replaces the one before.
    """
    from peer.stewards import delegation

    if take_back == bool(stewards):
        raise UsageError("give --to NAME:KEY, or --take-back")
    if take_back and (roles or members_max is not None or until):
        raise UsageError("--take-back ends the whole delegation; leave out the other options")
    where_to = parse_scope(scope_)
    named = _parse_steward_keys(stewards)
    end = SystemClock().wall_ms() + parse_duration_ms(until, "the time") if until else None
    signing = open_signing(invocation, passphrase_file)
    document = delegation.delegate_roles(
        signing,
        where_to,
        named,
        () if take_back else roles or DEFAULT_DELEGATED_ROLES,
        threshold=threshold,
        members_max=members_max,
        until=end,
    )
    value = {
        "scope": where_to,
        "version": document.number,
        "digest": document.digest,
        "stewards": sorted(named),
        "taken_back": take_back,
    }
    who = ", ".join(sorted(named))
    said = "nobody signs for it by delegation now" if take_back else f"{who} may sign for it now"
    output.print_committed(
        invocation,
        value,
        lambda: [f"{output.bold(where_to)}: {said}", *format_pending_signatures(signing)],
    )


def _parse_threshold(text: str) -> tuple[str, int]:
    role, equals, number = text.rpartition("=")
    if not re.fullmatch("[1-9][0-9]{0,3}", number) or bool(role) != bool(equals):
        raise UsageError(f"{text[:40]!r} is no number of stewards; write 2, or charter=2")
    return role or "*", int(number)


def _parse_expiry(text: str) -> int:
    if text == "never":
        return 0
    return SystemClock().wall_ms() + parse_duration_ms(text, "the time until the next root")


def _parse_steward_keys(arguments: tuple[str, ...]) -> dict[str, str]:
    """Name → key of stewards, each typed as NAME:KEY, as `peer steward create` prints it."""
    found: dict[str, str] = {}
    for one in arguments:
        name, colon, key = one.partition(":")
        try:
            point = canonical.decode_base64(key, limits.key_bytes)
        except RuleError:
            point = b""
        if not colon or not point or not is_valid_public_key(point):
            raise UsageError(
                f"{one[:80]!r} is no steward's key; write NAME:KEY, which `peer steward create`"
                " prints"
            )
        if found.setdefault(parse_name(name), key) != key:
            raise UsageError(f"{name} is given twice, with two keys; choose one")
    if len(set(found.values())) != len(found):
        raise UsageError("one key is given under two names; choose one")
    return found
