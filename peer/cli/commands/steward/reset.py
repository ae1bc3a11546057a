"""`peer steward reset` and `peer steward offline`: recover from, and prepare for, a stolen key."""

from __future__ import annotations

import sys
from collections.abc import Collection
from contextlib import suppress
from typing import Any

import click

from peer.cli.arguments import parse_age_ms, parse_directory, parse_timestamp_ms
from peer.cli.commands.steward import group
from peer.cli.invocation import Invocation
from peer.cli.signing import (
    make_key_portable,
    open_key_ring,
    open_signing_with_ring,
    passphrase_option,
    print_signing_preview,
    root_key_option,
)
from peer.core.clock import SystemClock
from peer.core.text import format_count, format_timestamp
from peer.formatting import output
from peer.governance.pinning import format_root_fingerprint
from peer.platform.shell import quote_argument
from peer.platform.terminal import is_terminal
from peer.stewards.delegation import RootChange
from peer.stewards.reset.changes import Change
from peer.stewards.reset.evidence import collect_evidence
from peer.stewards.reset.plan import ResetPlan, resolve_steward_keys, select_changes, sign_reset
from peer.stewards.signing import SigningSession
from peer.stewards.steward_keys import adopt_next_key, move_root_key_offline
from peer.storage.paths import list_identities
from soma_protocol.errors import HumanNeededError, UsageError


@group.command(
    "reset",
    short_help="Undo everything that was signed with a stolen key.",
    examples=[
        "peer steward reset ann --since 2d --dry-run",
        "peer steward reset ann --since 2d --drop all --keep bob",
        "peer steward reset kay --root-key /media/stick",
    ],
)
@click.argument("names", metavar="WHO...", nargs=-1, required=True)
@click.option(
    "--since",
    metavar="TIME",
    help="Earliest time of the theft, such as 2d (ago) or 2026-11-30T12:00Z; "
    "by default, the key's first use outside this home",
)
@click.option("--keep", multiple=True, metavar="ID", help="Keep this change; repeatable")
@click.option(
    "--drop",
    multiple=True,
    metavar="ID",
    help="Drop this change, or `all` that are not kept; repeatable",
)
@click.option("--dry-run", is_flag=True, help="List the changes and their ids, and sign nothing")
@root_key_option
@passphrase_option
def reset_stewards(
    invocation: Invocation,
    *,
    names: tuple[str, ...],
    since: str | None,
    keep: tuple[str, ...],
    drop: tuple[str, ...],
    dry_run: bool,
    passphrase_file: str | None,
) -> None:
    """Revoke the stolen key of the steward WHO, and return to the state before the theft.

    You sign one root that lists the documents which stay valid. All others become void. Each change
    that this home first saw after the theft needs a decision, whatever its signer. A terminal asks
    about each. Otherwise halts, denials and revocations stay unless you --drop them, and everything
    else is dropped unless you --keep it.

    If WHO is you, you get a new key. A reset needs a root key, and cannot stop a thief who has
    one too; see `peer steward offline`.
    """
    since_ms = None if since is None else _parse_past_time_ms(since)
    change = RootChange()
    ring = open_key_ring(invocation, passphrase_file)
    # The thief may have moved the network to a folder that no longer works.
    signing = open_signing_with_ring(invocation, ring, read_only=dry_run, allow_offline=True)
    is_interactive = is_terminal(sys.stdin) and not dry_run
    with collect_evidence(signing) as evidence:
        if not dry_run:
            signing.require_root_role(evidence.catalog.trust, "sign a reset")
        stolen = {key for name in names for key in resolve_steward_keys(evidence.catalog, name)}
        plan = ResetPlan(signing, evidence, stolen, since_ms)
        _print_review_period(plan)
        kept = select_changes(
            plan.changes, keep, drop, _ask_about_change if is_interactive else None
        )
        value = _report_plan(signing, plan, kept, show_details=not is_interactive)
        value["limited_by_root"] = evidence.find_limiting_reset(stolen, since_ms)
        if value["limited_by_root"]:
            output.print_note(
                f"peer: everything that the reset in root {value['limited_by_root']} kept stays, "
                "and may be the thief's; check it with `peer network show`"
            )
        if dry_run:
            lines = ["nothing was signed"]
            if plan.changes:
                lines.insert(0, "adjust this with --keep ID and --drop ID; a signed reset is final")
            output.print_result(invocation, value, lambda: lines)
            return
        if is_interactive and not click.confirm("Sign this reset?", default=None, err=True):
            raise HumanNeededError(
                "nothing was signed", "run the command again to choose differently"
            )
        new_signer = (
            ring.ensure_recovery_key(signing.entropy) if signing.identity.key in stolen else None
        )
        root = sign_reset(signing, plan, kept, change, new_signer)
    adopt_next_key(signing, ring, root)
    catalog = signing.load_catalog()
    fingerprint = format_root_fingerprint(catalog.trust.hash)
    value |= {
        "root": fingerprint,
        "root_version": root.version,
        "unreachable": sorted(signing.unreachable_locations),
        "exposed_peers": _list_local_addresses(invocation.home) if new_signer else [],
    }
    when = "once the shared folder works again" if signing.is_offline else "at their next tick"
    lines = [
        f"the reset is signed; peers apply it {when}",
        f"the root fingerprint is now {fingerprint}",
    ]
    if catalog.effective.halts:
        lines.append("a halt or pause was kept; lift it with `peer resume`")
    if exposed := value["exposed_peers"]:
        lines.append("a thief who copied this home can still act as its peers; replace their keys:")
        lines += [f"  peer member rekey --compromised --as {address}" for address in exposed]
    output.print_committed(invocation, value, lambda: lines)


