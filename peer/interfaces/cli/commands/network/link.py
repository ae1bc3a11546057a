"""`peer network link`: manage the links over which clusters gossip knowledge and route messages."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial

import click

from peer.bus.mail.exports import list_linked_clusters
from peer.home.local_peer import open_peer
from peer.home.marks import SCHEDULED, has_mark, is_served
from peer.home.storage.paths import Identity
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invitation_code import read_code
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.links import (
    EXPORT_OPTION,
    LATER_AGENTS_NOTE,
    describe_link_folder,
    format_links,
    format_unused_bridges,
    list_links_with_agents,
    offer_export,
)
from peer.interfaces.cli.networks import print_git_notes
from peer.interfaces.cli.scheduling import schedule_new_peer
from peer.interfaces.cli.signing import (
    open_key_ring,
    open_signing_with_ring,
    passphrase_option,
)
from peer.interfaces.formatting import output
from peer.knowledge.gossip import link_lifecycle
from peer.knowledge.gossip.bridges import OpenSteward, create_link
from peer.knowledge.gossip.link_folder import accept_invitation, find_link_folder
from peer.knowledge.gossip.status import (
    list_unused_bridges,
)
from peer.membership.stewards.admission import link_cluster
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.membership.stewards.steward_keys import StewardKeys
from peer.service.scheduling.demand import update_service_demand
from peer.service.scheduling.install import is_synced_in_background
from peer.service.scheduling.service import should_service_run
from soma_protocol.errors import NotFoundError, UsageError, WrongShareError


@group.group("link", examples=["peer network link add /mnt/between --code CODE"])
def command(invocation: Invocation) -> None:
    """Link two clusters, so that they exchange knowledge and messages.

    Two owners link through a folder that holds only what crosses, and each runs a bridge to it.
    One owner's clusters can share one bridge. `peer network show` lists your links.
    """


@command.command(
    "add",
    short_help="Link your cluster with another one, or change a link.",
    examples=[
        "peer network link add /mnt/between --code CODE",
        "peer network link add plant --require-endorsement",
    ],
)
@click.argument("target", metavar="DIR")
@click.option(
    "--code", "codes", metavar="CODE", multiple=True, help="From `peer member invite --link`"
)
@click.option(
    "--require-endorsement/--no-require-endorsement",
    "endorsement",
    default=None,
    help="Show its insights to your agents only once a person endorses them",
)
@EXPORT_OPTION
@passphrase_option
def add_link(
    invocation: Invocation,
    *,
    target: str,
    codes: tuple[str, ...],
    endorsement: bool | None,
    export: bool | None,
    passphrase_file: str | None,
) -> None:
    """Link your cluster with another one through DIR, which may be a URL.

    This machine runs the bridge. Your earlier insights cross too, unless they belong to a
    repository or a squad or have the topic `local`. To change an option later, give the cluster's
    name as DIR.

    Note: DIR is the folder from `peer member invite --link --via`, or the other cluster's own. The
    command needs a code from each cluster whose steward's key is not on this machine. Repeating it
    is safe. An agent's texts cross only if it exported when it wrote them; a terminal asks about
    that, and a script gives --export.
    """
    host = invocation.open_context()
    local = host.identity
    rings: dict[str, StewardKeys] = {}
    steward = _find_steward(invocation, local.share, passphrase_file, rings)
    is_linked = export is not None and target in list_linked_clusters(host)
    if endorsement is not None:
        if steward is None:
            raise UsageError(
                f"only a steward of {local.cluster} decides on endorsements",
                "leave out the option; the steward can add it to `peer member invite`",
            )
        with steward() as signing:
            if root := load_admitted_roster(signing).get_linked_root(target):
                link_cluster(signing, None, target, root, endorsement)
                is_linked = True
    if is_linked:
        if export is not None:
            _offer_on_both_sides(invocation, local.cluster, target, export)
        _print_link(invocation, {local.cluster, target})
        return
    share = parse_shared_folder(target)
    texts = [*map(read_code, codes)]
    notes: list[str] = []
    warnings: list[str] = []
    if link_folder := find_link_folder(invocation.home, share, texts):
        path, code = link_folder
        own_code = next((text for text in texts if text != code), None)
        remote = accept_invitation(host, path, code, steward, own_code, endorsement)
        notes += describe_link_folder(remote)
    else:
        other_steward = _find_steward(invocation, share, passphrase_file, rings)
        stewards = {local.share: steward, share: other_steward}
        remote, warnings = create_link(host, share, texts, stewards, endorsement)
    print_git_notes(share)
    for warning in warnings:
        output.print_warning(warning)
    send_hint = f"to message a peer in that cluster: `peer send NAME@{remote} TEXT`"
    notes += [LATER_AGENTS_NOTE, _schedule_bridge(invocation), send_hint]
    _offer_on_both_sides(invocation, local.cluster, remote, export)
    _print_link(invocation, {local.cluster, remote}, *notes)


def _offer_on_both_sides(
    invocation: Invocation, cluster: str, remote: str, export: bool | None
) -> None:
    """Offer exporting for this machine's agents in each cluster, because the user may own both."""
    offer_export(invocation, cluster, remote, export)
    offer_export(invocation, remote, cluster, export)


