"""`peer connect`: connect an agent CLI to the network as its own peer."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import click

from peer.cli.arguments import parse_peer
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.scheduling import EVERY_OPTION, NEVER, schedule_and_tick
from peer.cli.signing import open_signing, passphrase_option
from peer.core import keys, settings
from peer.formatting import output
from peer.integrations.agents import install
from peer.integrations.agents.catalog import AGENTS, AgentProgram
from peer.integrations.agents.identity import (
    choose_peer_name,
    ensure_member,
    find_peers,
    get_display_name,
    plan_identity,
)
from peer.platform.programs import find_program
from peer.scheduling.install import (
    describe_cron,
    install_default_schedule,
    remove_schedule,
)
from peer.stewards.signing import SigningSession
from peer.storage import paths
from peer.worker.engines import ENGINES
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError


@click.command(
    epilog=output.format_examples(
        "peer connect claude",
        "peer connect codex --as reviewer --dry-run",
        "peer connect",
        "peer connect claude --remove",
        "peer connect --print",
    )
)
@click.argument("agent", required=False, type=click.Choice([agent.name for agent in AGENTS]))
@EVERY_OPTION
@click.option("--dry-run", is_flag=True, help="Show the changes without making them")
@click.option(
    "--remove", is_flag=True, help="Undo the changes to the agent's settings; keep the peer"
)
@click.option(
    "--print", "print_config", is_flag=True, help="Print the configuration for any other MCP client"
)
@passphrase_option
@common_options
def command(
    invocation: Invocation,
    *,
    agent: str | None,
    every: str | None,
    dry_run: bool,
    remove: bool,
    print_config: bool,
    passphrase_file: str | None,
) -> None:
    """Connect AGENT as its own peer; without AGENT, connect every installed agent.

    This adds tools, hooks and instructions to the agent's settings and schedules a sync every five
    minutes. In a home with a steward's key the peer is created and admitted; elsewhere, run `peer
    join` first. A connected agent cannot run steward commands. Use `cron` for a peer without an
    agent CLI.
    """
    if print_config:
        _print_mcp_config(invocation)
        return
    programs = (
        [program for program in AGENTS if program.name == agent]
        if agent
        else install.list_installed_agents()
    )
    if remove and not programs:
        output.print_committed(
            invocation, [], lambda: ["no agent is connected here; nothing to do"]
        )
        return
    if not programs:
        names = ", ".join(program.name for program in AGENTS)
        raise NotFoundError(f"no supported agent is installed; specify one of: {names}")
    if len(programs) > 1 and invocation.is_name_explicit:
        raise UsageError(
            f"several agents are installed; specify which one should be {invocation.name}: `peer "
            "connect AGENT --as …`"
        )
    # All agents share one session, because it holds the signing lock.
    get_signing = cache(lambda: open_signing(_without_name(invocation), passphrase_file))
    results = list[dict[str, Any]]()
    errors = list[HumanNeededError]()
    for program in programs:
        try:
            results.append(
                _disconnect_agent(invocation, program, dry_run=dry_run)
                if remove
                else _connect_agent(invocation, program, every, get_signing, dry_run=dry_run)
            )
        except HumanNeededError as error:
            errors.append(error)
    if not results:
        raise errors[0]
    for skipped in errors:  # At least one other agent succeeded.
        output.print_note(f"peer: {output.sanitize_line(str(skipped))}")
    if not remove:
        _warn_about_unencrypted_keys(invocation)
    output.print_committed(
        invocation, results, lambda: (line for result in results for line in _format_result(result))
    )


def _connect_agent(
    invocation: Invocation,
    agent: AgentProgram,
    every: str | None,
    get_signing: Callable[[], SigningSession],
    *,
    dry_run: bool,
) -> dict[str, Any]:
    """Connect one agent, creating its peer if needed, and return a JSON summary."""
    name = parse_peer(choose_peer_name(invocation, agent))
    if every == NEVER and not agent.parts:
        raise UsageError(
            "`--every never` leaves nothing to connect; to stop the syncs, run `peer connect "
            "cron --remove`"
        )
    peer_invocation = Invocation(
        home=invocation.home, network=invocation.network, name=name, json=invocation.json
    )
    stewards = paths.list_identities(invocation.home, "stewards")
    exists = bool(find_peers(invocation, name))
    if exists or not stewards:
        identity = peer_invocation.identity()[1]
    else:
        identity = plan_identity(invocation, agent, name)
        peer_invocation = Invocation(
            home=invocation.home,
            network=identity.share,
            name=identity.address,
            json=invocation.json,
        )
    placeholders = install.build_placeholders(invocation.home, identity)
    # Detect unusable configuration files before admitting a member.
    changes, notes = install.plan_changes(agent, placeholders)
    if agent.parts and find_program("peer") is None:
        folder = os.path.dirname(sys.executable)
        notes.append(
            f"the agent's shell cannot find `peer`; add {folder} to the PATH of your login shell"
        )
    cron = None
    if not dry_run:
        ensure_member(invocation, peer_invocation, identity, get_signing, exists=exists)
        # Plan again, because the agent may have changed its files during the passphrase prompt.
        changes, _ = install.plan_changes(agent, placeholders)
        for change in changes:
            change.apply()
        if agent.parts:
            cron = schedule_and_tick(invocation, peer_invocation.identity()[1], every)
        else:  # The schedule is all that `cron` needs, so a failure is an error.
            cron, notes = install_default_schedule(
                peer_invocation.home, *peer_invocation.identity(), every
            )
    name = get_display_name(invocation, identity)
    if not dry_run and agent.name in ENGINES and not _has_auto_answer(peer_invocation):
        enable_command = f"`peer config set answer.with {agent.name} --as {name}`"
        notes.append(
            f"the agent answers only during a session; to answer at any time: {enable_command}"
        )
    return _summarize_changes(agent, name, changes, dry_run) | {
        "every": cron,
        "notes": notes,
        "created": not exists,
    }


