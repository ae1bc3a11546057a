"""`peer link`: manage the links over which clusters gossip knowledge and route messages."""

from __future__ import annotations

import os
from collections.abc import Iterator

import click

from peer.api.identity import Locator
from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.invocation import Invocation
from peer.cli.networks import warn_unverified_root
from peer.cli.options import common_options
from peer.cli.scheduling import schedule_new_peer
from peer.cli.signing import open_key_ring, open_signing, open_signing_with_ring, passphrase_option
from peer.core import settings
from peer.core.text import format_minute
from peer.formatting import output
from peer.gossip.status import (
    LinkStatus,
    cancel_link_request,
    create_link,
    list_link_statuses,
    list_unused_bridges,
)
from peer.governance.pinning import format_root_fingerprint
from peer.scheduling.install import (
    describe_cron,
    find_installed_scheduler,
    find_tick_runner,
)
from peer.stewards.admission import admit_peer, unlink_cluster
from peer.stewards.keyring import KeyRing
from peer.storage.paths import Identity
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_PREVIEW_CHARS = 60


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer link add /mnt/plant/peers", "peer link list"),
)
@click.pass_context
@common_options
def command(invocation: Invocation, ctx: click.Context) -> None:
    """Link two clusters, so that they exchange knowledge and messages.

    A link consists of one of your peers in each cluster, acting as a bridge. A steward of each
    cluster must admit it. Without a subcommand, list your links.
    """
    if ctx.invoked_subcommand is None:
        _print_links(invocation)


@command.command("add", epilog=output.format_examples("peer link add /mnt/plant/peers --as gate"))
@click.argument("dir")
@click.option("--name", metavar="NAME", help="Your peer's name in that cluster  [default: cluster]")
@passphrase_option
@common_options
def add_link(
    invocation: Invocation, *, dir: str, name: str | None, passphrase_file: str | None
) -> None:
    """Link your cluster with the one in DIR.

    Your agent joins that cluster, and a steward of each cluster admits it as a bridge. This happens
    at once if the steward's key is in this home; otherwise the command for the steward is printed.
    If you have only a steward's mailbox, which cannot be a bridge, a new peer is created. New peers
    sync as often as yours does. Repeating the command is safe.
    """
    agent_locator = Locator(
        home=invocation.home, network=invocation.network, name=invocation.name, environment={}
    )
    local_peer = (
        agent_locator.identity()
    )  # Unlike `invocation`, this prefers an agent to the user's mailbox.
    joined = create_link(
        invocation.home, local_peer, parse_shared_folder(dir), name and parse_name(name)
    )
    if joined.warning is not None:
        output.print_note(f"peer: {output.sanitize_line(joined.warning)}")
    if joined.admit is not None:
        warn_unverified_root(joined)
    clusters = {local_peer[1].cluster, joined.identity.cluster}

    def list_link_ends() -> list[LinkStatus]:
        return [
            end
            for end in list_link_statuses(invocation.home)
            if {end.source, end.cluster} == clusters
        ]

    shares = {identity.cluster: identity.share for identity in (local_peer[1], joined.identity)}
    roots = {
        identity.cluster: format_root_fingerprint(identity.network)
        for identity in (local_peer[1], joined.identity)
    }
    rings: dict[str, KeyRing] = {}
    for end in list_link_ends():
        if end.admit is not None or end.prove is not None:
            side = Invocation(
                home=invocation.home, network=shares[end.cluster], name=None, json=invocation.json
            )
            _admit_bridge(side, end, roots[end.source], rings, passphrase_file)
    ends = list_link_ends()
    schedule_notes = [*_schedule_bridges(invocation, local_peer, ends, shares)]
    send_hint = (
        f"to message a peer in that cluster: `peer send NAME@{joined.identity.cluster} TEXT`"
    )
    output.print_committed(
        invocation, ends, lambda: [*_format_links(ends), *schedule_notes, send_hint]
    )


def _schedule_bridges(
    invocation: Invocation,
    local_peer: tuple[str, Identity],
    ends: list[LinkStatus],
    shares: dict[str, str],
) -> Iterator[str]:
    """Schedule both bridges like the local peer, and yield the outcome or the next step."""
    cron = (
        find_installed_scheduler(*local_peer)
        and settings.load_settings(local_peer[0], os.environ).schedule.cron
    )
    for end in ends:
        address = f"{end.carrier}@{end.cluster}"
        side = Invocation(
            home=invocation.home, network=shares[end.cluster], name=address, json=invocation.json
        )
        if not end.here or find_tick_runner(*side.identity()):
            continue
        if cron and schedule_new_peer(invocation, side.identity()[1], cron):
            yield f"{address} syncs {describe_cron(cron)}"
        else:
            yield f"next, schedule its syncs: peer schedule install --as {address}"


