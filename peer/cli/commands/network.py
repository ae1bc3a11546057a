"""`peer network create`, `show` and `move`."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.signing import (
    new_passphrase,
    new_passphrase_options,
    open_documents,
    open_signing,
    passphrase_option,
)
from peer.cli.typed import checked_name, folder
from peer.cli.where import Where
from peer.storage.paths import identities, save_identity
from protocol.errors import UsageError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.stewards.create_network import Founded


@click.group(
    epilog=output.examples(
        "peer network create DIR --cluster lab --steward kay", "peer network show"
    )
)
@common
def command(where: Where) -> None:
    """Create a network in a folder, move it, or show who is in it."""


@command.command(
    epilog=output.examples(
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
@common
def create(
    where: Where, dir: str, cluster: str, steward: str | None, under: str | None, stick: bool,
    no_passphrase: bool, passphrase_file: str | None,
) -> None:  # fmt: skip
    """Create a network in DIR, with you as its steward.

    DIR is a new or empty folder. Stewards are the people whose keys sign for a network: only they
    admit peers, set goals and halt. You also get a mailbox, to which peers can write. Without one
    of the passphrase options you are asked for a passphrase.

    With --under your key stays the one that you have. Commands of yours then mean the cluster that
    --network names, and without it the one where you got the key.
    """
    share = folder(dir)
    if under is not None:
        if no_passphrase:
            raise UsageError("--under takes the key that you have; leave out --no-passphrase")
        value = _founded_under(where, share, cluster, steward, folder(under), passphrase_file)
    elif steward is None:
        raise UsageError("whose key shall sign for the network? name yourself with --steward NAME")
    else:
        value = founded(where, share, cluster, steward, none=no_passphrase, file=passphrase_file)
    if stick:
        for _, one in identities(where.home, "peers", value["mailbox"]):
            if one.share == share:
                save_identity(where.home, "peers", replace(one, for_link=True))
    output.done(where, value, lambda: _next_steps(value, where))


def founded(
    where: Where, share: str, cluster: str, steward: str, *, none: bool, file: str | None
) -> dict[str, Any]:
    """Create a network; `none` and `file` say how the steward's key is kept."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import found
    from peer.stewards.create_network import check_new

    steward = checked_name(steward)
    check_new(share)  # before anybody thinks of a passphrase
    passphrase = new_passphrase(steward, none=none, file=file)
    made = found(where.home, share, cluster, steward, passphrase, SystemClock(), SystemEntropy())
    return _founded(made, share, encrypted=passphrase is not None)


def _founded_under(
    where: Where, share: str, cluster: str, steward: str | None, under: str, file: str | None
) -> dict[str, Any]:
    from peer.core.keys import is_encrypted
    from peer.membership.join import found_under
    from peer.stewards.create_network import Founded, check_new

    check_new(share)
    above = Where(home=where.home, network=under, name=steward, json=where.json)
    found_under(open_signing(above, file), share, cluster)
    key, me = above.steward()
    made = Founded(me.network, cluster, me.name, key)
    return _founded(made, share, encrypted=is_encrypted(key)) | {"under": under}


def _founded(founded: Founded, share: str, *, encrypted: bool) -> dict[str, Any]:
    from peer.governance.pinning import root_fingerprint

    return {
        "network": founded.network,
        "root": root_fingerprint(founded.network),
        "cluster": founded.cluster,
        "steward": founded.steward,
        "mailbox": founded.steward,
        "share": share,
        "encrypted": encrypted,
        "key": founded.folder,
    }


def _next_steps(value: dict[str, Any], where: Where) -> Iterator[str]:
    yield f"network {output.bold(value['cluster'])} is created in {value['share']}"
    yield f"  root     {value['root']}"
    yield f"  steward  {value['steward']}, whose key is in {value['key']}"
    if not value["encrypted"]:
        yield "           (unencrypted: whoever can read it can sign for the network)"
    box, here = value["mailbox"], ""
    if "under" in value:  # there is another one of the name, and another cluster to admit to
        box, here = f"{box}@{value['cluster']}", f" --network {quote(value['share'])}"
    yield f"  mailbox  {box}; to read it: peer inbox --as {box}"
    yield "next, for each peer:"
    yield f"  peer join {quote(value['share'])} --name core --root {value['root']}"
    yield f"  peer admit core{here}"


@command.command(epilog=output.examples("peer network show", "peer network show --json"))
@common
def show(where: Where) -> None:
    """Show the stewards, goals, members and halts of a network.

    A steward's home looks at the shared folder; a peer's home shows what its last tick saw.
    """
    found = network(where)
    output.answer(where, found, lambda: _lines(found))


