"""`peer network create`, `show` and `move`."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from peer.cli.arguments import parse_name, parse_shared_folder
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import (
    new_passphrase_options,
    obtain_new_passphrase,
    open_documents,
    open_signing,
    passphrase_option,
)
from peer.formatting import output
from peer.storage.paths import list_identities, save_identity
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.stewards.create_network import CreatedNetwork


@click.group(
    epilog=output.format_examples(
        "peer network create DIR --cluster lab --steward kay", "peer network show"
    )
)
@common_options
def command(invocation: Invocation) -> None:
    """Create a network in a folder, move it, or show who is in it."""


@command.command(
    epilog=output.format_examples(
        "peer network create DIR --cluster lab --steward kay --no-passphrase",
        "peer network create DIR --cluster lab.eu --steward kay --passphrase-file F",
        "peer network create DIR --cluster plant --under FOLDER",
    )
)
@click.argument("dir")
@click.option("--cluster", required=True, metavar="C", help="The cluster's address, e.g. lab.eu")
@click.option("--steward", metavar="NAME", help="Your name; your key signs for the network")
@click.option(
    "--under",
    metavar="FOLDER",
    help="Found one more cluster of the network in FOLDER, with its stewards and charters",
)
@click.option("--stick", is_flag=True, help="DIR is carried about: that it is away is no failure")
@new_passphrase_options
@common_options
def create(
    invocation: Invocation,
    dir: str,
    cluster: str,
    steward: str | None,
    under: str | None,
    stick: bool,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> None:
    """Create a network in DIR, with you as its steward.

    DIR is a new or empty folder. Stewards are the people whose keys sign for a network: only they
    admit peers, set goals and halt. You also get a mailbox, to which peers can write. Without one
    of the passphrase options you are asked for a passphrase.

    With --under your key stays the one that you have. Commands of yours then mean the cluster that
    --network names, and without it the one where you got the key.
    """
    share = parse_shared_folder(dir)
    if under is not None:
        if no_passphrase:
            raise UsageError("--under takes the key that you have; leave out --no-passphrase")
        value = _create_subcluster(
            invocation, share, cluster, steward, parse_shared_folder(under), passphrase_file
        )
    elif steward is None:
        raise UsageError("whose key shall sign for the network? name yourself with --steward NAME")
    else:
        value = create_and_describe_network(
            invocation,
            share,
            cluster,
            steward,
            no_passphrase=no_passphrase,
            passphrase_file=passphrase_file,
        )
    if stick:
        for _, one in list_identities(invocation.home, "peers", value["mailbox"]):
            if one.share == share:
                save_identity(invocation.home, "peers", replace(one, for_link=True))
    output.print_committed(invocation, value, lambda: _format_next_steps(value, invocation))


def create_and_describe_network(
    invocation: Invocation,
    share: str,
    cluster: str,
    steward: str,
    *,
    no_passphrase: bool,
    passphrase_file: str | None,
) -> dict[str, Any]:
    """Create a network; `none` and `file` say how the steward's key is kept."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import create_network_with_mailbox
    from peer.stewards.create_network import check_not_a_network

    steward = parse_name(steward)
    check_not_a_network(share)  # before anybody thinks of a passphrase
    passphrase = obtain_new_passphrase(steward, no_passphrase=no_passphrase, file=passphrase_file)
    made = create_network_with_mailbox(
        invocation.home, share, cluster, steward, passphrase, SystemClock(), SystemEntropy()
    )
    return _network_to_json(made, share, encrypted=passphrase is not None)


def _create_subcluster(
    invocation: Invocation,
    share: str,
    cluster: str,
    steward: str | None,
    under: str,
    passphrase_file: str | None,
) -> dict[str, Any]:
    from peer.core.keys import is_key_encrypted
    from peer.membership.join import create_cluster_with_mailbox
    from peer.stewards.create_network import CreatedNetwork, check_not_a_network

    check_not_a_network(share)
    above = Invocation(home=invocation.home, network=under, name=steward, json=invocation.json)
    create_cluster_with_mailbox(open_signing(above, passphrase_file), share, cluster)
    key, me = above.steward()
    made = CreatedNetwork(me.network, cluster, me.name, key)
    return _network_to_json(made, share, encrypted=is_key_encrypted(key)) | {"under": under}


def _network_to_json(created: CreatedNetwork, share: str, *, encrypted: bool) -> dict[str, Any]:
    from peer.governance.pinning import format_root_fingerprint

    return {
        "network": created.network,
        "root": format_root_fingerprint(created.network),
        "cluster": created.cluster,
        "steward": created.steward,
        "mailbox": created.steward,
        "share": share,
        "encrypted": encrypted,
        "key": created.folder,
    }


def _format_next_steps(summary: dict[str, Any], invocation: Invocation) -> Iterator[str]:
    yield f"network {output.bold(summary['cluster'])} is created in {summary['share']}"
    yield f"  root     {summary['root']}"
    yield f"  steward  {summary['steward']}, whose key is in {summary['key']}"
    if not summary["encrypted"]:
        yield "           (unencrypted: whoever can read it can sign for the network)"
    box = summary["mailbox"]
    here = ""
    if "under" in summary:  # there is another one of the name, and another cluster to admit to
        box = f"{box}@{summary['cluster']}"
        here = f" --network {quote(summary['share'])}"
    yield f"  mailbox  {box}; to read it: peer inbox --as {box}"
    yield "next, for each peer:"
    yield f"  peer join {quote(summary['share'])} --name core --root {summary['root']}"
    yield f"  peer admit core{here}"


