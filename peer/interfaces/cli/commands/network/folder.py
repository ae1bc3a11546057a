"""`peer network`: create, show and move a network."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import click

from peer.home.extension_points import list_hooks
from peer.home.local_peer import open_peer
from peer.home.text import format_count, format_minute
from peer.interfaces.cli.arguments import parse_shared_folder
from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.links import format_links, format_unused_bridges, list_links_with_agents
from peer.interfaces.cli.networks import (
    NO_ENCRYPTION_OPTION,
    create_and_describe_network,
    network_to_json,
    print_git_notes,
)
from peer.interfaces.cli.signing import (
    new_passphrase_options,
    open_documents,
    open_signing,
    passphrase_option,
    root_key_option,
)
from peer.interfaces.cli.visitors import open_as_visitor
from peer.interfaces.formatting import output
from peer.interfaces.views.hooks import ViewHooks
from peer.interfaces.views.network import (
    describe_network_for_peer,
    describe_network_for_steward,
    describe_shared_folder,
)
from peer.knowledge.gossip.status import list_unused_bridges
from peer.membership.join import create_cluster_with_mailbox
from peer.membership.stewards.confirmations import ConfirmationStatus, describe_confirmations
from peer.membership.stewards.create_network import CreatedNetwork, check_not_a_network
from peer.membership.stewards.move_network import move_network
from peer.platform.shell import quote_argument
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.governance.documents import describe_halt


@group.command(
    "create",
    short_help="Create a network or another cluster in DIR.",
    examples=[
        "peer network create DIR --cluster lab --steward kay",
        "peer network create DIR --cluster lab.eu --steward kay --passphrase-file F",
        "peer network create DIR --cluster plant --parent FOLDER",
    ],
)
@click.argument("dir")
@click.option("--cluster", required=True, metavar="C", help="The cluster's address, e.g. lab.eu")
@click.option("--steward", metavar="NAME", help="Your name; your key signs for the network")
@click.option(
    "--parent",
    metavar="FOLDER",
    help="Add a cluster to the network in FOLDER, sharing its stewards and charters",
)
@NO_ENCRYPTION_OPTION
@new_passphrase_options
def create_network(
    invocation: Invocation,
    *,
    dir: str,
    cluster: str,
    steward: str | None,
    parent: str | None,
    no_encryption: bool,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a network or another cluster in DIR, without scheduling anything.

    DIR is a new or empty folder.

    Note: You become the steward, who alone can admit peers, set goals and issue halts. You also get
    a peer that others can write to. With --parent, your existing key signs, and later commands act
    on the cluster that --network names, or by default on the one where the key was created.
    """
    share = parse_shared_folder(dir)
    if parent is not None:
        if no_encryption:
            raise UsageError(
                "a new cluster inherits its network's encryption; remove --no-encryption"
            )
        if no_passphrase:
            raise UsageError("--parent uses your existing key; remove --no-passphrase")
        value = _create_subcluster(
            invocation, share, cluster, steward, parse_shared_folder(parent), passphrase_file
        )
    elif steward is None:
        raise UsageError("the network needs a steward; give your name with --steward NAME")
    else:
        value = create_and_describe_network(
            invocation,
            share,
            cluster,
            steward,
            no_passphrase=no_passphrase,
            passphrase_file=passphrase_file,
            encrypted=not no_encryption,
        )
    output.print_committed(invocation, value, lambda: _format_next_steps(value))


def _create_subcluster(
    invocation: Invocation,
    share: str,
    cluster: str,
    steward: str | None,
    parent: str,
    passphrase_file: str | None,
) -> dict[str, Any]:
    """Add a cluster to the network in `parent` and return its JSON summary."""
    check_not_a_network(share)
    parent_invocation = Invocation(
        home=invocation.home, network=parent, name=steward, json=invocation.json
    )
    signing = open_signing(parent_invocation, passphrase_file)
    create_cluster_with_mailbox(signing, share, cluster)
    key_folder, signer = parent_invocation.steward()
    created = CreatedNetwork(signer.network, cluster, signer.name, key_folder)
    return network_to_json(created, share) | {
        "parent": parent,
        "root": format_root_fingerprint(signing.load_catalog().trust.hash),
    }


def _format_next_steps(summary: dict[str, Any]) -> Iterator[str]:
    """Yield a summary of the new network and the commands that add a peer."""
    share = quote_argument(summary["share"])
    option = f" --network {share}" if "parent" in summary else ""  # The home has two clusters.
    yield f"created the network {output.bold(summary['cluster'])} in {summary['share']}"
    yield f"you are {summary['steward']}, and your key is in {summary['key']}"
    if not summary["encrypted"]:
        yield "  it is unencrypted: anyone who can read it can sign for the network"
    yield "next, for each peer:"
    yield f"  peer join {share} --name core --fingerprint {summary['root']}"
    yield f"  peer member admit core{option}"


@group.command(
    "show", callers=("agent",), examples=["peer network show", "peer network show --json"]
)
def show_network(invocation: Invocation) -> None:
    """Show the members, squads, goals, halts and links of a network.

    With --network, anyone who can read the folder can view it without joining.

    Note: The machine that admits members reads the shared folder. Any other shows the state of its
    last tick.
    """
    summary = _load_summary(invocation)
    links = [
        end
        for end in list_links_with_agents(invocation.home)
        if summary["cluster"] in (end.source, end.cluster)
    ]
    lines = [
        *_format_network(summary, has_links=bool(links)),
        *format_links(links),
        *format_unused_bridges(list_unused_bridges(invocation.home)),
    ]
    summary["links"] = [end.to_json() for end in links]
    with suppress(NotFoundError, UsageError):  # The home may have no single peer to view them from.
        for hooks in list_hooks(ViewHooks) if links else ():
            fields, own_lines = hooks.describe_clusters(invocation.open_context())
            summary |= fields
            lines += own_lines
    output.print_result(invocation, summary, lines.copy)


