"""`peer join`: create a peer in this home and ask to be admitted."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress

import click

from peer.home.clock import SystemClock, SystemEntropy
from peer.home.schedule import describe_schedule
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.invitation_code import CODE_OPTION, can_ask_for_code, read_code
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import print_git_notes, warn_unverified_root
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.cli.scheduling import (
    EVERY_OPTION,
    schedule_and_tick,
    schedule_new_peer,
    select_identity,
)
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.membership.join import JoinResult, join_by_code, join_network, request_new_key
from peer.membership.pending_join import check_join
from peer.service.scheduling.install import remove_schedule
from peer.trust.governance.ticket_codes import is_code
from soma_protocol import wire
from soma_protocol.errors import HomeError, ShareError, UsageError, WrongShareError
from soma_protocol.records import replace
from soma_registry.layout import MARKER

_ADMIT_STEP = "next, on the machine that admits members:"


@click.command(
    cls=PeerCommand,
    examples=[
        "peer join --code CODE",
        "peer join /mnt/team/peers --name core",
        "peer join DIR --name core --fingerprint abcde-fghi-jklm-nopqr-stuv-wxyz",
        "peer join --rekey --compromised",
    ],
)
@click.argument("dir", required=False)
@click.option("--name", metavar="NAME", help="Name of the peer: a-z, 0-9 and -")
@click.option(
    "--fingerprint",
    "root",
    metavar="FP",
    help="Fingerprint of the network, from `peer network show`",
)
@CODE_OPTION
@EVERY_OPTION
@click.option("--rekey", is_flag=True, help="Ask to be admitted again, with a new key")
@click.option("--compromised", is_flag=True, help="With --rekey: the old key may have been stolen")
def command(
    invocation: Invocation,
    *,
    dir: str | None,
    name: str | None,
    root: str | None,
    code: str | None,
    every: str | None,
    rekey: bool,
    compromised: bool,
) -> None:
    """Add a peer on this machine and ask to be admitted to the network in DIR.

    DIR is a folder, a git URL or a NATS URL. Without --fingerprint or a code, the network is
    trusted on first use. Joining again keeps the key and updates DIR. Syncs are scheduled only with
    a code, for a lost home, or by --every. For --rekey after the home and its key are gone, give
    DIR and --name too.

    Note: Without --name, a terminal asks for a code. With a code, DIR defaults to the current
    folder, and the inviter's machine admits the peer: within seconds while it is on, and otherwise
    later by itself. After --rekey, the old key stays in use until the new one is admitted.
    """
    if rekey and not (dir or name or root or code or every):
        _rekey(invocation, is_compromised=compromised)
        return
    if compromised:
        raise UsageError("--compromised needs the old key", "run `peer join --rekey --compromised`")
    if dir is not None and is_code(dir):
        raise UsageError(
            f"the argument is an invitation code, not a folder; use `peer join --code {dir}`"
        )
    if code is None and not (name or invocation.name or root or rekey) and can_ask_for_code():
        code = "-"
    if code is not None:
        if name or root or rekey:
            raise UsageError("--code sets the name and network; remove the other options")
        share = parse_shared_folder(dir or invocation.network or _require_current_network())
        _join_by_code(invocation, share, code, every)
        return
    dir = dir or invocation.network
    name = name or invocation.name
    if dir is None or name is None:
        raise UsageError(
            "the shared folder and a peer name are required: `peer join DIR --name NAME`"
        )
    share = parse_shared_folder(dir)
    name = parse_name(name)

    joined = join_network(
        invocation.home, share, name, root, SystemClock(), SystemEntropy(), rekey=rekey
    )
    print_git_notes(joined.identity.share)
    output.print_warning(joined.warning)
    if not joined.pinned:
        warn_unverified_root(joined)
    cron = schedule_new_peer(invocation, joined.identity, every) if every or rekey else None
    output.print_committed(
        invocation, _join_to_json(joined) | {"every": cron}, lambda: _format_join(joined, cron)
    )


def _rekey(invocation: Invocation, *, is_compromised: bool) -> None:
    """Request a new key for a peer of this home."""
    result = request_new_key(invocation.open_context(), is_compromised=is_compromised)
    option = "--compromised" if is_compromised else "--rekey"
    admit_command = f"peer member admit {result.name} {option} --fingerprint {result.fingerprint}"
    verb = "already requested" if result.already_requested else "requested"
    lines = [
        f"{output.bold(result.name)} {verb} a new key  {result.fingerprint}",
        f"  until the new key is admitted, the peer uses the old key {result.old_fingerprint}",
        f"{_ADMIT_STEP} {admit_command}",
        f"then: peer tick --as {result.name}",
    ]
    output.print_committed(
        invocation, wire.dump(result) | {"admit_command": admit_command}, lines.copy
    )


def _require_current_network() -> str:
    """Return the current directory, or raise WrongShareError if it is not a shared folder."""
    if not os.path.lexists(MARKER):
        raise WrongShareError(
            "the current directory is not the shared folder",
            "run `peer join DIR --code CODE`, where DIR is this machine's path to the folder that "
            "was passed to `peer init`",
        )
    return os.curdir


def _join_by_code(invocation: Invocation, share: str, code: str, every: str | None) -> None:
    """Join with an invitation code, schedule the peer and run its first tick."""
    text = read_code(code)
    with Progress() as progress:
        joined = join_by_code(
            invocation.home,
            share,
            text,
            SystemClock(),
            SystemEntropy(),
            progress.update,
            on_discard=remove_schedule,
        )
    print_git_notes(joined.identity.share)
    output.print_warning(joined.warning)
    cron = schedule_and_tick(invocation, joined.identity, every)
    # The first tick has reported these errors. It may also have seen the admitter's decision.
    with (
        suppress(HomeError, ShareError, UsageError),
        select_identity(invocation, joined.identity).open_peer() as peer,
    ):
        joined = replace(joined, pending=check_join(peer.local))
    value = _join_to_json(joined) | {"every": cron}
    output.print_committed(invocation, value, lambda: _format_join(joined, cron))


def _join_to_json(joined: JoinResult) -> dict[str, object]:
    identity = joined.identity
    return {
        "name": identity.name,
        "address": identity.address,
        "fingerprint": joined.fingerprint,
        "network": identity.network,
        "root": joined.root,
        "pinned": joined.pinned,
        "admitted": joined.admit_command is None and joined.pending is None,
        "waiting_for": joined.pending and joined.pending.admitter,
        "admit_command": joined.admit_command,
        "share": identity.share,
    }


def _format_join(joined: JoinResult, cron: str | None) -> Iterator[str]:
    """Yield the new peer's membership state and the next step."""
    name = joined.identity.name
    if joined.admit_command is None:
        if joined.pending is None:
            schedule = f", and syncs {describe_schedule(cron)}" if cron else ""
            yield f"{output.bold(name)} is a member of {joined.identity.cluster}{schedule}"
        elif cron:
            yield joined.pending.text
            yield f"it then joins by itself, and syncs {describe_schedule(cron)}"
        else:
            yield joined.pending.text
            yield "after that, any command here completes the join, such as `peer status`"
        if joined.pending is None:
            yield f"next: peer inbox --as {name}"
        yield "to start the background service, and to check this machine: peer setup"
    else:
        # Without a code, the steward must compare this fingerprint.
        yield f"{output.bold(joined.identity.address)}  {joined.fingerprint}"
        if cron:
            yield f"syncs {describe_schedule(cron)} once the peer is admitted"
            yield "to run agents here after that: `peer setup`"
        yield f"{_ADMIT_STEP} {joined.admit_command}"