def _has_auto_answer(invocation: Invocation) -> bool:
    """Return whether an engine is configured to answer this peer's questions."""
    return bool(settings.load_settings(invocation.identity()[0], os.environ).answer.with_)


def _warn_about_unencrypted_keys(invocation: Invocation) -> None:
    """Warn that an agent with a shell can use any unencrypted steward key in this home."""
    for folder, steward in paths.list_identities(invocation.home, "stewards"):
        if not keys.is_key_encrypted(folder):
            output.print_note(
                f"peer: the key of {steward.name} has no passphrase, so agents here can sign with"
                f" it; in production, move {folder} to an account that no agent uses"
            )


def _without_name(invocation: Invocation) -> Invocation:
    """Return the invocation without `--as`, which names the peer and not the steward."""
    return Invocation(
        home=invocation.home, network=invocation.network, name=None, json=invocation.json
    )


def _disconnect_agent(
    invocation: Invocation, agent: AgentProgram, *, dry_run: bool
) -> dict[str, Any]:
    """Remove one agent's configuration and schedule, and return a JSON summary."""
    name = install.find_connected_address(agent) or invocation.name or agent.name
    if not agent.parts:
        name = invocation.identity()[1].name
    peers = find_peers(invocation, name)
    unknown_peer = paths.Identity(name=name, cluster="", network="", share="", key="")
    placeholders = install.build_placeholders(
        invocation.home, peers[0][1] if peers else unknown_peer
    )
    name = get_display_name(invocation, peers[0][1]) if peers else name
    changes, _ = install.plan_changes(agent, placeholders, remove=True)
    if not dry_run:
        for change in changes:
            change.apply()
        for folder, identity in peers if changes or not agent.parts else []:
            remove_schedule(invocation.home, folder, identity)
    notes = [f"{name} is still a member; to remove it, run `peer leave --as {name}`"]
    if not peers:
        notes = [
            (
                f"{name} is not in {invocation.home}; pass its home with --home to remove its "
                "schedule too"
            )
        ]
    return _summarize_changes(agent, name, changes, dry_run) | {"removed": True, "notes": notes}


def _summarize_changes(
    agent: AgentProgram, name: str, changes: list[install.FileChange], dry_run: bool
) -> dict[str, Any]:
    files = [{"path": change.path, "lines": list(change.diff())} for change in changes]
    return {"agent": agent.name, "peer": name, "dry_run": dry_run, "files": files}


def _format_result(result: dict[str, Any]) -> Iterator[str]:
    """Yield the outcome for one agent, its changed files and any notes."""
    agent = next(program for program in AGENTS if program.name == result["agent"])
    verb = "would be" if result["dry_run"] else "is"
    state = "no longer connected" if result.get("removed") else "connected"
    schedule = f", and syncs {describe_cron(result['every'])}" if result.get("every") else ""
    yield f"{agent.title} {verb} {state} as {output.bold(result['peer'])}{schedule}"
    for file in result["files"]:
        added = sum(1 for line in file["lines"] if line.startswith("+"))
        yield f"  {output.sanitize_line(file['path'])}  +{added} -{len(file['lines']) - added}"
        if result["dry_run"]:
            yield from (
                output.Verbatim(f"    {output.sanitize_text(line)}") for line in file["lines"]
            )
    if not result["files"] and agent.parts:
        yield "  the agent's configuration is already up to date"
    for note in result["notes"]:
        yield f"  ! {output.sanitize_line(note)}"


def _print_mcp_config(invocation: Invocation) -> None:
    """Print the `mcpServers` entry that any MCP client can use."""
    identity = invocation.identity()[1]
    placeholders = install.build_placeholders(invocation.home, identity)
    server = {
        "command": placeholders["command"],
        "args": placeholders["arguments"],
        "env": {"PEER_AGENT": placeholders["name"], "PEER_HOME": placeholders["home"]},
    }
    output.print_json({"mcpServers": {"peer": server}})