def _load_summary(invocation: Invocation) -> dict[str, Any]:
    """Return the stewards, members, goals and halts of the selected network as JSON.

    A steward's home reads the shared folder. A peer's home uses the state of its last tick.
    """
    if visited := open_as_visitor(invocation):
        return describe_shared_folder(*visited)
    role, folder, identity = invocation.find_network_identity()
    if role == "stewards":
        return describe_network_for_steward(open_documents(invocation))

    return describe_network_for_peer(open_peer(folder, identity))


def _format_network(summary: dict[str, Any], *, has_links: bool) -> Iterator[str]:
    """Yield the lines about one cluster. Who may sign matters only once there are other people."""
    yield f"{output.bold(summary['cluster'])}  {summary['share']}"
    yield f"  network  {summary['root']} (its fingerprint)"
    yield f"  files    {'encrypted' if summary['encrypted'] else 'not encrypted'}"
    machines = [row for row in (*summary["members"], *summary["mailboxes"]) if not row["host"]]
    has_delegates = any(grant["delegated"] for grant in summary["grants"])
    if has_links or has_delegates or max(len(machines), len(summary["stewards"])) > 1:
        yield from _format_stewards(summary)
    for halt in summary["halts"]:
        reason = f": {output.sanitize_line(halt['reason'])}" if halt["reason"] else ""
        yield output.style_error(
            f"  halted   {describe_halt(halt['scope'])} since {format_minute(halt['at'])} "
            f"UTC{reason}"
        )
        if "missing" in halt:
            yield f"           {_format_confirmations(halt)}"
    for key in summary["revoked"]:
        if key.get("missing"):
            yield output.style_error(f"  revoked  {key['fingerprint']}")
            yield f"           {_format_confirmations(key)}"
    for goal in summary["goals"]:
        scope_note = "" if goal["scope"] == "*" else f" ({goal['scope']})"
        yield f"  goal     {goal['id']}{scope_note}: {output.sanitize_line(goal['text'])}"
    for squad, details in summary["squads"].items():
        labels = [
            name + " (coordinator)" * (name == details["coordinator"])
            for name in details["members"]
        ]
        noun = "machines" if squad in summary["owners"] else "squad"
        yield f"  {noun:8} {squad}: {', '.join(labels)}"
    members = (*summary["mailboxes"], *summary["members"])
    yield f"  {format_count(len(members), 'member')}"
    rows = [(member["name"], member["fingerprint"] or "no active key") for member in members]
    for text in output.format_table(("NAME", "FINGERPRINT"), rows) if rows else ():
        yield f"    {text}"
    if summary["unmoved_members"]:
        yield output.style_error(
            f"  still using the old shared folder: {', '.join(summary['unmoved_members'])}"
        )
    elif summary["unmoved_members"] is not None:
        yield "  all peers have followed the move to the new shared folder"
    for applicant in summary.get("waiting", ()):  # Only a steward's home lists applicants.
        yield (
            f"  pending  {applicant['name']}; if its owner confirms the fingerprint: "
            f"{applicant['admit_command']}"
        )


@group.command(
    "move",
    short_help="Move the network to another shared folder.",
    examples=["peer network move /mnt/team", "peer network move nats://hub:4222/lab"],
)
@click.argument("to")
@root_key_option
@passphrase_option
def relocate_network(invocation: Invocation, to: str, passphrase_file: str | None) -> None:
    """Move the network to another shared folder without stopping its peers.

    TO is a new or empty folder, one that the network used, a git URL or nats://HOST:PORT/NAME. Keep
    the old folder until `peer network show` reports that all peers have followed. Only a root key
    may move the network.

    Note: Each peer follows at its next tick, and nothing is lost. If this command is interrupted,
    run it again.
    """
    move = move_network(open_signing(invocation, passphrase_file), parse_shared_folder(to))
    print_git_notes(move.new_location)
    value = {"from": move.old_location, "to": move.new_location, "changed": move.changed}
    lines = [f"the network is now in {move.new_location}"]
    if move.changed:
        lines += [
            "each peer follows at its next tick; move yours now with `peer tick --all`",
            (
                f"keep {move.old_location} until `peer network show` reports that all peers have "
                "followed"
            ),
        ]
    output.print_committed(invocation, value, lambda: lines)


def _format_confirmations(row: dict[str, Any]) -> str:
    """Describe which peers have confirmed an order."""
    return describe_confirmations(
        ConfirmationStatus(tuple(row["confirmed"]), tuple(row["missing"]))
    )


def _format_stewards(summary: dict[str, Any]) -> Iterator[str]:
    """Yield the stewards and signing rights from a network summary."""
    for steward in summary["stewards"]:
        yield f"  steward  {steward['name']}  {steward['fingerprint']}"
    roles_by_rule: dict[tuple[str, ...], list[str]] = {}
    for row in summary["grants"]:
        if row["delegated"]:
            signers = _format_signers(row["stewards"])
            scope = "" if row["scope"] == "*" else f" for {row['scope']}"
            expiry = f", until {row['until'][:10]}" if row["until"] else ""
            roles_by_rule.setdefault((signers, scope, expiry), []).append(row["role"])
    for (signers, scope, expiry), roles in roles_by_rule.items():
        yield f"  rights   {signers}{scope}: {', '.join(roles)}{expiry}"


def _format_signers(names: list[str]) -> str:
    """Name the stewards who may sign; there are none if all were revoked."""
    return f"{' or '.join(names) or 'no steward'} signs"
