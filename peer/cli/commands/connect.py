"""`peer connect`: plug an agent in as a peer of its own."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from functools import cache
from typing import TYPE_CHECKING, Any

import click

from peer.cli.arguments import parse_peer
from peer.cli.commands import schedule
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_signing, passphrase_option
from peer.core import keys, settings
from peer.core.programs import find_program
from peer.formatting import output
from peer.integrations.agents import install
from peer.integrations.agents.catalog import AGENTS, AgentProgram
from peer.storage import paths
from peer.worker.engines import ENGINES
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.stewards.signing import SigningSession
    from peer.storage.paths import Identity


@click.command(
    epilog=output.format_examples(
        "peer connect claude",
        "peer connect codex --as reviewer --dry-run",
        "peer connect",
        "peer connect claude --remove",
        "peer connect --print",
    )
)
@click.argument("agent", required=False, type=click.Choice([one.name for one in AGENTS]))
@schedule.EVERY_OPTION
@click.option(
    "--dry-run", "dry", is_flag=True, help="Only show what would be changed, line by line"
)
@click.option("--remove", is_flag=True, help="Take out what this command put in; the peer stays")
@click.option("--print", "shown", is_flag=True, help="Print what any other client of MCP needs")
@passphrase_option
@common_options
def command(
    invocation: Invocation,
    *,
    agent: str | None,
    every: str | None,
    dry: bool,
    remove: bool,
    shown: bool,
    passphrase_file: str | None,
) -> None:
    """Plug AGENT in as a peer of its own; without AGENT, every one that is installed here.

    It gets tools, hooks and instructions in its own settings, and syncs every five minutes. Beside
    a steward's key the peer is made and admitted, elsewhere `peer join` has made it. An agent gets
    an agent's commands: those of stewards refuse it. `cron` is for a peer without a program.
    """
    if shown:
        _print_mcp_config(invocation)
        return
    chosen = (
        [one for one in AGENTS if one.name == agent] if agent else install.list_installed_agents()
    )
    if remove and not chosen:
        output.print_committed(
            invocation, [], lambda: ["no agent is connected here; nothing to do"]
        )
        return
    if not chosen:
        names = ", ".join(one.name for one in AGENTS)
        raise NotFoundError(f"no agent that is known was found here; name one: {names}")
    if len(chosen) > 1 and invocation.is_name_explicit:
        raise UsageError(
            f"name the agent that is to be {invocation.name}: `peer connect AGENT --as …`"
        )
    sign = cache(
        lambda: open_signing(_without_name(invocation), passphrase_file)
    )  # one at a time may
    found = list[dict[str, Any]]()
    lacking = list[HumanNeededError]()
    for one in chosen:
        try:
            found.append(
                _disconnect_agent(invocation, one, dry_run=dry)
                if remove
                else _connect_agent(invocation, one, every, sign, dry_run=dry)
            )
        except HumanNeededError as error:
            lacking.append(error)
    if not found:
        raise lacking[0]
    for why in lacking:  # there was a peer for another one
        output.print_note(f"peer: {output.sanitize_line(str(why))}")
    if not remove:
        _warn_about_unencrypted_keys(invocation)
    output.print_committed(
        invocation, found, lambda: (line for one in found for line in _format_result(one))
    )


def _connect_agent(
    invocation: Invocation,
    agent: AgentProgram,
    every: str | None,
    get_signing: Callable[[], SigningSession],
    *,
    dry_run: bool,
) -> dict[str, Any]:
    name = parse_peer(_choose_peer_name(invocation, agent))
    if every == schedule.NEVER and not agent.parts:
        raise UsageError("that would connect nothing; `peer connect cron --remove` ends its ticks")
    mine = Invocation(
        home=invocation.home, network=invocation.network, name=name, json=invocation.json
    )
    stewards = paths.list_identities(invocation.home, "stewards")
    exists = bool(_find_peers(invocation, name))
    if exists or not stewards:
        there = mine.identity()[1]
    else:
        there = _plan_identity(invocation, agent, name)
        mine = Invocation(
            home=invocation.home, network=there.share, name=there.address, json=invocation.json
        )
    known = install.build_placeholders(invocation.home, there)
    # What cannot be changed is found before anybody is made a member.
    changes, notes = install.plan_changes(agent, known)
    if agent.parts and find_program("peer") is None:
        folder = os.path.dirname(sys.executable)
        notes.append(f"its shell finds no `peer`: put {folder} into the PATH of your login shell")
    ticks = None
    if not dry_run:
        _ensure_member(invocation, mine, there, get_signing, exists=exists)
        # Once more: the program may have written its files while a passphrase was typed.
        changes, _ = install.plan_changes(agent, known)
        for change in changes:
            change.apply()
        if agent.parts:
            ticks = schedule.schedule_and_tick(invocation, mine.identity()[1], every)
        else:  # then that is all there is to do
            ticks, notes = schedule.install_default_schedule(mine, every)
    name = _get_display_name(invocation, there)
    if not dry_run and agent.name in ENGINES and not _has_auto_answer(mine):
        answers = f"`peer config set answer.with {agent.name} --as {name}`"
        notes.append(f"it answers only while it is open, unless you say: {answers}")
    return _summarize_changes(agent, name, changes, dry_run) | {
        "every": ticks,
        "notes": notes,
        "made": not exists,
    }


def _has_auto_answer(invocation: Invocation) -> bool:
    """Whether an agent answers questions to this peer."""
    return bool(settings.load_settings(invocation.identity()[0], os.environ).answer.with_)


def _find_peers(invocation: Invocation, name: str) -> list[tuple[str, Identity]]:
    """The peers of this home that a name or an address means, with their directories."""
    found = paths.list_identities(invocation.home, "peers", name.partition("@")[0], errors=[])
    return [one for one in found if name in (one[1].name, one[1].address)]


def _get_display_name(invocation: Invocation, identity: Identity) -> str:
    """What a peer of this home is called there: its name, where no other one has that."""
    return identity.address if len(_find_peers(invocation, identity.name)) > 1 else identity.name


def _plan_identity(invocation: Invocation, agent: AgentProgram, name: str) -> Identity:
    """Who a steward of this home is about to make; UsageError where the name is somebody's."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.join import find_name_conflict

    steward = _find_steward(invocation)[1]
    new = replace(steward, name=name.partition("@")[0])
    if name not in (new.name, new.address):
        raise UsageError(f"the steward here makes peers of {new.cluster}; leave out the cluster")
    said = find_name_conflict(invocation.home, new.share, new.name, SystemClock(), SystemEntropy())
    if said is not None:
        raise UsageError(
            f"{new.name} {said}, on another machine or in another home; give {agent.title} here"
            f" another name: `peer connect {agent.name} --as OTHER`"
        )
    return new


