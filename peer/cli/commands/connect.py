"""`peer connect`: plug an agent in as a peer of its own."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.commands import schedule
from peer.cli.options import common
from peer.cli.signing import open_signing, passphrase_option
from peer.cli.typed import checked_peer
from peer.cli.where import Where
from peer.connect import plug
from peer.connect.agents import AGENTS, Agent
from peer.core import keys, settings
from peer.core.programs import find_program
from peer.storage import paths
from peer.worker.engines import ENGINES
from protocol.errors import HumanNeededError, NotFoundError, UsageError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.stewards.signing import Signing
    from peer.storage.paths import Identity


@click.command(
    epilog=output.examples(
        "peer connect claude",
        "peer connect codex --as reviewer --dry-run",
        "peer connect",
        "peer connect claude --remove",
        "peer connect --print",
    )
)
@click.argument("agent", required=False, type=click.Choice([one.name for one in AGENTS]))
@schedule.EVERY
@click.option(
    "--dry-run", "dry", is_flag=True, help="Only show what would be changed, line by line"
)
@click.option("--remove", is_flag=True, help="Take out what this command put in; the peer stays")
@click.option("--print", "shown", is_flag=True, help="Print what any other client of MCP needs")
@passphrase_option
@common
def command(
    where: Where, *, agent: str | None, every: str | None, dry: bool, remove: bool, shown: bool,
    passphrase_file: str | None,
) -> None:  # fmt: skip
    """Plug AGENT in as a peer of its own; without AGENT, every one that is installed here.

    It gets tools, hooks and instructions in its own settings, and syncs every five minutes. Beside
    a steward's key the peer is made and admitted, elsewhere `peer join` has made it. An agent gets
    an agent's commands: those of stewards refuse it. `cron` is for a peer without a program.
    """
    if shown:
        _print(where)
        return
    chosen = [one for one in AGENTS if one.name == agent] if agent else plug.installed()
    if remove and not chosen:
        output.done(where, [], lambda: ["no agent is connected here; nothing to do"])
        return
    if not chosen:
        names = ", ".join(one.name for one in AGENTS)
        raise NotFoundError(f"no agent that is known was found here; name one: {names}")
    if len(chosen) > 1 and where.name_typed:
        raise UsageError(f"name the agent that is to be {where.name}: `peer connect AGENT --as …`")
    sign = cache(lambda: open_signing(_unnamed(where), passphrase_file))  # one at a time may
    found, lacking = list[dict[str, Any]](), list[HumanNeededError]()
    for one in chosen:
        try:
            found.append(
                _remove(where, one, dry=dry)
                if remove
                else _connect(where, one, every, sign, dry=dry)
            )
        except HumanNeededError as error:
            lacking.append(error)
    if not found:
        raise lacking[0]
    for why in lacking:  # there was a peer for another one
        output.aside(f"peer: {output.line(str(why))}")
    if not remove:
        _warn_of_keys(where)
    output.done(where, found, lambda: (line for one in found for line in _lines(one)))


def _connect(
    where: Where, agent: Agent, every: str | None, sign: Callable[[], Signing], *, dry: bool
) -> dict[str, Any]:
    name = checked_peer(_name(where, agent))
    if every == schedule.NEVER and not agent.parts:
        raise UsageError("that would connect nothing; `peer connect cron --remove` ends its ticks")
    mine = Where(home=where.home, network=where.network, name=name, json=where.json)
    stewards = paths.identities(where.home, "stewards")
    exists = bool(_called(where, name))
    if exists or not stewards:
        there = mine.identity()[1]
    else:
        there = _new(where, agent, name)
        mine = Where(home=where.home, network=there.share, name=there.address, json=where.json)
    known = plug.words(where.home, there)
    # What cannot be changed is found before anybody is made a member.
    changes, notes = plug.changes(agent, known)
    if agent.parts and find_program("peer") is None:
        folder = os.path.dirname(sys.executable)
        notes.append(f"its shell finds no `peer`: put {folder} into the PATH of your login shell")
    ticks = None
    if not dry:
        _member(where, mine, there, sign, exists=exists)
        # Once more: the program may have written its files while a passphrase was typed.
        changes, _ = plug.changes(agent, known)
        for change in changes:
            change.make()
        if agent.parts:
            ticks = schedule.begun(where, mine.identity()[1], every)
        else:  # then that is all there is to do
            ticks, notes = schedule.kept_in_step(mine, every)
    name = _shown(where, there)
    if not dry and agent.name in ENGINES and not _answers(mine):
        answers = f"`peer config set answer.with {agent.name} --as {name}`"
        notes.append(f"it answers only while it is open, unless you say: {answers}")
    return _about(agent, name, changes, dry) | {"every": ticks, "notes": notes, "made": not exists}


def _answers(where: Where) -> bool:
    """Whether an agent answers questions to this peer."""
    return bool(settings.load(where.identity()[0], os.environ).answer.with_)


def _called(where: Where, name: str) -> list[tuple[str, Identity]]:
    """The peers of this home that a name or an address means, with their directories."""
    found = paths.identities(where.home, "peers", name.partition("@")[0], faults=[])
    return [one for one in found if name in (one[1].name, one[1].address)]


def _shown(where: Where, identity: Identity) -> str:
    """What a peer of this home is called there: its name, where no other one has that."""
    return identity.address if len(_called(where, identity.name)) > 1 else identity.name


def _new(where: Where, agent: Agent, name: str) -> Identity:
    """Who a steward of this home is about to make; UsageError where the name is somebody's."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import taken

    steward = _steward(where)[1]
    new = replace(steward, name=name.partition("@")[0])
    if name not in (new.name, new.address):
        raise UsageError(f"the steward here makes peers of {new.cluster}; leave out the cluster")
    said = taken(where.home, new.share, new.name, SystemClock(), SystemEntropy())
    if said is not None:
        raise UsageError(
            f"{new.name} {said}, on another machine or in another home; give {agent.title} here"
            f" another name: `peer connect {agent.name} --as OTHER`"
        )
    return new