def _find_steward(
    invocation: Invocation, share: str, passphrase_file: str | None, rings: dict[str, StewardKeys]
) -> OpenSteward | None:
    """Find a shared folder's steward in the home. `rings` keeps it from being prompted twice."""
    side = Invocation(home=invocation.home, network=share, name=None, json=invocation.json)
    try:
        folder, _ = side.steward()
    except NotFoundError, UsageError, WrongShareError:
        return None
    return partial(_open_session, side, folder, passphrase_file, rings)


@contextmanager
def _open_session(
    side: Invocation, folder: str, passphrase_file: str | None, rings: dict[str, StewardKeys]
) -> Iterator[SigningSession]:
    parent = click.get_current_context()
    # A session holds the signing lock until its context closes, and the other side may need it.
    with click.Context(parent.command, parent=parent):
        if folder not in rings:
            rings[folder] = open_key_ring(side, passphrase_file)
        yield open_signing_with_ring(side, rings[folder])


def _schedule_bridge(invocation: Invocation) -> str:
    """Restore a lost job of the user's peer, which ticks the bridge; return when it forwards."""
    folder, identity = invocation.identity()
    if has_mark(folder, SCHEDULED) and not is_synced_in_background(folder):
        schedule_new_peer(invocation, identity, None)
    host = open_peer(folder, identity)
    with closing(host.home):
        update_service_demand(host)
    if is_served(folder) or should_service_run(folder):
        return "this machine forwards while it is on; a peer gets insights at its next tick"
    return "this machine forwards only when you run `peer tick` or `peer run`"


def _print_link(invocation: Invocation, clusters: set[str], *notes: str) -> None:
    """Print the state of one link after a change."""
    ends = [
        end
        for end in list_links_with_agents(invocation.home)
        if {end.source, end.cluster} == clusters
    ]
    output.print_committed(invocation, ends, lambda: [*format_links(ends), *notes])


@command.command("remove", examples=["peer network link remove plant.eu"])
@click.argument("cluster")
@passphrase_option
def remove_link(invocation: Invocation, cluster: str, passphrase_file: str | None) -> None:
    """Remove the link with CLUSTER, as a steward of either side.

    Insights that have arrived are kept, but reach no agent.

    Note: This revokes the bridge and replaces the cluster key. If a third cluster passes those
    insights on, they need a person's endorsement.
    """
    folder, local = invocation.steward()
    rings = {folder: open_key_ring(invocation, passphrase_file)}
    far_ends = link_lifecycle.list_far_ends(invocation.home, local.cluster, cluster)
    with _open_session(invocation, folder, passphrase_file, rings) as signing:
        removal = link_lifecycle.remove_link(signing, cluster)
        roster = load_admitted_roster(signing)
    hints = [
        f"{name} is revoked" + ", and the cluster key is replaced" * bool(roster.cluster_key)
        if name in removal.revoked
        else f"{name} stays a member until you run: peer member revoke {name}@{local.cluster}"
        for name in removal.bridges
        if roster.get_member(name)
    ]
    for far_folder, far_end in far_ends:
        if steward := _find_steward(invocation, far_end.share, passphrase_file, rings):
            with steward() as signing:
                # The other side controls that path, which may now lead to a third cluster.
                other = signing.identity
                if (other.network, other.cluster) == (far_end.network, far_end.cluster):
                    link_lifecycle.remove_link(signing, local.cluster)
        if os.path.exists(far_folder):
            may_wait = bool(far_end.partner and removal.bridges)
            hints += _retire_far_end(far_folder, far_end, may_wait=may_wait)
    if not (removal.bridges or far_ends):
        raise NotFoundError(
            f"{local.cluster} has no link with {cluster}; run `peer network show` to list its links"
        )
    if removal.revoked and not far_ends:
        hints.append(f"if {cluster} has access to your shared folder, remove that too")
    hints.append(f"{cluster} keeps what it has; no erasure or correction reaches that any more")
    value = {"cluster": cluster, "bridges": removal.bridges, "revoked": removal.revoked}
    summary = f"forwarding between {cluster} and {local.cluster} is no longer allowed"
    hints += format_unused_bridges(list_unused_bridges(invocation.home))
    output.print_committed(invocation, value, lambda: [summary, *hints])


def _retire_far_end(folder: str, identity: Identity, *, may_wait: bool) -> Iterator[str]:
    """Remove the other identity of a former bridge, and yield the effect on the other side.

    With `may_wait`, the identity stays until its shared folder is available.
    """
    cluster = identity.reached_cluster
    is_announced = link_lifecycle.retire_identity(folder, must_announce=may_wait)
    if not identity.partner:
        yield f"this machine has deleted {identity.address}, with its key and its data"
    if is_announced:
        yield f"{cluster} learns of the removal at its next tick"
    elif may_wait:
        yield f"{cluster} is told once this folder is available: {identity.share}"
        yield "if it is gone for good, repeat this command"
    else:
        yield f"{cluster} could not be told; ask its steward to remove the link too"
