"""`peer steward`: create, protect, back up and rotate steward keys."""

from __future__ import annotations

import click

from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import list_identities
from peer.home.validation import parse_duration_ms
from peer.interfaces.cli.arguments import parse_directory, parse_shared_folder
from peer.interfaces.cli.commands.steward import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import (
    ask_new_passphrase,
    hold_signing_lock,
    make_key_portable,
    new_passphrase_options,
    obtain_default_secret,
    obtain_new_secret,
    open_key_ring,
    open_signing,
    open_signing_with_ring,
    passphrase_option,
    read_passphrase,
    root_key_option,
)
from peer.interfaces.formatting import output
from peer.interfaces.operations.steward import parse_steward_keys
from peer.interfaces.parameters import parse_name, parse_path
from peer.membership.stewards.delegation import RootChange
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.steward_keys import (
    back_up_steward,
    create_steward,
    restore_steward,
    rotate_root,
)
from peer.platform.shell import quote_argument
from soma_protocol.errors import UsageError


@group.command(
    "create",
    examples=[
        "peer steward create DIR --name ann --fingerprint FP",
        "peer steward create DIR --name ann --passphrase-file F",
    ],
)
@click.argument("dir")
@click.option("--name", required=True, metavar="NAME", help="Your name as a steward")
@click.option(
    "--fingerprint",
    "root",
    metavar="FP",
    help="Fingerprint of the network, from `peer network show`",
)
@new_passphrase_options
def create_steward_key(
    invocation: Invocation,
    *,
    dir: str,
    name: str,
    root: str | None,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a key for an additional steward of the network in DIR.

    Send the printed NAME:KEY over a tamper-proof channel to a steward, for `peer steward rotate
    --add` or `peer steward delegate`.

    Note: The key cannot sign anything before that.
    """
    share = parse_shared_folder(dir)
    name = parse_name(name)
    secret = obtain_new_secret(
        invocation.home, name, no_passphrase=no_passphrase, file=passphrase_file
    )
    steward = create_steward(invocation.home, share, name, root, secret, SystemEntropy())
    value = {
        "name": name,
        "key": steward.identity.key,
        "network": steward.identity.network,
        "pinned": steward.pinned,
        "encrypted": secret is not None,
        "folder": steward.folder,
    }
    lines = [
        f"{name}:{steward.identity.key}",
        f"the key is in {steward.folder}" + ("" if secret else " (unencrypted)"),
        f"next, a steward runs: peer steward rotate --add {name}:{steward.identity.key}",
    ]
    if not steward.pinned:
        output.print_note(
            "the network was trusted on first use, unverified; compare the root fingerprint in "
            "`peer network show` with a steward's"
        )
    output.print_committed(invocation, value, lambda: lines)


@group.command(
    "protect",
    short_help="Protect your key, or change its passphrase.",
    examples=["peer steward protect", "peer steward protect --no-keychain"],
)
@click.option("--no-keychain", is_flag=True, help="Ask for a new passphrase, and use only that")
@click.option(
    "--new-passphrase-file",
    metavar="F",
    type=parse_path,
    help="File with the new passphrase; implies --no-keychain",
)
@passphrase_option
def protect_key(
    invocation: Invocation,
    no_keychain: bool,
    new_passphrase_file: str | None,
    passphrase_file: str | None,
) -> None:
    """Protect your steward key with the system's keychain, or else with a new passphrase.

    Backups and an offline root key keep their former protection.

    Note: The key itself does not change.
    """
    folder, identity = invocation.steward()
    option = "--new-passphrase-file"
    if passphrase_file is not None and not keys.read_protection(folder).has_passphrase:
        raise UsageError(f"the key has no passphrase yet; set one with {option} F")
    hold_signing_lock(folder, identity.name)
    ring = open_key_ring(invocation, passphrase_file)
    ring.unlock()
    entropy = SystemEntropy()
    if new_passphrase_file is not None:
        ring.protect(read_passphrase(new_passphrase_file), entropy)
    elif no_keychain:
        ring.protect(ask_new_passphrase(identity.name, "you gave --no-keychain", option), entropy)
    elif not ring.is_unlocked_by_keychain():
        ring.protect(obtain_default_secret(invocation.home, identity.name, option), entropy)
    protection = keys.read_protection(folder)
    lines = [f"the key of {identity.name} is {protection.describe()}"]
    if keys.has_backup(folder, identity.key):
        lines.append("backups are unchanged; replace them with `peer steward backup DIR`")
    value = {"steward": identity.name, "protection": protection.kind}
    output.print_committed(invocation, value, lambda: lines)


@group.command(
    "backup",
    short_help="Back up your steward key.",
    examples=["peer steward backup /media/usb"],
)
@click.argument("dir")
@passphrase_option
def back_up_key(invocation: Invocation, dir: str, passphrase_file: str | None) -> None:
    """Copy your steward key and the documents that you signed into DIR.

    DIR must be private, such as a removable drive.

    Note: An encrypted key stays encrypted. If the keychain protects it, you choose a passphrase for
    the backup, which also unlocks the key here when the keychain is unavailable. `peer doctor`
    reminds you until you have a backup.
    """
    folder, identity = invocation.steward()
    destination = parse_directory(dir)
    ring = open_key_ring(invocation, passphrase_file)
    if passphrase_file is not None:
        if not keys.is_key_encrypted(folder):
            raise UsageError("the key is not encrypted; run `peer steward protect` first")
        ring.unlock()  # The user expects this passphrase to open the copy.
    hold_signing_lock(folder, identity.name)
    make_key_portable(ring, identity.name, passphrase_file)
    copy = back_up_steward(folder, identity, destination)
    lines = [
        f"the key of {identity.name} was copied to {copy}",
        "keep the backup private; on a new machine, run `peer steward restore DIR`",
    ]
    output.print_committed(invocation, {"steward": identity.name, "copy": copy}, lambda: lines)


@group.command(
    "restore",
    short_help="Restore your steward key from a backup.",
    examples=[
        "peer steward restore /media/usb",
        "peer steward restore /media/usb --network /mnt/team",
    ],
)
@click.argument("dir")
def restore_key(invocation: Invocation, dir: str) -> None:
    """Install the steward key that `peer steward backup` copied into DIR.

    The key needs the backup's passphrase until you run `peer steward protect`.

    Note: Use --network if the shared folder has another path on this machine.
    """
    identity = restore_steward(invocation.home, parse_directory(dir), invocation.network)
    share = output.sanitize_line(quote_argument(identity.share))
    lines = [f"the key of {identity.name} was restored for the network in {share}"]
    if not list_identities(invocation.home, "peers", identity.name, errors=[]):
        lines.append(
            f"if your inbox was lost too: `peer join {share} --name {identity.name} --rekey`"
        )
    value = {"steward": identity.name, "share": identity.share}
    output.print_committed(invocation, value, lambda: lines)


@group.command(
    "rotate",
    examples=[
        "peer steward rotate --add ann:KEY --add bob:KEY",
        "peer steward rotate --remove bob",
        "peer steward rotate --new-key",
        "peer steward rotate --until 365d",
    ],
)
@click.option(
    "--add",
    "added",
    multiple=True,
    metavar="NAME:KEY",
    help="Add a steward or replace one's key, as printed by `peer steward create`; repeatable",
)
@click.option(
    "--remove", "removed", multiple=True, metavar="NAME", help="Remove a steward; repeatable"
)
@click.option("--new-key", is_flag=True, help="Replace your own steward key")
@click.option("--cluster-key", is_flag=True, help="Only replace the cluster's encryption key")
@click.option(
    "--until",
    metavar="TIME",
    help="How long the list of stewards (root) is valid, such as 365d, or never",
)
@root_key_option
@passphrase_option
def rotate_stewards(
    invocation: Invocation,
    *,
    added: tuple[str, ...],
    removed: tuple[str, ...],
    new_key: bool,
    cluster_key: bool,
    until: str | None,
    passphrase_file: str | None,
) -> None:
    """Change the stewards or your own key.

    Each steward signs alone, and only another steward can remove you. A removed key's approvals
    end.

    Note: This signs the next version of the root, the document that names the stewards. You sign
    the members, charters, halts, revocations and denials of a removed key again. Another steward's
    delegations end with their key. If the key was stolen, use `peer steward reset` instead.
    """
    changes_root = bool(added or removed or new_key or until)
    if cluster_key:
        if changes_root:
            raise UsageError("--cluster-key changes nothing else; remove the other options")
        roster = rotate_cluster_key(open_signing(invocation, passphrase_file))
        line = f"{roster.cluster} has a new key; peers use it from their next tick"
        result = {"cluster": roster.cluster, "roster": roster.version}
        output.print_committed(invocation, result, lambda: [line])
        return
    if not changes_root:
        raise UsageError("no change to the stewards was given; see `peer steward rotate --help`")
    change = RootChange(
        add=parse_steward_keys(added),
        remove=[parse_name(name) for name in removed],
        until=None if until is None else _parse_expiry(until),
    )
    ring = open_key_ring(invocation, passphrase_file)
    signing = open_signing_with_ring(invocation, ring)
    body = rotate_root(signing, ring, change, new_key=new_key)
    value = {
        "root": body.version,
        "stewards": [steward.name for steward in body.stewards],
    }
    summary = (
        f"root {body.version} (list of stewards) is now in effect; peers see it at their next tick"
    )
    output.print_committed(invocation, value, lambda: [summary])


def _parse_expiry(text: str) -> int:
    """Convert a lifetime to an expiry time in Unix milliseconds, or to 0 for "never"."""
    if text == "never":
        return 0
    return SystemClock().wall_ms() + parse_duration_ms(text, "--until")
