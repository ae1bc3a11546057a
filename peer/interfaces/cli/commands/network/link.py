"""`peer network link`: manage the links over which clusters gossip knowledge and route messages."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing

import click

from peer.interfaces.api.links import list_links_with_agents
from peer.interfaces.cli.arguments import parse_name, parse_shared_folder
from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import print_git_notes
from peer.interfaces.cli.scheduling import schedule_new_peer
from peer.interfaces.cli.signing import (
    open_key_ring,
    open_signing,
    open_signing_with_ring,
    passphrase_option,
)
from peer.interfaces.formatting import output
from peer.kernel.base import lock
from peer.kernel.base.local_peer import open_peer
from peer.kernel.base.text import Row, format_minute
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.storage.paths import list_identities
from peer.knowledge.gossip.bridges import admit_bridge, set_endorsement
from peer.knowledge.gossip.status import (
    LinkStatus,
    cancel_link_request,
    create_link,
    describe_link_exposure,
    list_link_statuses,
    list_unused_bridges,
)
from peer.service.scheduling.demand import update_service_demand
from peer.service.scheduling.install import describe_cron, find_installed_cron
from peer.service.scheduling.service import should_service_run
from peer.trust.governance.link_codes import parse_link_code
from peer.trust.stewards.admission import list_foreign_guests, unlink_cluster
from peer.trust.stewards.delegation import resolve_keys, revoke_keys
from peer.trust.stewards.signing import SigningSession, load_admitted_roster
from peer.trust.stewards.steward_keys import StewardKeys
from soma_protocol.errors import NotFoundError, SomaError, UsageError

_PREVIEW_CHARS = 60


@group.group(
    "link",
    invoke_without_command=True,
    examples=["peer network link add /mnt/plant/peers", "peer network link list"],
)
@click.pass_context
def command(ctx: click.Context, invocation: Invocation) -> None:
    """Link two clusters, so that they exchange knowledge and messages.

    A link is a bridge: a peer on one machine that is a member of both clusters. Without a
    subcommand, list your links.
    """
    if ctx.invoked_subcommand is None:
        _print_links(invocation)


@command.command(
    "add",
    short_help="Link your cluster with another one, or change a link.",
    examples=[
        "peer network link add /mnt/plant/peers",
        "peer network link add --code CODE",
        "peer network link add plant --require-endorsement",
    ],
)
@click.argument("target", metavar="[DIR]", required=False)
@click.option("--code", metavar="CODE", help="Complete the link that the other side has begun")
@click.option(
    "--require-endorsement/--no-require-endorsement",
    "endorsement",
    default=None,
    help="Show its insights to your agents only once a person endorses them",
)
@click.option("--name", metavar="NAME", help="The bridge's name in that cluster")
@passphrase_option
def add_link(
    invocation: Invocation,
    *,
    target: str | None,
    code: str | None,
    endorsement: bool | None,
    name: str | None,
    passphrase_file: str | None,
) -> None:
    """Link your cluster with the one in DIR, which may be a URL.

    This creates a bridge on this machine, and prints a line with --code for a steward of the other
    cluster, unless you are one. Earlier insights cross the link too, unless they belong to a
    repository or a squad or have the topic `local`.

    Repeating the command is safe. To change --require-endorsement, give the linked cluster's name
    instead of DIR.
    """
    if (target is None) == (code is None) or (code and name):
        raise UsageError("give either the other cluster's shared folder, or only --code")
    stewards = _Stewards(invocation, passphrase_file)
    if code is not None:
        request = parse_link_code(code)
        stewards.admit(code, endorsement)
        _print_link(invocation, {request.source, request.cluster})
        return
    assert target is not None
    cluster = invocation.identity()[1].cluster
    linked = {end.source for end in list_link_statuses(invocation.home) if end.cluster == cluster}
    if endorsement is not None and target in linked:
        set_endorsement(stewards.open(cluster), target, is_required=endorsement)
        _print_link(invocation, {cluster, target})
        return
    remote = _begin_link(invocation, stewards, target, name, endorsement)
    send_hint = f"to message a peer in that cluster: `peer send NAME@{remote} TEXT`"
    _print_link(invocation, {cluster, remote}, _schedule_bridge(invocation), send_hint)


class _Stewards:
    """The stewards' keys in a home. A steward of two clusters is prompted only once."""

    def __init__(self, invocation: Invocation, passphrase_file: str | None) -> None:
        self._invocation = invocation
        self._passphrase_file = passphrase_file
        self._rings: dict[str, StewardKeys] = {}

    def open(self, cluster: str) -> SigningSession:
        """Open a session for a cluster. Raise `NotFoundError` if the home has no key for it."""
        given = self._invocation
        peers = list_identities(given.home, "peers", errors=[])
        share = next((peer.share for _, peer in peers if peer.cluster == cluster), given.network)
        side = Invocation(home=given.home, network=share, name=None, json=given.json)
        folder, steward = side.steward()
        if steward.cluster != cluster:
            raise NotFoundError(
                f"this needs a steward of {cluster}, not of {steward.cluster}",
                "run it on that steward's machine, or add --network DIR",
            )
        if folder not in self._rings:
            self._rings[folder] = open_key_ring(side, self._passphrase_file)
        return open_signing_with_ring(side, self._rings[folder])

    def admit(self, code: str, endorsement: bool | None) -> None:
        """Admit the bridge of a link code. The errors are those of `open` and `admit_bridge`."""
        request = parse_link_code(code)
        parent = click.get_current_context()
        # A session holds the signing lock until its context closes, and the other side may need it.
        with click.Context(parent.command, parent=parent):
            admit_bridge(self.open(request.cluster), request, endorsement=endorsement)

    def has_key(self, share: str) -> bool:
        """Return whether the home has a steward's key for a shared folder."""
        side = Invocation(home=self._invocation.home, network=share, name=None, json=False)
        try:
            side.steward()
        except (NotFoundError, UsageError):
            return False
        return True


