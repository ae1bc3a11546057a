"""`peer steward reset` and `peer steward offline`: recover from, and prepare for, a stolen key."""

from __future__ import annotations

import re
import sys

import click

from peer.home.agent_facts import find_host_folder
from peer.home.storage.paths import list_identities
from peer.home.validation import parse_scope
from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.commands.steward import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.signing import (
    make_key_portable,
    open_key_ring,
    open_signing_with_ring,
    passphrase_option,
    print_signing_preview,
    root_key_option,
)
from peer.interfaces.formatting import output
from peer.membership.stewards.reset import ResetPlan, draft_reset, sign_reset
from peer.membership.stewards.steward_keys import adopt_next_key, move_root_key_offline
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol.errors import HumanNeededError, UsageError


@group.command(
    "reset",
    short_help="Replace all stewards after a key was stolen.",
    examples=[
        "peer steward reset --root-key /media/stick",
        "peer steward reset --root-key /media/stick --drop mallory --charter 3",
    ],
)
@click.option(
    "--drop", multiple=True, metavar="NAME", help="Leave out a member or a cluster; repeatable"
)
@click.option(
    "--charter",
    "charters",
    multiple=True,
    metavar="[SCOPE=]N",
    help="Return to version N of a charter, or drop its content with 0; repeatable",
)
@click.option("--resume", is_flag=True, help="Leave out the halts and vetoes")
@click.option("--confirm", metavar="ID", help="Sign the plan that an earlier run showed")
@root_key_option
@passphrase_option
def reset_stewards(
    invocation: Invocation,
    *,
    drop: tuple[str, ...],
    charters: tuple[str, ...],
    resume: bool,
    confirm: str | None,
    passphrase_file: str | None,
) -> None:
    """Void everything that stewards have signed, and become the only steward, with a new key.

    The members, charters, halts and vetoes in effect are signed again, including a thief's unless
    the options remove them. Invitations, pools and approvals end. A thief who has a root key and
    acts first cannot be stopped.

    Note: You confirm the result first. Each cluster gets a new encryption key. A reset needs a root
    key; see `peer steward offline`.
    """
    versions = dict(map(_parse_charter_version, charters))
    ring = open_key_ring(invocation, passphrase_file)
    # The thief may have damaged the shared folder.
    signing = open_signing_with_ring(invocation, ring, allow_offline=True)
    signing.require_root_role(signing.load_catalog().trust, "sign a reset")
    plan = draft_reset(signing, drop, versions, resume=resume)
    _confirm_plan(plan, confirm)
    root = sign_reset(signing, plan, ring.generate_next_key(signing.entropy))
    adopt_next_key(signing, ring, root)
    catalog = signing.load_catalog()
    fingerprint = format_root_fingerprint(catalog.trust.hash)
    identities = list_identities(invocation.home, "peers", errors=[])  # Whatever their network.
    # Agents go last, because replacing the stolen key of their host revokes them.
    identities.sort(key=lambda entry: (bool(find_host_folder(entry[0])), entry[1].address))
    local_peers = list(dict.fromkeys(identity.address for _, identity in identities))
    value = {
        "root": fingerprint,
        "root_version": root.version,
        "unread_clusters": plan.list_unread_clusters(),
        "unconfirmed_members": plan.list_unconfirmed_members(),
        "unreachable": sorted(signing.unreachable_locations),
        "exposed_peers": local_peers,
    }
    when = "once the shared folder works again" if signing.is_offline else "at their next tick"
    lines = [
        f"the reset is signed; peers apply it {when}",
        f"the root fingerprint is now {fingerprint}",
    ]
    if local_peers:
        lines.append(
            "a thief who copied this home can still act as its peers; replace and admit their "
            "keys one at a time, in this order:"
        )
        lines += [f"  peer join --rekey --compromised --as {address}" for address in local_peers]
    if catalog.effective.halts:
        lines.append("a halt or pause is still in effect; lift it with `peer resume`")
    output.print_committed(invocation, value, lambda: lines)


def _parse_charter_version(text: str) -> tuple[str, int]:
    """Parse `N` or `SCOPE=N` into a scope and a version."""
    scope, _, version = text.rpartition("=")
    if not re.fullmatch("[0-9]{1,16}", version):
        raise UsageError(f"invalid charter version {text[:80]!r}", "use a form such as 3 or lab=3")
    return parse_scope(scope or "*"), int(version)


def _confirm_plan(plan: ResetPlan, confirmed_id: str | None) -> None:
    """Show a plan, and raise HumanNeededError unless the user has confirmed exactly this one."""
    for lines in plan.describe():
        print_signing_preview(lines, heading="after the reset:")
    for cluster in plan.list_unread_clusters():
        output.print_warning(
            f"this home cannot read the shared folder of {cluster}, so its list of members may be "
            "out of date, and their encryption keys may be the thief's; join or repair that "
            "folder before the reset"
        )
    for address in plan.list_unconfirmed_members():
        name = address.partition("@")[0]
        output.print_warning(
            f"a key of {address} will receive nothing, because the shared folder has no card for "
            f"it; if it is genuine, run `peer join DIR --name {name}` on its machine before the "
            f"reset, or later and then `peer member admit {name}` here"
        )
    if confirmed_id == plan.id:
        return
    if confirmed_id is not None:
        output.print_warning("this is not the plan that you confirmed; review it again")
    output.print_note("remove the thief's changes with --drop NAME and --charter N")
    output.print_note("also drop the members of a stolen machine, and any with an unknown key")
    if not (is_terminal(sys.stdin) and click.confirm("Sign this reset?", default=None, err=True)):
        raise HumanNeededError(
            "nothing was signed", f"to sign this plan, repeat the command with --confirm {plan.id}"
        )


@group.command(
    "offline",
    short_help="Move your root key off this machine.",
    examples=[
        "peer steward offline /media/stick",
        "peer steward offline /media/stick --passphrase-file F",
    ],
)
@click.argument("dir")
@passphrase_option
def move_key_offline(invocation: Invocation, dir: str, passphrase_file: str | None) -> None:
    """Move your root key into DIR, and keep a new key here for daily use.

    Changing the stewards, moving the network and a reset then need --root-key DIR.

    Note: If this machine is stolen, `peer steward reset` can undo the thief's work. Both keys have
    your current passphrase. If the keychain protects your key, you choose one now.
    """
    destination = parse_directory(dir)
    folder, identity = invocation.steward()
    ring = open_key_ring(invocation, passphrase_file)
    signing = open_signing_with_ring(invocation, ring)
    make_key_portable(ring, identity.name, passphrase_file)
    copy = move_root_key_offline(signing, ring, folder, destination)
    lines = [
        f"the root key is now in {copy}",
        "copy it to a second drive, and keep both away from this machine",
        "earlier backups of this home also contain it",
        f"after a theft, run: peer steward reset --root-key {quote_argument(dir)}",
    ]
    value = {"steward": identity.name, "copy": copy, "daily_key": signing.identity.key}
    output.print_committed(invocation, value, lambda: lines)