def _warn_about_unencrypted_keys(invocation: Invocation) -> None:
    """What an agent with a shell can do, whatever its commands refuse."""
    for folder, steward in paths.list_identities(invocation.home, "stewards"):
        if not keys.is_key_encrypted(folder):
            output.print_note(
                f"peer: the key of {steward.name} has no passphrase, so agents here can sign with"
                f" it; for real work move {folder} to an account that no agent uses"
            )


def _choose_peer_name(invocation: Invocation, agent: AgentProgram) -> str:
    """As whom a program is to be connected; HumanNeededError where there is no peer for it."""
    if invocation.is_name_explicit and invocation.name:
        return invocation.name
    if not agent.parts:
        return invocation.identity()[1].name
    peers = [identity for _, identity in paths.list_identities(invocation.home, "peers", errors=[])]
    before = install.find_connected_address(agent)
    if before is not None and _find_peers(invocation, before):
        return before
    stewards = {identity.name for _, identity in paths.list_identities(invocation.home, "stewards")}
    others = {install.find_connected_address(one) or one.name for one in AGENTS if one != agent}
    free = sorted(
        {one.name for one in peers if others.isdisjoint({one.name, one.address})} - stewards
    )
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
        f"{found}, or ask {_describe_stewards(invocation)} for `peer invite {agent.name}`, and type here"
        " `peer join DIR --code CODE` with the code that it prints"
    )


def _describe_stewards(invocation: Invocation) -> str:
    """The stewards of the networks that this home knows."""
    from peer.governance.authorization import load_effective_documents
    from peer.storage import open_home_in

    names: set[str] = set()
    for folder, identity in paths.list_identities(invocation.home, "peers", errors=[]):
        home = open_home_in(folder)
        names |= {
            one.name for one in load_effective_documents(home, identity.network).trust.root.stewards
        }
        home.close()
    return " or ".join(sorted(names)) or "a steward of the network"


