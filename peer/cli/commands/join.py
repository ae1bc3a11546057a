"""`peer join`: make a peer of this home."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.commands import schedule
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.integrations.agents.catalog import AGENTS
from peer.storage.paths import list_identities
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.membership.join import JoinResult


@click.command(
    epilog=output.format_examples(
        "peer join /mnt/team/soma_network --name core",
        "peer join DIR --name core --root abcde-fghi-jklm-nopqr-stuv-wxyz",
        "peer join --code CODE",
        "peer join --code CODE --every 1h",
    )
)
@click.argument("dir", required=False)
@click.option("--name", metavar="NAME", help="What the peer is called: a-z, 0-9 and -")
@click.option("--root", metavar="FP", help="Fingerprint of the network, as a steward told you")
@click.option("--code", metavar="CODE", help="What `peer invite` printed; - reads it from stdin")
@schedule.EVERY_OPTION
@click.option("--rekey", is_flag=True, help="NAME lost its home, and needs a new key")
@common_options
def command(
    invocation: Invocation,
    *,
    dir: str | None,
    name: str | None,
    root: str | None,
    code: str | None,
    every: str | None,
    rekey: bool,
) -> None:
    """Add a peer on this machine, and ask to be admitted to the network in DIR.

    With --root only that network is accepted; without it, the one in DIR is trusted on first use.
    Joining again does no harm: it keeps the key, and tells the peer where DIR is now.

    With --code the peer is a member at once. DIR is then the folder that you are in unless you name
    another one. The code is good for one machine. Only with --code, --rekey or --every this machine
    lets the peer sync by itself.
    """
    if code is not None:
        if name or root or rekey:
            raise UsageError("--code says the name and the network; leave out the other options")
        _join_by_code(
            invocation, parse_shared_folder(dir or invocation.network or "."), code, every
        )
        return
    if dir is not None and _is_invitation_code(dir):
        raise UsageError(f"that is a code, and no folder: `peer join --code {dir}`")
    dir = dir or invocation.network
    name = name or invocation.name
    if dir is None or name is None:
        raise UsageError("name the shared folder and the peer: `peer join DIR --name NAME`")
    share = parse_shared_folder(dir)
    name = parse_name(name)

    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import join_network

    joined = join_network(
        invocation.home, share, name, root, SystemClock(), SystemEntropy(), rekey=rekey
    )
    if joined.warning is not None:
        output.print_note(f"peer: {output.sanitize_line(joined.warning)}")
    if not joined.pinned:
        warn_unverified_root(joined)
    syncs = (
        schedule.schedule_new_peer(invocation, joined.identity, every) if every or rekey else None
    )
    output.print_committed(
        invocation, _join_to_json(joined) | {"every": syncs}, lambda: _format_join(joined, syncs)
    )


def warn_unverified_root(joined: JoinResult) -> None:
    """Where nobody vouched for the network. The command is typed elsewhere, and stays as it is."""
    output.print_line(
        "peer: the network is trusted as it was found; ask its steward whether"
        f" `peer network show` has the root {joined.root}",
        err=True,
    )


def _is_invitation_code(text: str) -> bool:
    from peer.stewards.invitations import parse_code

    with suppress(UsageError):
        return bool(parse_code(text))
    return False


def _join_by_code(invocation: Invocation, share: str, code: str, every: str | None) -> None:
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import join_by_code

    text = sys.stdin.readline() if code == "-" else code
    joined = join_by_code(invocation.home, share, text, SystemClock(), SystemEntropy())
    if joined.warning is not None:
        output.print_note(f"peer: {output.sanitize_line(joined.warning)}")
    syncs = schedule.schedule_and_tick(invocation, joined.identity, every)
    value = _join_to_json(joined) | {"every": syncs}
    output.print_committed(
        invocation,
        value,
        lambda: _format_join(joined, syncs, _find_link_options(invocation.home, joined)),
    )


def _find_link_options(home: str, joined: JoinResult) -> str | None:
    """The options that name the peer with which an invitation links who joined; None: nobody."""
    boxes = {(one.name, one.network) for _, one in list_identities(home, "stewards", errors=[])}
    mine = [
        one for _, one in list_identities(home, "peers", errors=[]) if one.cluster in joined.links
    ]
    agent = next((one for one in mine if (one.name, one.network) not in boxes), None)
    if agent is not None:
        return f"--as {agent.name}"
    return f"--network {quote(mine[0].share)}" if mine else None


def _join_to_json(joined: JoinResult) -> dict[str, object]:
    identity = joined.identity
    return {
        "name": identity.name,
        "address": identity.address,
        "fingerprint": joined.fingerprint,
        "network": identity.network,
        "root": joined.root,
        "pinned": joined.pinned,
        "admitted": joined.admit is None,
        "admit": joined.admit,
        "share": identity.share,
    }


def _format_join(
    joined: JoinResult, cron: str | None = None, link_options: str | None = None
) -> Iterator[str]:
    name = joined.identity.name
    yield f"{output.bold(joined.identity.address)}  {joined.fingerprint}"
    if joined.admit is None:
        yield "is a member" + (f", and syncs {schedule.describe_cron(cron)}" if cron else "")
        agent = f" {name}" if name in {one.name for one in AGENTS} else ""  # else it may take any
        if link_options is not None:
            share = quote(joined.identity.share)
            yield f"next, to link the clusters: peer link add {share} {link_options}"
        else:
            yield f"next: peer inbox --as {name} · to plug in an agent: peer connect{agent}"
    else:
        if cron:
            yield f"syncs {schedule.describe_cron(cron)} once it is admitted"
        yield f"next, a steward: {joined.admit}"