def _admit_bridge(
    side: Invocation,
    end: LinkStatus,
    root: str,
    rings: dict[str, KeyRing],
    passphrase_file: str | None,
) -> None:
    """Admit a bridge if this home has the key of a steward of its cluster.

    Args:
        side: Selects the cluster that admits the bridge.
        end: The link end to admit.
        root: The root fingerprint of the other cluster.
        rings: Key rings by steward directory, so that a steward of both clusters is prompted once.
        passphrase_file: A file with the steward's passphrase.
    """
    try:
        folder, _ = side.steward()
    except (NotFoundError, UsageError):
        return
    parent_context = click.get_current_context()
    try:
        # A session holds the signing lock until its context closes, and the other side may need it.
        with click.Context(parent_context.command, parent=parent_context):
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
def list_links(invocation: Invocation) -> None:
    """List your links and the items that are waiting to be forwarded."""
    _print_links(invocation)


def _print_links(invocation: Invocation) -> None:

    ends = list_link_statuses(invocation.home)
    output.print_result(
        invocation, ends, lambda: [*_format_links(ends), *_format_unused_bridges(invocation)]
    )


@command.command("remove", epilog=output.format_examples("peer link remove plant.eu"))
@click.argument("cluster")
@passphrase_option
@common_options
def remove_link(invocation: Invocation, cluster: str, passphrase_file: str | None) -> None:
    """Remove the link with CLUSTER, as a steward.

    No bridge may forward between the two clusters afterwards. Items already received are kept.
    """
    signing = open_signing(invocation, passphrase_file)
    names, _ = signing.retry_on_conflict(lambda: unlink_cluster(signing, cluster))
    local_cluster = signing.identity.cluster
    if not cancel_link_request(invocation.home, local_cluster, cluster) and not names:
        raise NotFoundError(
            f"{local_cluster} has no link with {cluster}; run `peer link` to list its links"
        )
    value = {"cluster": cluster, "carriers": names}
    summary = f"forwarding between {cluster} and {local_cluster} is no longer allowed"
    output.print_committed(
        invocation, value, lambda: [summary, *_format_unused_bridges(invocation)]
    )


def _format_unused_bridges(invocation: Invocation) -> Iterator[str]:
    """Yield a removal hint for each peer whose link no longer exists."""
    for address in list_unused_bridges(invocation.home):
        yield f"{address} is the bridge of a removed link; to remove it: peer leave --as {address}"


def _format_links(link_ends: list[LinkStatus]) -> Iterator[str]:
    """Yield the state of each link direction and its pending items."""
    if not link_ends:
        yield "No links; `peer link add DIR` links your cluster with the one in DIR"
    for end in link_ends:
        heading = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.carrier}"
        if end.fault is not None:
            since = f" since {format_minute(end.away)}" if end.away else ""
            yield output.dim(
                f"{end.cluster} is unavailable{since} ({output.sanitize_line(end.fault)})"
            )
        if end.admit is not None:
            yield f"{heading} is not admitted yet; a steward of {end.cluster} runs: {end.admit}"
            continue
        other_bridges = f"; also {', '.join(end.others)}" if end.others else ""
        if not end.here:
            yield f"{heading} forwards from another home{other_bridges}"
            continue
        if not end.carries:
            has_reverse = any(
                (other.source, other.cluster) == (end.cluster, end.source) for other in link_ends
            )
            hint = "" if has_reverse else "; create it with `peer link add DIR`"
            yield f"{heading} waits for its other end in {end.source}{hint}"
            continue
        last_forward = (
            "no knowledge yet" if end.last is None else f"last knowledge {format_minute(end.last)}"
        )
        yield f"{heading} forwards: {last_forward}, {end.left:,} left this week{other_bridges}"
        for item in end.waiting:
            until = format_minute(item["until"])
            text = output.sanitize_line(item["text"] or item["kind"] or "")[:_PREVIEW_CHARS]
            short_id = item["id"][: output.ID_CHARS]
            yield f"  {short_id} waits until {until}, {item['because']}: {text}"
        if end.more:
            yield output.dim(f"  and {end.more:,} more")
        if end.prove is not None:
            yield (
                f"  messages and receipts from {end.source} are rejected; a steward runs: "
                f"{end.prove}"
            )
        if end.judge is not None:
            yield f"  to forward one sooner, endorse it: {end.judge}"