def _warn_of_keys(where: Where) -> None:
    """What an agent with a shell can do, whatever its commands refuse."""
    for folder, steward in paths.identities(where.home, "stewards"):
        if not keys.is_encrypted(folder):
            output.aside(
                f"peer: the key of {steward.name} has no passphrase, so agents here can sign with"
                f" it; for real work move {folder} to an account that no agent uses"
            )


def _name(where: Where, agent: Agent) -> str:
    """As whom a program is to be connected; HumanNeededError where there is no peer for it."""
    if where.name_typed and where.name:
        return where.name
    if not agent.parts:
        return where.identity()[1].name
    peers = [identity for _, identity in paths.identities(where.home, "peers", faults=[])]
    before = plug.connected_as(agent)
    if before is not None and _called(where, before):
        return before
    stewards = {identity.name for _, identity in paths.identities(where.home, "stewards")}
    others = {plug.connected_as(one) or one.name for one in AGENTS if one != agent}
    free = sorted({
        one.name for one in peers if others.isdisjoint({one.name, one.address})
    } - stewards)  # fmt: skip
    if agent.name in free or stewards:
        return agent.name
    if len(free) == 1:
        return free[0]
    if free:
        raise UsageError(f"which peer is {agent.title}? name one with --as: {', '.join(free)}")
    found = "nothing is set up here; create a network with `peer init DIR`"
    if peers:
        one = peers[0].name
        found = (
            f"no peer here is free for {agent.title}; let it be {one}, too, with"
            f" `peer connect {agent.name} --as {one}`"
        )
    raise HumanNeededError(
        f"{found}, or ask {_whom(where)} for `peer invite {agent.name}`, and type here"
        " `peer join DIR --code CODE` with the code that it prints"
    )


