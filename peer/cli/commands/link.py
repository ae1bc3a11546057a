"""`peer link`: knowledge of another cluster comes here, and ours goes there."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.commands import schedule
from peer.cli.commands.join import ask_for_root
from peer.cli.options import common
from peer.cli.signing import key_ring, open_signing, passphrase_option, signing_of
from peer.cli.typed import checked_name, folder
from peer.cli.where import Where
from peer.core import settings
from protocol.errors import NotFoundError, SomaError, UsageError

if TYPE_CHECKING:
    from peer.links.ends import End
    from peer.stewards.keyring import KeyRing
    from peer.storage.paths import Identity

_TEXT_CHARS = 60


@click.group(
    invoke_without_command=True,
    epilog=output.examples("peer link add /mnt/plant/peers", "peer link list"),
)
@click.pass_context
@common
def command(where: Where, ctx: click.Context) -> None:
    """Link two clusters, so that knowledge and messages cross.

    A link is a peer of yours in each of the two, and a steward of each says yes. Without a command
    it lists your links.
    """
    if ctx.invoked_subcommand is None:
        _list(where)


@command.command(epilog=output.examples("peer link add /mnt/plant/peers --as gate"))
@click.argument("dir")
@click.option("--name", metavar="NAME", help="What your peer is called there  [default: cluster]")
@passphrase_option
@common
def add(where: Where, *, dir: str, name: str | None, passphrase_file: str | None) -> None:
    """Link your cluster with the one in DIR.

    Your agent joins there, and a steward of each cluster admits it: at once where the steward's key
    is in this home, else with the command that is printed. Where you have none but a steward's
    mailbox, which carries nothing, a peer for the link is made. New peers sync as often as yours
    does. Again does no harm.
    """
    from peer.api.identity import Locator
    from peer.governance.pinning import root_fingerprint
    from peer.links.ends import begin, ends

    agents = Locator(home=where.home, network=where.network, name=where.name, environment={})
    mine = agents.identity()  # also for a person, who else means the own mailbox
    joined = begin(where.home, mine, folder(dir), name and checked_name(name))
    if joined.warning is not None:
        output.aside(f"peer: {output.line(joined.warning)}")
    if joined.admit is not None:
        ask_for_root(joined)
    clusters = {mine[1].cluster, joined.identity.cluster}

    def found() -> list[End]:
        return [end for end in ends(where.home) if {end.source, end.cluster} == clusters]

    shares = {one.cluster: one.share for one in (mine[1], joined.identity)}
    roots = {one.cluster: root_fingerprint(one.network) for one in (mine[1], joined.identity)}
    rings: dict[str, KeyRing] = {}
    for end in found():
        if end.admit is not None or end.prove is not None:
            side = Where(home=where.home, network=shares[end.cluster], name=None, json=where.json)
            _admit(side, end, roots[end.source], rings, passphrase_file)
    done = found()
    syncs = [*_in_step(where, mine, done, shares)]
    write = f"to write to somebody there: `peer send NAME@{joined.identity.cluster} TEXT`"
    output.done(where, done, lambda: [*_lines(done), *syncs, write])


def _in_step(
    where: Where, mine: tuple[str, Identity], ends: list[End], shares: dict[str, str]
) -> Iterator[str]:
    """Nothing crosses unless both ends sync: let them, as often as `mine`, or say how."""
    cron = schedule.installed_with(*mine) and settings.load(mine[0], os.environ).schedule.cron
    for end in ends:
        address = f"{end.carrier}@{end.cluster}"
        side = Where(home=where.home, network=shares[end.cluster], name=address, json=where.json)
        if not end.here or schedule.keeper(side):
            continue
        if cron and schedule.scheduled(where, side.identity()[1], cron):
            yield f"{address} syncs {schedule.in_words(cron)}"
        else:
            yield f"next, so that it syncs: peer schedule install --as {address}"


def _admit(
    side: Where, end: End, root: str, rings: dict[str, KeyRing], passphrase_file: str | None
) -> None:
    """Let a steward of this home say yes; where none can, the command for one is printed later.

    `root`: that of the other side. `rings`: the keys so far, by directory. One steward may have a
    say on both sides, and is asked for the passphrase once.
    """
    from peer.stewards.admission import admit

    try:
        folder, _ = side.steward()
    except (NotFoundError, UsageError):
        return
    outer = click.get_current_context()
    try:
        # What signs holds a lock up to the end of its context, and the other side may need it.
        with click.Context(outer.command, parent=outer):
            if folder not in rings:
                rings[folder] = key_ring(side, passphrase_file)
            signing = signing_of(side, rings[folder])
            signing.settled(
                lambda: admit(
                    signing, end.carrier, None, reuse=False, confirm=lambda _: False,
                    link=end.source, root=root,
                )
            )  # fmt: skip
    except SomaError as error:
        output.aside(f"peer: {end.cluster}: {output.line(str(error))}")


@command.command("list", epilog=output.examples("peer link list", "peer link list --json"))
@common
def list_(where: Where) -> None:
    """List your links, and what waits to cross."""
    _list(where)


def _list(where: Where) -> None:
    from peer.links.ends import ends

    found = ends(where.home)
    output.answer(where, found, lambda: [*_lines(found), *_spare(where)])


@command.command(epilog=output.examples("peer link remove plant.eu"))
@click.argument("cluster")
@passphrase_option
@common
def remove(where: Where, cluster: str, passphrase_file: str | None) -> None:
    """End the link with CLUSTER, as a steward.

    Nobody may carry between your cluster and that one any more. What came stays.
    """
    from peer.links.ends import forget
    from peer.stewards.admission import unlink

    signing = open_signing(where, passphrase_file)
    names, _ = signing.settled(lambda: unlink(signing, cluster))
    here = signing.identity.cluster
    if not forget(where.home, here, cluster) and not names:
        raise NotFoundError(f"{here} has no link with {cluster}; `peer link` lists those it has")
    value = {"cluster": cluster, "carriers": names}
    said = f"nobody may carry between {cluster} and {here} any more"
    output.done(where, value, lambda: [said, *_spare(where)])


def _spare(where: Where) -> Iterator[str]:
    """What to do about peers that a link has left over."""
    from peer.links.ends import spare

    for address in spare(where.home):
        yield f"{address} joined for a link that is no more: peer leave --as {address}"


def _lines(found: list[End]) -> Iterator[str]:
    from peer.core.rows import minute

    if not found:
        yield "No links; `peer link add DIR` links your cluster with the one in DIR"
    for end in found:
        way = f"{output.bold(f'{end.source} → {end.cluster}')}  {end.carrier}"
        if end.fault is not None:
            since = f" since {minute(end.away)}" if end.away else ""
            yield output.dim(f"{end.cluster} is away{since} ({output.line(end.fault)})")
        if end.admit is not None:
            yield f"{way} may not carry yet; a steward of {end.cluster}: {end.admit}"
            continue
        others = f"; also {', '.join(end.others)}" if end.others else ""
        if not end.here:
            yield f"{way} may carry, from another home{others}"
            continue
        if not end.carries:
            known = any((one.source, one.cluster) == (end.cluster, end.source) for one in found)
            make = "" if known else ": `peer link add DIR` makes it"
            yield f"{way} waits for its other end in {end.source}{make}"
            continue
        last = "no knowledge yet" if end.last is None else f"knowledge last {minute(end.last)}"
        yield f"{way} carries: {last}, room for {end.left:,} this week{others}"
        for one in end.waiting:
            until = minute(one["until"])
            text = output.line(one["text"] or one["kind"] or "")[:_TEXT_CHARS]
            yield f"  {one['id'][: output.ID_CHARS]} waits until {until}, {one['because']}: {text}"
        if end.more:
            yield output.dim(f"  and {end.more:,} more")
        if end.prove is not None:
            yield f"  messages and receipts from {end.source} are refused; a steward: {end.prove}"
        if end.judge is not None:
            yield f"  to vouch for one, so that it goes sooner: {end.judge}"
