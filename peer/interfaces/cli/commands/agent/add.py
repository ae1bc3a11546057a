"""`peer agent add` and `remove`: give this machine an agent, change its options, or remove it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.confirmation import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.scheduling import select_identity
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_line, parse_name
from peer.kernel.base.agent_config import AgentConfig
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.schedule import NEVER
from peer.kernel.base.text import format_count, format_exact_duration, format_usd
from peer.kernel.storage.paths import list_identities
from peer.service.environment import record_user_environment
from peer.service.installation.agent_options import AgentOptions
from peer.service.installation.hosted_agents import (
    AddedAgent,
    AgentPlan,
    add_agent,
    plan_agent,
    plan_removal,
    remove_agent,
)
from peer.trust.governance.authorization import get_authorization
from peer.trust.stewards.signing import SigningSession
from soma_protocol.errors import NotFoundError
from soma_protocol.records import field_names

_MAX_DAILY_TURNS = 100_000


@group.command(
    "add",
    short_help="Add an agent that works in a directory, or change its options.",
    examples=[
        'peer agent add research ~/agents/research --role "Tracks prices"',
        'peer agent add backup ~/agents/backup --run ./check.sh --every "0 9 * * *"',
        "peer agent add echo ~/agents/echo --python agent.py:turn",
    ],
)
@click.argument("name")
@click.argument("directory", metavar="[DIR]", required=False)
@click.option("--role", metavar="TEXT", help="One line that says what the agent is for")
@click.option("--run", "command", metavar="COMMAND", help="Take turns with this shell command")
@click.option("--python", "function", metavar="FILE:FUNCTION", help="Take turns with this function")
@click.option(
    "--every",
    metavar="SCHEDULE",
    help="Interval, cron expression or never, for work on goals  [default: 6h]",
)
@click.option(
    "--budget", "budget_usd", type=float, metavar="DOLLARS", help="Daily cost  [default: 5]"
)
@click.option(
    "--max-turns",
    type=click.IntRange(1, _MAX_DAILY_TURNS),
    metavar="N",
    help="Daily turns  [default: 100]",
)
@click.option("--timeout", metavar="TIME", help="Longest turn  [default: 30m]")
@click.option(
    "--export/--no-export",
    "exports_insights",
    default=None,
    help="Let its insights cross links to other clusters  [default: yes]",
)
@click.option(
    "--read-linked/--no-read-linked",
    "linked_insights",
    default=None,
    help="Show it linked clusters' insights  [default: only in the sandbox]",
)
@YES_OPTION
@passphrase_option
def add_command(
    invocation: Invocation, *, name: str, yes: bool, passphrase_file: str | None, **given: Any
) -> None:
    """Add the agent NAME, which keeps its instructions and notes in DIR.

    The agent takes a turn when it has a message, and on its schedule if it has a goal or a
    HEARTBEAT.md. A command or a function runs without a sandbox.

    Repeat the command, with or without DIR, to change only the options that you give.
    """
    name = parse_name(name)
    if given["directory"] is not None:
        given["directory"] = parse_directory(given["directory"])
    if given["role"] is not None:
        given["role"] = parse_line(given["role"], "the role")
    host = _open_host(invocation, "add agents")
    options = AgentOptions(**given)
    plan = plan_agent(host, name, options)
    if plan.config != plan.previous or not plan.is_admitted:
        risks = _list_risks(plan.config)
        confirm_changes(
            _describe_agent(host, plan, options), risks, yes=yes, default=True, width=80
        )
    signing = None if plan.is_admitted else _open_steward(invocation, host, passphrase_file)
    record_user_environment(host)  # Scheduled turns must find the same programs as this shell.
    added = add_agent(host, plan, signing)
    warnings = list(added.warnings)
    for extra in options.extra:
        warnings += extra.list_warnings(host, plan.config, is_new=plan.previous is None)
    for warning in warnings:
        output.print_warning(warning)
    value = {field: getattr(plan.config, field) for field in field_names(plan.config)} | {
        "name": name,
        "host": host.name,
        "reads_linked_insights": plan.config.reads_linked_insights,
        "changed": plan.config != plan.previous or not plan.is_admitted,
        "admitted": added.admit_command is None,
        "admit_command": added.admit_command,
        "created_files": added.created_files,
    }
    output.print_committed(invocation, value, lambda: _format_added(plan, added))


@group.command(
    "remove",
    short_help="Remove an agent, and keep its directory.",
    examples=["peer agent remove research"],
)
@click.argument("name")
@passphrase_option
def remove_command(invocation: Invocation, name: str, passphrase_file: str | None) -> None:
    """Stop the agent NAME and end its membership. Its directory is kept.

    Its key, its inbox and the log of its turns are deleted. The name can be added again.
    """
    name = parse_name(name)
    host = _open_host(invocation, "remove agents")
    removal = plan_removal(host, name)
    signing = _open_steward(invocation, host, passphrase_file) if removal.member_keys else None
    remove_agent(host, removal, signing)
    needs_steward = removal.member_keys and signing is None
    revoke_command = f"peer member revoke {name}" if needs_steward else None
    value = {
        "name": name,
        "directory": removal.directory,
        "dropped_messages": removal.unanswered,
        "revoke_command": revoke_command,
    }
    lines = [f"{output.bold(name)} is removed"]
    if removal.directory:
        lines.append(shorten_paths(f"its files stay in {removal.directory}"))
    if removal.unanswered:
        count = format_count(
            removal.unanswered, "unanswered message was", "unanswered messages were"
        )
        lines.append(f"{count} dropped")
    if revoke_command:
        lines.append("its key is deleted here; to revoke it, run this where the steward's key is:")
        lines.append(f"  {revoke_command}")
    output.print_committed(invocation, value, lambda: lines)


def _open_host(invocation: Invocation, action: str) -> LocalPeer:
    if not list_identities(invocation.home, "peers"):
        raise NotFoundError("this machine is not in a network yet", "run `peer setup` first")
    host = invocation.open_context()
    require_user(host.caller, action)
    return host


def _open_steward(
    invocation: Invocation, host: LocalPeer, passphrase_file: str | None
) -> SigningSession | None:
    """Unlock a steward's key for the host's network, or return None if this home has none."""
    stewards = [
        identity.name
        for _, identity in list_identities(invocation.home, "stewards")
        if identity.network == host.identity.network
    ]
    if not stewards:
        return None
    selected = select_identity(invocation, host.identity)
    selected.name = host.name if host.name in stewards else stewards[0]
    signing = open_signing(selected, passphrase_file)
    signing.unlock()  # A wrong passphrase must change nothing.
    return signing


def _describe_agent(host: LocalPeer, plan: AgentPlan, options: AgentOptions) -> Iterator[str]:
    """Yield an imperative phrase for each thing that the agent may do."""
    config = plan.config
    verb = "add" if plan.previous is None else "update"
    yield f"{verb} the agent {plan.name}, which works in {config.directory}"
    if config.engines:
        yield f"run {', or else '.join(config.engines)} for its turns"
    else:
        yield f"run `{config.command or config.function}` for its turns"
    for extra in options.extra:
        yield from extra.describe(host, config)
    yield from _describe_linked_sharing(host, plan)
    yield "wake it for messages from you and your team"
    if config.every != NEVER:
        schedule = f"at `{config.every}`" if " " in config.every else f"every {config.every}"
        yield f"also wake it {schedule}, if it has a goal or a HEARTBEAT.md"
    cost = f"{format_usd(config.budget_micro_usd / 1e6)} and " if config.engines else ""
    turns = format_count(config.max_turns, "turn")
    timeout = format_exact_duration(config.timeout_ms)
    yield f"limit it to {cost}{turns} a day, and each turn to {timeout}"


def _describe_linked_sharing(host: LocalPeer, plan: AgentPlan) -> Iterator[str]:
    """Yield whether the agent exports and reads insights, if there is a link or a choice."""
    config = plan.config
    previous = plan.previous or AgentConfig(directory="")
    roster = get_authorization(host).roster
    is_default = previous.exports_insights and config.exports_insights
    if is_default and config.linked_insights is None and not (roster and roster.linked):
        return
    if not config.exports_insights:
        yield "keep its insights from linked clusters (--export changes that)"
        if plan.previous and previous.exports_insights:
            yield "leave those that have already crossed a link where they are"
    elif previous.exports_insights:
        yield "export its insights to linked clusters (--no-export changes that)"
    else:
        yield "export its future insights, but none written under --no-export"
    if config.reads_linked_insights:
        yield "show it linked clusters' insights (--no-read-linked changes that)"
    else:
        yield "show it no insights of linked clusters (--read-linked changes that)"


def _list_risks(config: AgentConfig) -> Iterator[str]:
    if config.engines and config.is_unconfined:
        yield "the engine runs WITHOUT the sandbox: a message can make it do all that you can"
    elif not config.engines:
        runner = "command" if config.command else "function"
        yield f"the {runner} runs WITHOUT the sandbox, with all of your rights"
    if config.linked_insights and (config.is_unconfined or not config.engines):
        yield "it reads text from other clusters WITHOUT the sandbox, and may act on it"


def _format_added(plan: AgentPlan, added: AddedAgent) -> Iterator[str]:
    """Yield the agent's state and the next step."""
    name = plan.name
    if added.admit_command:
        yield f"{output.bold(name)} is waiting to be admitted"
    elif not plan.is_admitted:
        yield f"{output.bold(name)} is now an agent"
    else:
        yield f"{output.bold(name)} is {'unchanged' if plan.config == plan.previous else 'updated'}"
    if added.created_files:
        files = " and ".join(added.created_files)
        yield shorten_paths(f"wrote {files} in {plan.config.directory}")
    if added.schedule:
        yield f"this machine now syncs {added.schedule}, which wakes its agents"
    if added.admit_command:
        yield "it starts by itself once you run this where the steward's key is:"
        yield f"  {added.admit_command}"
    else:
        yield f'next: peer send {name} "What can you do?" --wait answer'