def _whom(where: Where) -> str:
    """The stewards of the networks that this home knows."""
    from peer.governance.in_force import ruling
    from peer.storage import home_in

    names: set[str] = set()
    for folder, identity in paths.identities(where.home, "peers", faults=[]):
        home = home_in(folder)
        names |= {one.name for one in ruling(home, identity.network).trust.root.stewards}
        home.close()
    return " or ".join(sorted(names)) or "a steward of the network"


def _steward(where: Where) -> tuple[str, Identity]:
    """The one steward of this home; --as names the peer, not the steward."""
    return _unnamed(where).steward()


def _unnamed(where: Where) -> Where:
    return Where(home=where.home, network=where.network, name=None, json=where.json)


def _member(
    where: Where, mine: Where, new: Identity, sign: Callable[[], Signing], *, exists: bool
) -> None:
    """Make the peer of a name where it is missing, and admit it where a steward's key is here."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.governance.in_force import authorization
    from peer.membership.join import join
    from peer.stewards.admission import admit

    if exists and authorization(mine.running()).member is not None:
        return
    stewards = paths.identities(where.home, "stewards")
    if stewards and _steward(where)[1].cluster == new.cluster:
        join(where.home, new.share, new.name, None, SystemClock(), SystemEntropy())
        signing = sign()
        signing.settled(
            lambda: admit(signing, new.name, None, reuse=False, confirm=lambda fingerprint: False)
        )


def _remove(where: Where, agent: Agent, *, dry: bool) -> dict[str, Any]:
    name = plug.connected_as(agent) or where.name or agent.name
    if not agent.parts:
        name = where.identity()[1].name
    found = _called(where, name)
    nobody = paths.Identity(name=name, cluster="", network="", share="", key="")
    known = plug.words(where.home, found[0][1] if found else nobody)
    name = _shown(where, found[0][1]) if found else name
    changes, _ = plug.changes(agent, known, remove=True)
    if not dry:
        for change in changes:
            change.make()
        for folder, identity in found if changes or not agent.parts else []:
            schedule.removed(where, folder, identity)
    notes = [f"{name} stays a member; `peer leave --as {name}` ends that"]
    if not found:
        notes = [f"no {name} lives in {where.home}; name its home with --home to end its ticks too"]
    return _about(agent, name, changes, dry) | {"removed": True, "notes": notes}


def _about(agent: Agent, name: str, changes: list[plug.Change], dry: bool) -> dict[str, Any]:
    files = [{"path": one.path, "lines": list(one.lines())} for one in changes]
    return {"agent": agent.name, "peer": name, "dry_run": dry, "files": files}


def _lines(found: dict[str, Any]) -> Iterator[str]:
    agent = next(one for one in AGENTS if one.name == found["agent"])
    verb = "would be" if found["dry_run"] else "is"
    how = "no longer connected" if found.get("removed") else "connected"
    when = f", and syncs {schedule.in_words(found['every'])}" if found.get("every") else ""
    yield f"{agent.title} {verb} {how} as {output.bold(found['peer'])}{when}"
    for file in found["files"]:
        came = sum(1 for line in file["lines"] if line.startswith("+"))
        yield f"  {output.line(file['path'])}  +{came} -{len(file['lines']) - came}"
        if found["dry_run"]:
            yield from (output.Verbatim(f"    {output.harmless(one)}") for one in file["lines"])
    if not found["files"] and agent.parts:
        yield "  its files are as they should be"
    for note in found["notes"]:
        yield f"  ! {output.line(note)}"


def _print(where: Where) -> None:
    """The entry of the MCP server, for any client."""
    identity = where.identity()[1]
    known = plug.words(where.home, identity)
    server = {
        "command": known["command"], "args": known["arguments"],
        "env": {"PEER_AGENT": known["name"], "PEER_HOME": known["home"]},
    }  # fmt: skip
    output.document({"mcpServers": {"peer": server}})
