"""`peer network link`: manage the links over which clusters gossip knowledge and route messages."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import click

from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.commands.network import group
from peer.cli.invocation import Invocation
from peer.cli.networks import print_git_notes, warn_unverified_root
from peer.cli.scheduling import schedule_new_peer
from peer.cli.signing import open_key_ring, open_signing, open_signing_with_ring, passphrase_option
from peer.core.text import format_minute
from peer.formatting import output
from peer.gossip.bridges import admit_bridges, iter_unscheduled_bridges, list_link_ends
from peer.gossip.status import (
    LinkStatus,
    cancel_link_request,
    create_link,
    describe_link_exposure,
    list_link_statuses,
    list_unused_bridges,
)
from peer.platform.terminal import is_terminal
from peer.scheduling.install import (
    describe_cron,
    find_installed_cron,
)
from peer.stewards.admission import list_foreign_guests, unlink_cluster
from peer.stewards.delegation import resolve_keys, revoke_keys
from peer.stewards.signing import SigningSession, load_admitted_roster
from peer.stewards.steward_keys import StewardKeys
from peer.storage.paths import Identity
from soma_protocol.errors import NotFoundError, UsageError

_PREVIEW_CHARS = 60


@group.group(
    "link",
    invoke_without_command=True,
    examples=["peer network link add /mnt/plant/peers", "peer network link list"],
)
@click.pass_context
def command(ctx: click.Context, invocation: Invocation) -> None:
    """Link two clusters, so that they exchange knowledge and messages.

    A link consists of one of your peers in each cluster, acting as a bridge. A steward of each
    cluster must admit it. Without a subcommand, list your links.
    """
    if ctx.invoked_subcommand is None:
        _print_links(invocation)


@command.command("add", examples=["peer network link add /mnt/plant/peers --as gate"])
@click.argument("dir")
@click.option("--name", metavar="NAME", help="Your peer's name in that cluster  [default: cluster]")
@passphrase_option
def add_link(
    invocation: Invocation, *, dir: str, name: str | None, passphrase_file: str | None
) -> None:
    """Link your cluster with the one in DIR.

    Your peer joins that cluster, and a steward of each cluster admits it as a bridge. This happens
    at once if the steward's key is in this home; otherwise the command for the steward is printed.
    A steward's own peer cannot be a bridge, so a new peer is created for it. New peers
    sync as often as yours does. Repeating the command is safe. Earlier insights cross the link too,
    unless they have the topic `local`.
    """
    local_peer = invocation.identity()
    joined = create_link(
        invocation.home, local_peer, parse_shared_folder(dir), name and parse_name(name)
    )
    print_git_notes(joined.identity.share)
    output.print_warning(joined.warning)
    if joined.admit_command is not None:
        warn_unverified_root(joined)
        output.print_note(
            "peer: a link also shares earlier insights, unless their topic is `local`"
        )
    sides = (local_peer[1], joined.identity)
    output.print_warning(describe_link_exposure(invocation.home, sides))
    admit_bridges(
        invocation.home,
        sides,
        partial(_open_steward_session, invocation, {}, passphrase_file),
        lambda cluster, error: output.print_note(
            f"peer: {cluster}: {output.sanitize_line(str(error))}"
        ),
    )
    ends = list_link_ends(invocation.home, sides)
    cron = find_installed_cron(*local_peer)
    schedule_notes = [
        _schedule_bridge(invocation, bridge, cron)
        for bridge in iter_unscheduled_bridges(invocation.home, sides, ends)
    ]
    send_hint = (
        f"to message a peer in that cluster: `peer send NAME@{joined.identity.cluster} TEXT`"
    )
    output.print_committed(
        invocation, ends, lambda: [*_format_links(ends), *schedule_notes, send_hint]
    )


def _schedule_bridge(invocation: Invocation, bridge: Identity, cron: str | None) -> str:
    """Schedule a bridge's ticks if `cron` is given, and return the outcome or the next step."""
    if cron and schedule_new_peer(invocation, bridge, cron):
        return f"{bridge.address} syncs {describe_cron(cron)}"
    return f"next, schedule its syncs: peer config schedule install --as {bridge.address}"


@contextmanager
def _open_steward_session(
    invocation: Invocation, rings: dict[str, StewardKeys], passphrase_file: str | None, share: str
) -> Iterator[SigningSession | None]:
    """Open a signing session for a shared folder, or yield None if its steward is not in this home.

    Args:
        invocation: Selects the home.
        rings: Key rings by steward directory, so that a steward of both clusters is prompted once.
        passphrase_file: A file with the steward's passphrase.
        share: The shared folder of the cluster to sign for.
    """
    side = Invocation(home=invocation.home, network=share, name=None, json=invocation.json)
    try:
        folder, _ = side.steward()
    except (NotFoundError, UsageError):
        yield None
        return
    parent_context = click.get_current_context()
    # A session holds the signing lock until its context closes, and the other side may need it.
    with click.Context(parent_context.command, parent=parent_context):
        if folder not in rings:
            rings[folder] = open_key_ring(side, passphrase_file)
        yield open_signing_with_ring(side, rings[folder])