def _begin_link(
    invocation: Invocation,
    stewards: _Stewards,
    folder: str,
    name: str | None,
    endorsement: bool | None,
) -> str:
    """Create the bridge, admit it where this home has a steward, and return the other cluster."""
    home = invocation.home
    local_peer = invocation.identity()
    local = local_peer[1]
    if endorsement is not None and not stewards.has_key(local.share):
        raise UsageError(
            f"only a steward of {local.cluster} decides on endorsements",
            "leave out the option; the steward can add it to the printed line",
        )
    joined = create_link(home, local_peer, parse_shared_folder(folder), name and parse_name(name))
    remote = joined.identity
    print_git_notes(remote.share)
    output.print_warning(joined.warning)
    output.print_warning(describe_link_exposure(home, (local, remote)))
    commands = {(end.source, end.cluster): end.admit_command for end in list_link_statuses(home)}
    for side, other, choice in ((local, remote, endorsement), (remote, local, None)):
        if (line := commands[other.cluster, side.cluster]) and stewards.has_key(side.share):
            try:
                stewards.admit(line.split()[-1], choice)
            except SomaError as error:
                if choice is not None:  # The printed line would not carry the choice.
                    raise
                output.print_note(f"peer: {side.cluster}: {output.sanitize_line(str(error))}")
        elif choice is not None:
            set_endorsement(stewards.open(side.cluster), other.cluster, is_required=choice)
    return remote.cluster


def _schedule_bridge(invocation: Invocation) -> str:
    """Make sure that the user's peer, which ticks the bridge, runs; return when it forwards."""
    folder, identity = invocation.identity()
    cron = find_installed_cron(folder, identity)
    is_running = lock.is_held(folder, lock.DAEMON_LOCK)
    if not (cron or is_running):
        cron = schedule_new_peer(invocation, identity, None)
    host = open_peer(folder, identity)
    with closing(host.home):
        update_service_demand(host)
    if is_running or should_service_run(folder):
        return "this machine runs the bridge, and forwards within seconds while it is on"
    if cron:
        return f"this machine forwards {describe_cron(cron)}, or at once while `peer run` is open"
    return "this machine forwards only when you run `peer tick` or `peer run`"