def network(where: Where) -> dict[str, Any]:
    """The network, as the home that fits knows it."""
    from peer.api.overview import network_of_peer, network_of_steward

    part, there, identity = where.anybody()
    if part == "stewards":
        return network_of_steward(open_documents(where))
    from peer.core.context import open_peer

    return network_of_peer(open_peer(there, identity))


def _lines(found: dict[str, Any]) -> Iterator[str]:
    from protocol.governance.documents import describe_halt

    yield f"{output.bold(found['cluster'])}  {found['share']}"
    yield from steward_lines(found)
    for mailbox in found["mailboxes"]:
        yield f"  mailbox  {mailbox['name']}  {mailbox['fingerprint'] or 'no active key'}"
    for halt in found["halts"]:
        why = f": {output.line(halt['because'])}" if halt["because"] else ""
        yield output.bad(f"  halted   {describe_halt(halt['scope'])} since {halt['at']}{why}")
        if "missing" in halt:
            yield f"           {_heard(halt)}"
    for key in found["revoked"]:
        if key.get("missing"):
            yield output.bad(f"  revoked  {key['fingerprint']}")
            yield f"           {_heard(key)}"
    for goal in found["goals"]:
        whose = "" if goal["scope"] == "*" else f" ({goal['scope']})"
        yield f"  goal     {goal['id']}{whose}: {output.line(goal['text'])}"
    yield f"  {output.counted(len(found['members']), 'member')}"
    rows = [(m["name"], m["fingerprint"] or "no active key") for m in found["members"]]
    for text in output.table(("NAME", "FINGERPRINT"), rows) if rows else ():
        yield f"    {text}"
    if found["behind"]:
        yield output.bad(f"  not here yet, since the network moved: {', '.join(found['behind'])}")
    elif found["behind"] is not None:
        yield "  all have followed since the network moved"
    for one in found.get("waiting", ()):  # a steward's home alone looks for them
        yield f"  waits    {one['name']}; if its owner says the same: {one['admit']}"


@command.command(
    epilog=output.examples("peer network move /mnt/team", "peer network move nats://hub:4222/lab")
)
@click.argument("to")
@passphrase_option
@common
def move(where: Where, to: str, passphrase_file: str | None) -> None:
    """Move the network to another shared folder, while everybody works.

    TO is a new or empty folder, one where the network was before, or nats://HOST:PORT/NAME. Each
    peer follows at its next tick, and nothing is lost. Keep the old folder until `peer network
    show` says that all have followed. Where this command was interrupted, run it again.
    """
    from peer.stewards.move_network import move_network

    found = move_network(open_signing(where, passphrase_file), folder(to))
    value = {"from": found.before, "to": found.now, "changed": found.changed}
    lines = [f"the network is in {found.now}"]
    if found.changed:
        lines += [
            "each peer follows at its next tick, yours with `peer tick --all`",
            f"keep {found.before} until `peer network show` says that all have followed",
        ]
    output.done(where, value, lambda: lines)


def _heard(row: dict[str, Any]) -> str:
    """Who has confirmed an order."""
    from peer.stewards.confirmations import Heard, describe

    return describe(Heard(tuple(row["confirmed"]), tuple(row["missing"])))


def steward_lines(found: dict[str, Any]) -> Iterator[str]:
    """The root, who the stewards are, and who signs what."""
    yield f"  root     {found['root']}"
    for steward in found["stewards"]:
        yield f"  steward  {steward['name']}  {steward['fingerprint']}"
    yield from _rights(found["rights"])


def _rights(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Thresholds above one, and what is delegated; that one steward signs alone is the usual."""
    together: dict[tuple[str, ...], list[str]] = {}
    for row in rows:
        if row["delegated"] or row["threshold"] > 1:
            of = _who(row["stewards"], row["threshold"])
            place = "" if row["scope"] == "*" else f" for {row['scope']}"
            end = f", until {row['until'][:10]}" if row["until"] else ""
            together.setdefault((of, place, end), []).append(row["role"])
    for (of, place, end), roles in together.items():
        yield f"  rights   {of}{place}: {', '.join(roles)}{end}"


def _who(names: list[str], threshold: int) -> str:
    if len(names) < threshold:  # the others were revoked
        return f"too few are left to sign ({', '.join(names) or 'nobody'})"
    if len(names) == 1:
        return f"{names[0]} signs"
    many = "any one" if threshold == 1 else str(threshold)
    return f"{many} of {', '.join(names)} sign{'s' if threshold == 1 else ''}"