def _find_steward(invocation: Invocation) -> tuple[str, Identity]:
    """The one steward of this home; --as names the peer, not the steward."""
    return _without_name(invocation).steward()


def _without_name(invocation: Invocation) -> Invocation:
    return Invocation(
        home=invocation.home, network=invocation.network, name=None, json=invocation.json
    )


def _ensure_member(
    invocation: Invocation,
    peer_invocation: Invocation,
    identity: Identity,
    get_signing: Callable[[], SigningSession],
    *,
    exists: bool,
) -> None:
    """Make the peer of a name where it is missing, and admit it where a steward's key is here."""
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.governance.authorization import get_authorization
    from peer.membership.join import join_network
    from peer.stewards.admission import admit_peer

    if exists and get_authorization(peer_invocation.open_context()).member is not None:
        return
    stewards = paths.list_identities(invocation.home, "stewards")
    if stewards and _find_steward(invocation)[1].cluster == identity.cluster:
        join_network(
            invocation.home, identity.share, identity.name, None, SystemClock(), SystemEntropy()
        )
        signing = get_signing()
        signing.retry_on_conflict(
            lambda: admit_peer(
                signing, identity.name, None, reuse=False, confirm=lambda fingerprint: False
            )
        )


def _disconnect_agent(
    invocation: Invocation, agent: AgentProgram, *, dry_run: bool
) -> dict[str, Any]:
    name = install.find_connected_address(agent) or invocation.name or agent.name
    if not agent.parts:
        name = invocation.identity()[1].name
    found = _find_peers(invocation, name)
    nobody = paths.Identity(name=name, cluster="", network="", share="", key="")
    known = install.build_placeholders(invocation.home, found[0][1] if found else nobody)
    name = _get_display_name(invocation, found[0][1]) if found else name
    changes, _ = install.plan_changes(agent, known, remove=True)
    if not dry_run:
        for change in changes:
            change.apply()
        for folder, identity in found if changes or not agent.parts else []:
            schedule.remove_schedule(invocation, folder, identity)
    notes = [f"{name} stays a member; `peer leave --as {name}` ends that"]
    if not found:
        notes = [
            f"no {name} lives in {invocation.home}; name its home with --home to end its ticks too"
        ]
    return _summarize_changes(agent, name, changes, dry_run) | {"removed": True, "notes": notes}


def _summarize_changes(
    agent: AgentProgram, name: str, changes: list[install.FileChange], dry_run: bool
) -> dict[str, Any]:
    files = [{"path": one.path, "lines": list(one.diff())} for one in changes]
    return {"agent": agent.name, "peer": name, "dry_run": dry_run, "files": files}


def _format_result(result: dict[str, Any]) -> Iterator[str]:
    agent = next(one for one in AGENTS if one.name == result["agent"])
    verb = "would be" if result["dry_run"] else "is"
    how = "no longer connected" if result.get("removed") else "connected"
    when = f", and syncs {schedule.describe_cron(result['every'])}" if result.get("every") else ""
    yield f"{agent.title} {verb} {how} as {output.bold(result['peer'])}{when}"
    for file in result["files"]:
        came = sum(1 for line in file["lines"] if line.startswith("+"))
        yield f"  {output.sanitize_line(file['path'])}  +{came} -{len(file['lines']) - came}"
        if result["dry_run"]:
            yield from (
                output.Verbatim(f"    {output.sanitize_text(one)}") for one in file["lines"]
            )
    if not result["files"] and agent.parts:
        yield "  its files are as they should be"
    for note in result["notes"]:
        yield f"  ! {output.sanitize_line(note)}"


def _print_mcp_config(invocation: Invocation) -> None:
    """The entry of the MCP server, for any client."""
    identity = invocation.identity()[1]
    known = install.build_placeholders(invocation.home, identity)
    server = {
        "command": known["command"],
        "args": known["arguments"],
        "env": {"PEER_AGENT": known["name"], "PEER_HOME": known["home"]},
    }
    output.print_json({"mcpServers": {"peer": server}})