def _print_link(invocation: Invocation, clusters: set[str], *notes: str) -> None:
    """Print the state of one link after a change."""
    ends = [
        end
        for end in list_links_with_agents(invocation.home)
        if {end.source, end.cluster} == clusters
    ]
    output.print_committed(invocation, ends, lambda: _format_links(ends, notes))


@command.command("list", examples=["peer network link list", "peer network link list --json"])
def list_links(invocation: Invocation) -> None:
    """List your links, their agents, and the items that are waiting."""
    _print_links(invocation)


def _print_links(invocation: Invocation) -> None:
    ends = list_links_with_agents(invocation.home)
    output.print_result(
        invocation, ends, lambda: [*_format_links(ends), *_format_unused_bridges(invocation)]
    )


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


def _format_links(ends: list[LinkStatus], notes: Sequence[str] = ()) -> Iterator[str]:
    """Yield each link direction, the agents of each cluster, the notes and the missing step."""
    if not ends:
        yield "No links; `peer network link add DIR` links your cluster with the one in DIR"
    directions = {(end.source, end.cluster) for end in ends}
    for end in ends:
        yield from _format_direction(end, has_reverse=(end.cluster, end.source) in directions)
    for cluster, agents in {end.cluster: end.agents for end in ends if end.agents}.items():
        yield f"agents of {cluster}"
        yield from _format_choice(agents, "exports_insights", "export insights", "--export")
        reading = "read linked insights"
        yield from _format_choice(agents, "reads_linked_insights", reading, "--read-linked")
    yield from notes
    for end in ends:
        if end.admit_command is not None:
            yield f"to finish, a steward of {end.cluster} runs:"
            yield output.Verbatim(f"  {end.admit_command}")


def _format_choice(agents: Sequence[Row], field: str, action: str, option: str) -> Iterator[str]:
    """Yield the agents that do something, and those that do not with the option for it."""
    names: dict[bool, list[str]] = {True: [], False: []}
    for agent in agents:
        place = "" if agent["is_local"] else f" (on {agent['machine']})"
        names[bool(agent[field])].append(output.sanitize_line(f"{agent['name']}{place}"))
    yield f"  {action}: {', '.join(names[True]) or 'none'}"
    if names[True]:
        negated = option.replace("--", "--no-")
        yield output.dim(f"    to stop one: peer agent add NAME {negated}")
    if names[False]:
        yield f"  do not {action}: {', '.join(names[False])}"
        yield output.dim(f"    to let one: peer agent add NAME {option}")


def _format_direction(end: LinkStatus, *, has_reverse: bool) -> Iterator[str]:
    """Yield the state of one direction of a link, and its pending items."""
    heading = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.bridge}"
    if end.error is not None:
        since = f" since {format_minute(end.outage_since)}" if end.outage_since else ""
        yield output.dim(f"{end.cluster} is unavailable{since} ({output.sanitize_line(end.error)})")
    others = f"; other bridges: {', '.join(end.other_bridges)}" if end.other_bridges else ""
    if end.admit_command is not None:
        yield f"{heading} waits for a steward of {end.cluster}"
    elif not end.local:
        yield f"{heading} may forward from another machine{others}"
    elif not has_reverse:
        yield f"{heading} forwards nothing; {end.source} does not allow the link"
    elif not end.active:
        yield f"{heading} forwards once its peer in {end.source} is admitted"
    else:
        last = end.last_forwarded_at
        latest = "no items yet" if last is None else f"last item {format_minute(last)}"
        allowance = f"{end.remaining_allowance:,} more allowed this week"
        yield f"{heading} forwards: {latest}, {allowance}{others}"
    if end.requires_endorsement:
        yield "  its insights reach agents only after a person has endorsed them"
    for item in end.waiting:
        text = output.sanitize_line(item["text"] or item["kind"] or "")[:_PREVIEW_CHARS]
        yield f"  {item['id'][: output.ID_CHARS]} waits ({item['reason']}): {text}"
    if end.omitted:
        yield output.dim(f"  and {end.omitted:,} more")
