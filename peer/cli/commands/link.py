"""`peer link`: knowledge of another cluster comes here, and ours goes there."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.commands import schedule
from peer.cli.commands.join import warn_unverified_root
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_key_ring, open_signing, open_signing_with_ring, passphrase_option
from peer.core import settings
from peer.formatting import output
from soma_protocol.errors import NotFoundError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.gossip.status import LinkStatus
    from peer.stewards.keyring import KeyRing
    from peer.storage.paths import Identity

_PREVIEW_CHARS = 60


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer link add /mnt/plant/peers", "peer link list"),
)
@click.pass_context
@common_options
def command(invocation: Invocation, ctx: click.Context) -> None:
    """Link two clusters, so that knowledge and messages cross.

    A link is a peer of yours in each of the two, and a steward of each says yes. Without a command
    it lists your links.
    """
    if ctx.invoked_subcommand is None:
        _print_links(invocation)


@command.command(epilog=output.format_examples("peer link add /mnt/plant/peers --as gate"))
@click.argument("dir")
@click.option("--name", metavar="NAME", help="What your peer is called there  [default: cluster]")
@passphrase_option
@common_options
def add(invocation: Invocation, *, dir: str, name: str | None, passphrase_file: str | None) -> None:
    """Link your cluster with the one in DIR.

    Your agent joins there, and a steward of each cluster admits it: at once where the steward's key
    is in this home, else with the command that is printed. Where you have none but a steward's
    mailbox, which carries nothing, a peer for the link is made. New peers sync as often as yours
    does. Again does no harm.
    """
    from peer.api.identity import Locator
    from peer.gossip.status import create_link, list_link_statuses
    from peer.governance.pinning import format_root_fingerprint

    agents = Locator(
        home=invocation.home, network=invocation.network, name=invocation.name, environment={}
    )
    mine = agents.identity()  # also for a person, who else means the own mailbox
    joined = create_link(invocation.home, mine, parse_shared_folder(dir), name and parse_name(name))
    if joined.warning is not None:
        output.print_note(f"peer: {output.sanitize_line(joined.warning)}")
    if joined.admit is not None:
        warn_unverified_root(joined)
    clusters = {mine[1].cluster, joined.identity.cluster}

    def found() -> list[LinkStatus]:
        return [
            end
            for end in list_link_statuses(invocation.home)
            if {end.source, end.cluster} == clusters
        ]

    shares = {one.cluster: one.share for one in (mine[1], joined.identity)}
    roots = {
        one.cluster: format_root_fingerprint(one.network) for one in (mine[1], joined.identity)
    }
    rings: dict[str, KeyRing] = {}
    for end in found():
        if end.admit is not None or end.prove is not None:
            side = Invocation(
                home=invocation.home, network=shares[end.cluster], name=None, json=invocation.json
            )
            _admit_bridge(side, end, roots[end.source], rings, passphrase_file)
    done = found()
    syncs = [*_schedule_bridges(invocation, mine, done, shares)]
    write = f"to write to somebody there: `peer send NAME@{joined.identity.cluster} TEXT`"
    output.print_committed(invocation, done, lambda: [*_format_links(done), *syncs, write])


def _schedule_bridges(
    invocation: Invocation,
    local_peer: tuple[str, Identity],
    ends: list[LinkStatus],
    shares: dict[str, str],
) -> Iterator[str]:
    """Nothing crosses unless both ends sync: let them, as often as `mine`, or say how."""
    cron = (
        schedule.find_installed_scheduler(*local_peer)
        and settings.load_settings(local_peer[0], os.environ).schedule.cron
    )
    for end in ends:
        address = f"{end.carrier}@{end.cluster}"
        side = Invocation(
            home=invocation.home, network=shares[end.cluster], name=address, json=invocation.json
        )
        if not end.here or schedule.find_tick_runner(side):
            continue
        if cron and schedule.schedule_new_peer(invocation, side.identity()[1], cron):
            yield f"{address} syncs {schedule.describe_cron(cron)}"
        else:
            yield f"next, so that it syncs: peer schedule install --as {address}"


def _admit_bridge(
    side: Invocation,
    end: LinkStatus,
    root: str,
    rings: dict[str, KeyRing],
    passphrase_file: str | None,
) -> None:
    """Let a steward of this home say yes; where none can, the command for one is printed later.

    `root`: that of the other side. `rings`: the keys so far, by directory. One steward may have a
    say on both sides, and is asked for the passphrase once.
    """
    from peer.stewards.admission import admit_peer

    try:
        folder, _ = side.steward()
    except (NotFoundError, UsageError):
        return
    outer = click.get_current_context()
    try:
        # What signs holds a lock up to the end of its context, and the other side may need it.
        with click.Context(outer.command, parent=outer):
            if folder not in rings:
                rings[folder] = open_key_ring(side, passphrase_file)
            signing = open_signing_with_ring(side, rings[folder])
            signing.retry_on_conflict(
                lambda: admit_peer(
                    signing,
                    end.carrier,
                    None,
                    reuse=False,
                    confirm=lambda _: False,
                    link=end.source,
                    root=root,
                )
            )
    except SomaError as error:
        output.print_note(f"peer: {end.cluster}: {output.sanitize_line(str(error))}")


@command.command("list", epilog=output.format_examples("peer link list", "peer link list --json"))
@common_options
def list_(invocation: Invocation) -> None:
    """List your links, and what waits to cross."""
    _print_links(invocation)


def _print_links(invocation: Invocation) -> None:
    from peer.gossip.status import list_link_statuses

    found = list_link_statuses(invocation.home)
    output.print_result(
        invocation, found, lambda: [*_format_links(found), *_format_unused_bridges(invocation)]
    )


@command.command(epilog=output.format_examples("peer link remove plant.eu"))
@click.argument("cluster")
@passphrase_option
@common_options
def remove(invocation: Invocation, cluster: str, passphrase_file: str | None) -> None:
    """End the link with CLUSTER, as a steward.

    Nobody may carry between your cluster and that one any more. What came stays.
    """
    from peer.gossip.status import cancel_link_request
    from peer.stewards.admission import unlink_cluster

    signing = open_signing(invocation, passphrase_file)
    names, _ = signing.retry_on_conflict(lambda: unlink_cluster(signing, cluster))
    here = signing.identity.cluster
    if not cancel_link_request(invocation.home, here, cluster) and not names:
        raise NotFoundError(f"{here} has no link with {cluster}; `peer link` lists those it has")
    value = {"cluster": cluster, "carriers": names}
    said = f"nobody may carry between {cluster} and {here} any more"
    output.print_committed(invocation, value, lambda: [said, *_format_unused_bridges(invocation)])


def _format_unused_bridges(invocation: Invocation) -> Iterator[str]:
    """What to do about peers that a link has left over."""
    from peer.gossip.status import list_unused_bridges

    for address in list_unused_bridges(invocation.home):
        yield f"{address} joined for a link that is no more: peer leave --as {address}"


def _format_links(link_ends: list[LinkStatus]) -> Iterator[str]:
    from peer.core.text import format_minute

    if not link_ends:
        yield "No links; `peer link add DIR` links your cluster with the one in DIR"
    for end in link_ends:
        way = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.carrier}"
        if end.fault is not None:
            since = f" since {format_minute(end.away)}" if end.away else ""
            yield output.dim(f"{end.cluster} is away{since} ({output.sanitize_line(end.fault)})")
        if end.admit is not None:
            yield f"{way} may not carry yet; a steward of {end.cluster}: {end.admit}"
            continue
        others = f"; also {', '.join(end.others)}" if end.others else ""
        if not end.here:
            yield f"{way} may carry, from another home{others}"
            continue
        if not end.carries:
            known = any((one.source, one.cluster) == (end.cluster, end.source) for one in link_ends)
            make = "" if known else ": `peer link add DIR` makes it"
            yield f"{way} waits for its other end in {end.source}{make}"
            continue
        last = (
            "no knowledge yet" if end.last is None else f"knowledge last {format_minute(end.last)}"
        )
        yield f"{way} carries: {last}, room for {end.left:,} this week{others}"
        for one in end.waiting:
            until = format_minute(one["until"])
            text = output.sanitize_line(one["text"] or one["kind"] or "")[:_PREVIEW_CHARS]
            yield f"  {one['id'][: output.ID_CHARS]} waits until {until}, {one['because']}: {text}"
        if end.more:
            yield output.dim(f"  and {end.more:,} more")
        if end.prove is not None:
            yield f"  messages and receipts from {end.source} are refused; a steward: {end.prove}"
        if end.judge is not None:
            yield f"  to vouch for one, so that it goes sooner: {end.judge}"