@command.command("list", examples=["peer network link list", "peer network link list --json"])
def list_links(invocation: Invocation) -> None:
    """List your links and the items that are waiting to be forwarded."""
    _print_links(invocation)


def _print_links(invocation: Invocation) -> None:

    ends = list_link_statuses(invocation.home)
    output.print_result(
        invocation, ends, lambda: [*_format_links(ends), *_format_unused_bridges(invocation)]
    )


@command.command("remove", examples=["peer network link remove plant.eu"])
@click.argument("cluster")
@passphrase_option
def remove_link(invocation: Invocation, cluster: str, passphrase_file: str | None) -> None:
    """Remove the link with CLUSTER, as a steward.

    No bridge may forward between the two clusters afterwards. Items already received are kept.
    """
    signing = open_signing(invocation, passphrase_file)
    names, _ = signing.retry_on_conflict(lambda: unlink_cluster(signing, cluster))
    local_cluster = signing.identity.cluster
    if not cancel_link_request(invocation.home, local_cluster, cluster) and not names:
        raise NotFoundError(
            f"{local_cluster} has no link with {cluster}; run `peer network link` to list its links"
        )
    revoked = [
        name for name in list_foreign_guests(signing, names) if _offer_revocation(signing, name)
    ]
    roster = load_admitted_roster(signing)
    value = {"cluster": cluster, "bridges": names}
    summary = f"forwarding between {cluster} and {local_cluster} is no longer allowed"
    hints = [
        f"{name} keeps the cluster key until you run: peer member revoke {name}@{local_cluster}"
        for name in names
        if name not in revoked and (roster.get_member(name) or roster.get_ticket(name))
    ]
    hints += [f"{name} is revoked; also remove its access to the shared folder" for name in revoked]
    output.print_committed(
        invocation, value, lambda: [summary, *hints, *_format_unused_bridges(invocation)]
    )


def _offer_revocation(signing: SigningSession, name: str) -> bool:
    """Revoke a former bridge if the user agrees. Only the user knows whose machine it is."""
    question = f"{name} can still read this cluster's knowledge. Revoke its key for good?"
    if not (is_terminal(sys.stdin) and click.confirm(question, default=None, err=True)):
        return False
    address = f"{name}@{signing.identity.cluster}"
    keys, scope = resolve_keys(signing, signing.load_catalog(), address)
    revoke_keys(signing, keys, scope, "its link was removed")
    return True


def _format_unused_bridges(invocation: Invocation) -> Iterator[str]:
    """Yield a removal hint for each peer whose link no longer exists."""
    for address in list_unused_bridges(invocation.home):
        yield (
            f"{address} is the bridge of a removed link; to remove it: peer member leave --as "
            f"{address}"
        )


def _format_links(link_ends: list[LinkStatus]) -> Iterator[str]:
    """Yield the state of each link direction and its pending items."""
    if not link_ends:
        yield "No links; `peer network link add DIR` links your cluster with the one in DIR"
    for end in link_ends:
        heading = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.bridge}"
        if end.error is not None:
            since = f" since {format_minute(end.outage_since)}" if end.outage_since else ""
            yield output.dim(
                f"{end.cluster} is unavailable{since} ({output.sanitize_line(end.error)})"
            )
        if end.admit_command is not None:
            yield (
                f"{heading} is not admitted yet; a steward of {end.cluster} runs: "
                f"{end.admit_command}"
            )
            continue
        other_bridges = (
            f"; other bridges: {', '.join(end.other_bridges)}" if end.other_bridges else ""
        )
        if not end.local:
            yield f"{heading} forwards from another home{other_bridges}"
            continue
        if not end.active:
            has_reverse = any(
                (other.source, other.cluster) == (end.cluster, end.source) for other in link_ends
            )
            hint = "" if has_reverse else "; create it with `peer network link add DIR`"
            yield f"{heading} forwards once its peer in {end.source} is admitted{hint}"
            continue
        last_forward = (
            "no items yet"
            if end.last_forwarded_at is None
            else f"last item {format_minute(end.last_forwarded_at)}"
        )
        yield (
            f"{heading} forwards: {last_forward}, {end.remaining_allowance:,} more allowed this "
            f"week{other_bridges}"
        )
        for item in end.waiting:
            until = format_minute(item["until"])
            text = output.sanitize_line(item["text"] or item["kind"] or "")[:_PREVIEW_CHARS]
            short_id = item["id"][: output.ID_CHARS]
            yield f"  {short_id} waits until {until} ({item['reason']}): {text}"
        if end.omitted:
            yield output.dim(f"  and {end.omitted:,} more")
        if end.pin_command is not None:
            yield (
                f"  messages and receipts from {end.source} are rejected; a steward runs: "
                f"{end.pin_command}"
            )
