"""`peer network link`: manage the links over which clusters gossip knowledge and route messages."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

import click

from peer.bus.mail.exports import list_linked_clusters
from peer.home.local_peer import open_peer
from peer.home.marks import SCHEDULED, has_mark, is_served
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invitation_code import read_code
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.links import (
    EXPORT_OPTION,
    LATER_AGENTS_NOTE,
    format_links,
    format_unused_bridges,
    list_links_with_agents,
    offer_export,
)
from peer.interfaces.cli.networks import print_git_notes
from peer.interfaces.cli.scheduling import schedule_new_peer
from peer.interfaces.cli.signing import (
    open_key_ring,
    open_signing,
    open_signing_with_ring,
    passphrase_option,
)
from peer.interfaces.formatting import output
from peer.knowledge.gossip.bridges import OpenSteward, create_link
from peer.knowledge.gossip.status import (
    list_unused_bridges,
)
from peer.membership.stewards.admission import link_cluster, list_foreign_guests, unlink_cluster
from peer.membership.stewards.delegation import resolve_keys, revoke_keys
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.membership.stewards.steward_keys import StewardKeys
from peer.platform.terminal import is_terminal
from peer.service.scheduling.demand import update_service_demand
from peer.service.scheduling.install import is_synced_in_background
from peer.service.scheduling.service import should_service_run
from soma_protocol.errors import NotFoundError, UsageError, WrongShareError


@group.group("link", examples=["peer network link add /mnt/plant/peers --code CODE"])
def command(invocation: Invocation) -> None:
    """Link two clusters, so that they exchange knowledge and messages.

    A link is a bridge: a peer on one machine that is a member of both clusters. `peer network show`
    lists your links.
    """


@command.command(
    "add",
    short_help="Link your cluster with another one, or change a link.",
    examples=[
        "peer network link add /mnt/plant/peers --code CODE",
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
    """Link your cluster with the one in DIR, which may be a URL.

    This creates a bridge on this machine. It needs a code from each of the two clusters whose
    steward's key is not on this machine. Your earlier insights cross the link too, unless they
    belong to a repository or a squad or have the topic `local`.

    An agent's texts cross only if it exported when it wrote them. A terminal asks whether the
    agents on this machine should export from now on, and a script gives --export.

    Repeating the command is safe. To change --require-endorsement or --export, give the linked
    cluster's name instead of DIR.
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
    stewards = {
        local.share: steward,
        share: _find_steward(invocation, share, passphrase_file, rings),
    }
    remote, warnings = create_link(host, share, [*map(read_code, codes)], stewards, endorsement)
    print_git_notes(share)
    for warning in warnings:
        output.print_warning(warning)
    send_hint = f"to message a peer in that cluster: `peer send NAME@{remote} TEXT`"
    notes = [LATER_AGENTS_NOTE, _schedule_bridge(invocation), send_hint]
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
    except (NotFoundError, UsageError, WrongShareError):
        return None

    @contextmanager
    def open_session() -> Iterator[SigningSession]:
        parent = click.get_current_context()
        # A session holds the signing lock until its context closes, and the other side may need it.
        with click.Context(parent.command, parent=parent):
            if folder not in rings:
                rings[folder] = open_key_ring(side, passphrase_file)
            yield open_signing_with_ring(side, rings[folder])

    return open_session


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
    """Remove the link with CLUSTER, as a steward.

    No bridge may forward between the two clusters afterwards. Insights that have arrived are kept,
    but reach no agent. If a third cluster passes them on, they need a person's endorsement.
    """
    signing = open_signing(invocation, passphrase_file)
    names, _ = signing.retry_on_conflict(lambda: unlink_cluster(signing, cluster))
    local_cluster = signing.identity.cluster
    if not names:
        raise NotFoundError(
            f"{local_cluster} has no link with {cluster}; run `peer network show` to list its links"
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
        if name not in revoked and roster.get_member(name)
    ]
    hints += [f"{name} is revoked; also remove its access to the shared folder" for name in revoked]
    hints += format_unused_bridges(list_unused_bridges(invocation.home))
    output.print_committed(invocation, value, lambda: [summary, *hints])


def _offer_revocation(signing: SigningSession, name: str) -> bool:
    """Revoke a former bridge if the user agrees. Only the user knows whose machine it is."""
    question = f"{name} can still read this cluster's knowledge. Revoke its key for good?"
    if not (is_terminal(sys.stdin) and click.confirm(question, default=None, err=True)):
        return False
    address = f"{name}@{signing.identity.cluster}"
    keys, scope = resolve_keys(signing, signing.load_catalog(), address)
    revoke_keys(signing, keys, scope, "its link was removed")
    return True