@command.command(epilog=output.format_examples("peer network show", "peer network show --json"))
@common_options
def show(invocation: Invocation) -> None:
    """Show the stewards, goals, members and halts of a network.

    A steward's home looks at the shared folder; a peer's home shows what its last tick saw.
    """
    found = load_network_summary(invocation)
    output.print_result(invocation, found, lambda: _format_network(found))


def load_network_summary(invocation: Invocation) -> dict[str, Any]:
    """The network, as the home that fits knows it."""
    from peer.views.status import describe_network_for_peer, describe_network_for_steward

    part, there, identity = invocation.find_network_identity()
    if part == "stewards":
        return describe_network_for_steward(open_documents(invocation))
    from peer.core.context import open_peer

    return describe_network_for_peer(open_peer(there, identity))


def _format_network(summary: dict[str, Any]) -> Iterator[str]:
    from soma_protocol.governance.documents import describe_halt

    yield f"{output.bold(summary['cluster'])}  {summary['share']}"
    yield from format_stewards(summary)
    for mailbox in summary["mailboxes"]:
        yield f"  mailbox  {mailbox['name']}  {mailbox['fingerprint'] or 'no active key'}"
    for halt in summary["halts"]:
        why = f": {output.sanitize_line(halt['because'])}" if halt["because"] else ""
        yield output.style_error(
            f"  halted   {describe_halt(halt['scope'])} since {halt['at']}{why}"
        )
        if "missing" in halt:
            yield f"           {_format_confirmations(halt)}"
    for key in summary["revoked"]:
        if key.get("missing"):
            yield output.style_error(f"  revoked  {key['fingerprint']}")
            yield f"           {_format_confirmations(key)}"
    for goal in summary["goals"]:
        whose = "" if goal["scope"] == "*" else f" ({goal['scope']})"
        yield f"  goal     {goal['id']}{whose}: {output.sanitize_line(goal['text'])}"
    yield f"  {output.format_count(len(summary['members']), 'member')}"
    rows = [(m["name"], m["fingerprint"] or "no active key") for m in summary["members"]]
    for text in output.format_table(("NAME", "FINGERPRINT"), rows) if rows else ():
        yield f"    {text}"
    if summary["behind"]:
        yield output.style_error(
            f"  not here yet, since the network moved: {', '.join(summary['behind'])}"
        )
    elif summary["behind"] is not None:
        yield "  all have followed since the network moved"
    for one in summary.get("waiting", ()):  # a steward's home alone looks for them
        yield f"  waits    {one['name']}; if its owner says the same: {one['admit']}"


@command.command(
    epilog=output.format_examples(
        "peer network move /mnt/team", "peer network move nats://hub:4222/lab"
    )
)
@click.argument("to")
@passphrase_option
@common_options
def move(invocation: Invocation, to: str, passphrase_file: str | None) -> None:
    """Move the network to another shared folder, while everybody works.

    TO is a new or empty folder, one where the network was before, or nats://HOST:PORT/NAME. Each
    peer follows at its next tick, and nothing is lost. Keep the old folder until `peer network
    show` says that all have followed. Where this command was interrupted, run it again.
    """
    from peer.stewards.move_network import move_network

    found = move_network(open_signing(invocation, passphrase_file), parse_shared_folder(to))
    value = {"from": found.before, "to": found.now, "changed": found.changed}
    lines = [f"the network is in {found.now}"]
    if found.changed:
        lines += [
            "each peer follows at its next tick, yours with `peer tick --all`",
            f"keep {found.before} until `peer network show` says that all have followed",
        ]
    output.print_committed(invocation, value, lambda: lines)


def _format_confirmations(row: dict[str, Any]) -> str:
    """Who has confirmed an order."""
    from peer.stewards.confirmations import ConfirmationStatus, describe_confirmations

    return describe_confirmations(
        ConfirmationStatus(tuple(row["confirmed"]), tuple(row["missing"]))
    )


def format_stewards(summary: dict[str, Any]) -> Iterator[str]:
    """The root, who the stewards are, and who signs what."""
    yield f"  root     {summary['root']}"
    for steward in summary["stewards"]:
        yield f"  steward  {steward['name']}  {steward['fingerprint']}"
    yield from _format_signing_rights(summary["rights"])


def _format_signing_rights(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Thresholds above one, and what is delegated; that one steward signs alone is the usual."""
    together: dict[tuple[str, ...], list[str]] = {}
    for row in rows:
        if row["delegated"] or row["threshold"] > 1:
            of = _format_signers(row["stewards"], row["threshold"])
            place = "" if row["scope"] == "*" else f" for {row['scope']}"
            end = f", until {row['until'][:10]}" if row["until"] else ""
            together.setdefault((of, place, end), []).append(row["role"])
    for (of, place, end), roles in together.items():
        yield f"  rights   {of}{place}: {', '.join(roles)}{end}"


def _format_signers(names: list[str], threshold: int) -> str:
    if len(names) < threshold:  # the others were revoked
        return f"too few are left to sign ({', '.join(names) or 'nobody'})"
    if len(names) == 1:
        return f"{names[0]} signs"
    many = "any one" if threshold == 1 else str(threshold)
    return f"{many} of {', '.join(names)} sign{'s' if threshold == 1 else ''}"