def _list_local_addresses(home: str) -> list[str]:
    """Return the addresses of all peers whose keys are in a home, whatever their network."""
    return sorted({identity.address for _, identity in list_identities(home, "peers", errors=[])})


def _parse_past_time_ms(text: str) -> int:
    """Convert an age or a past date to Unix milliseconds."""
    now_ms = SystemClock().wall_ms()
    with suppress(UsageError):
        return now_ms - parse_age_ms(text)
    time_ms = parse_timestamp_ms(text, "--since")
    if time_ms > now_ms:
        raise UsageError(
            f"--since {text} is in the future", "give an age such as 2d, or a time in UTC"
        )
    return time_ms


def _print_review_period(plan: ResetPlan) -> None:
    """Print the number of changes, and any earlier reset, whose command may have been killed."""
    if reset_ms := plan.evidence.get_generation_start_ms():
        output.print_note(
            f"an earlier reset is in effect, first seen at {format_timestamp(reset_ms)}"
        )
    output.print_note(
        f"{format_count(len(plan.changes), 'change')} first seen since "
        f"{format_timestamp(plan.cut_ms)}"
    )


def _ask_about_change(change: Change) -> bool:
    """Show a change and ask whether to keep it, accepting no default."""
    print_signing_preview(list(change.lines), heading=f"{change.id}:")
    return click.confirm("Keep this change?", default=None, err=True)


def _report_plan(
    signing: SigningSession, plan: ResetPlan, kept: Collection[str], *, show_details: bool
) -> dict[str, Any]:
    """Print the decisions and the limits of a reset on stderr, and return them for `--json`."""
    for change in plan.changes:
        heading = f"{'keep' if change.id in kept else 'drop'} {change.id}"
        print_signing_preview(list(change.lines if show_details else change.lines[:1]), heading)
    for cluster in plan.list_unread_clusters():
        output.print_note(
            f"peer: this home cannot read the shared folder of {cluster}, so documents that exist "
            "only there become void; to review them, join or repair that folder before the reset"
        )
    return {
        "since": format_timestamp(plan.cut_ms),
        "changes": [
            {"id": change.id, "kept": change.id in kept, "lines": list(change.lines)}
            for change in plan.changes
        ],
        "unread_clusters": plan.list_unread_clusters(),
    }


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

    The root delegates every role to the daily key except changing the stewards, moving the network
    and signing a reset. Pass --root-key DIR to those commands. If this machine is stolen, `peer
    steward reset` can then undo the thief's work. Both keys have your current passphrase. If the
    keychain protects your key, you choose one now.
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
        f"after a theft, run: peer steward reset {identity.name} --root-key {quote_argument(dir)}",
    ]
    value = {"steward": identity.name, "copy": copy, "daily_key": signing.identity.key}
    output.print_committed(invocation, value, lambda: lines)
