"""`peer channel`: connect a bot and pair it with its owner, and invite other people to it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import get_args

import click

from peer.agents.replication.receive import refresh_copies
from peer.agents.status import list_agents
from peer.channels.bots.accounts import load_bot_class, open_bot
from peer.channels.election import find_reader, list_bots, list_shared_accounts
from peer.channels.wire import Service
from peer.home.caller import require_user
from peer.home.config.channel_settings import get_bot_settings
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import read_secret
from peer.home.storage.paths import expand_user_path
from peer.home.text import Row
from peer.interfaces.chat.invitations import (
    CODE_LIFETIME_DAYS,
    create_code,
    has_expired,
    invite_person,
    remove_person,
)
from peer.interfaces.chat.pairing import CODE_LIFETIME_MINUTES, pair_bot, remove_bot
from peer.interfaces.cli.groups import PeerGroup
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.prompts import ask_secret
from peer.interfaces.conversation import list_agents_naming
from peer.interfaces.formatting import output
from peer.service.scheduling.service import read_service_status
from peer.trust.people import Person, list_joined, load_people
from peer.trust.policy import list_own_machines
from soma_protocol.errors import UsageError

command = PeerGroup(
    "channel",
    help="Connect a Telegram or Discord bot, and invite your colleagues to it.",
    examples=["peer channel add telegram", "peer channel invite manager", "peer channel list"],
)


@command.command(
    "add",
    context_settings={"allow_extra_args": True},  # Click's own error would repeat a token.
    short_help="Connect a Telegram or Discord bot.",
    examples=["peer channel add telegram", "peer channel add discord --file ~/token.txt"],
)
@click.argument("service", metavar="PROVIDER", type=click.Choice(get_args(Service)))
@click.option(
    "--file", metavar="F", type=expand_user_path, help="Read the token from this file; - is stdin"
)
def add_channel(invocation: Invocation, *, service: Service, file: str | None) -> None:
    """Connect a bot on PROVIDER, `telegram` or `discord`, to talk to your agents from a phone.

    Run it on a machine that stays on.

    Note: You are asked for the bot's token, and get a code to send to the bot. It then accepts only
    you, and the people whom you invite.
    """
    if click.get_current_context().args:
        raise UsageError("a token is not taken as an argument", "leave it out, or use --file")
    _connect(invocation, _open_host(invocation), service, file)


@command.command(
    "invite", short_help="Invite a colleague to the bot.", examples=["peer channel invite manager"]
)
@click.argument("name")
def invite(invocation: Invocation, *, name: str) -> None:
    """Print a code with which a colleague joins the bot as NAME. It works once, for three days.

    Note: They can then ask the agents that have NAME in `people` in their agent.toml, and decide
    the calls of the connections that have it in `approvers`. They need no machine of their own.
    """
    host = _open_host(invocation)
    if not (bots := list_bots(host)):
        raise UsageError("no bot is connected", "connect one with `peer channel add telegram`")
    code = create_code(host)
    instructions = []
    for _, account in bots:
        with open_bot(account) as bot:
            instructions.append(bot.describe_invitation(code))
    invite_person(host, name, code)
    person = _describe_person(host, load_people(host)[name])
    lines = [
        f"Send this to {name} in private. It works once, within {CODE_LIFETIME_DAYS} days.",
        "",
        *"\n".join(instructions).split("\n"),
        "",
        _format_person(person),
    ]
    result = person | {"code": code, "instructions": instructions}
    output.print_committed(invocation, result, lambda: lines)
    if not (person["agents"] or person["approves"]):
        output.print_warning(
            f'no agent is known to name {name}; put people = ["{name}"] in an agent.toml, or '
            f'approvers = ["{name}"] under a connection, and run `peer agent add AGENT`'
        )
    reads_discord = any(reader == host.name and bot.service == "discord" for reader, bot in bots)
    if reads_discord and host.folder and not read_service_status(host.folder).pid:
        output.print_warning(
            "Discord delivers the code only to a running service; "
            "start one with `peer config schedule 5m`"
        )


@command.command("list", examples=["peer channel list"])
def list_channels(invocation: Invocation) -> None:
    """List the bots, and the invited people with their rights."""
    host = _open_host(invocation)
    refresh_copies(host)
    bots = [
        {"service": bot.service, "user": bot.user, "reader": find_reader(host, reader, bot)}
        for reader, bot in list_bots(host)
    ]
    people = [
        _describe_person(host, person)
        for person in load_people(host).values()
        if person.state != "removed"
    ]
    lines = [
        f"{bot['service']}: you are user {bot['user']}; {bot['reader']} reads it" for bot in bots
    ]
    lines = lines or ["No bot is connected. Connect one with `peer channel add telegram`."]
    lines += map(_format_person, people)
    output.print_committed(invocation, {"bots": bots, "people": people}, lambda: lines)
    for problem in host.home.problems.list_open("notification"):
        output.print_warning(f"{problem.text!s}; {problem.remedy}")


def _describe_person(host: LocalPeer, person: Person) -> Row:
    return {
        "name": person.name,
        "state": "expired" if has_expired(host, person) else person.state,
        "service": person.service or None,
        "user": person.user or None,
        "agents": list_agents_naming(host, person.name),
        "approves": list_agents_naming(host, person.name, as_approver=True),
    }


def _format_person(person: Row) -> str:
    state = f"user {person['user']} on {person['service']}" if person["user"] else person["state"]
    rights = [
        f"{verb} {', '.join(person[key])}"
        for key, verb in (("agents", "can ask"), ("approves", "approves calls of"))
        if person[key]
    ]
    return (
        f"{person['name']}: {'; '.join([state, *(rights or ['no agent is known to name them'])])}"
    )


@command.command(
    "remove",
    short_help="Disconnect a bot, or remove a colleague.",
    examples=["peer channel remove telegram", "peer channel remove manager"],
)
@click.argument("name")
def remove_channel(invocation: Invocation, *, name: str) -> None:
    """Disconnect the bot NAME, `telegram` or `discord`, or remove the invited person NAME.

    A person's open requests are cancelled.

    Note: A bot's stored token is deleted from this machine.
    """
    host = _open_host(invocation)
    for service in get_args(Service):
        if service == name:
            _disconnect(invocation, host, service)
            return
    cancelled, gaps = remove_person(host, name)
    lines = [f"removed {name}"]
    if cancelled:
        lines.append(f"cancelling their requests: {', '.join(each[:8] for each in cancelled)}")
    result = {"name": name, "removed": True, "cancelled": cancelled}
    output.print_committed(invocation, result, lambda: lines)
    if machines := list_own_machines(host):
        output.print_warning(f"on {', '.join(machines)}, this takes effect with the next sync")
    if agents := {
        *list_agents_naming(host, name),
        *list_agents_naming(host, name, as_approver=True),
    }:
        gaps.append(
            f"also delete {name} from the agent.toml of {', '.join(sorted(agents))}; "
            "a new member or person of that name would get these rights"
        )
    for gap in gaps:
        output.print_warning(gap)


def _open_host(invocation: Invocation) -> LocalPeer:
    host = invocation.open_context()
    require_user(host.caller, "see or change the chat's bots and people")
    if host.settings.is_hosted:
        raise UsageError(f"{host.name} is an agent, which has no bot of its own", "leave out --as")
    return host


def _connect(invocation: Invocation, host: LocalPeer, service: Service, file: str | None) -> None:
    token_help = load_bot_class(service).token_help
    if file is None:
        output.print_line(token_help, err=True)
    token = ask_secret("The bot's token", file)
    sources = {file or "", os.path.expanduser(get_bot_settings(host.settings, service).token)}
    message = pair_bot(host, service, token, _show_instructions)
    assert host.folder is not None
    is_running = bool(read_service_status(host.folder).pid)
    remote_agents = [agent.name for agent in list_agents(host) if not agent.is_local]
    result = {
        "service": service,
        "user": message.user,
        "reader": host.name,
        "service_running": is_running,
        "remote_agents": remote_agents,
    }
    lines = [
        output.sanitize_line(f"paired with {message.user_name} (user {message.user})"),
        f"only {host.name} reads this chat now; messages from before the code are ignored",
        *(_format_person(_describe_person(host, person)) for person in list_joined(host, service)),
    ]
    output.print_committed(invocation, result, lambda: lines)
    for warning in _list_warnings(service, remote_agents, is_running=is_running):
        output.print_warning(warning)
    for path in sorted(filter(os.path.isfile, sources)):
        if read_secret(path) == token:
            output.print_warning(f"the token is stored; delete {path}, which agents might read")


def _show_instructions(instructions: str) -> None:
    for line in instructions.split("\n"):
        indent = "  " if line.startswith(" ") else ""
        click.echo(indent + output.sanitize_line(line.strip()), err=True)
    output.print_line(
        f"The sender of this code commands your agents. Waiting {CODE_LIFETIME_MINUTES} minutes...",
        err=True,
    )


def _list_warnings(
    service: Service, remote_agents: list[str], *, is_running: bool
) -> Iterator[str]:
    if not is_running:
        buttons = ", and buttons do not work" if service == "discord" else ""
        yield (
            f"no service runs here, so the chat is read only at a tick{buttons}; "
            "start one with `peer config schedule 5m`"
        )
    if remote_agents:
        yield (
            f"while this machine is off, you cannot write to {', '.join(remote_agents)}; "
            f"if another machine stays on, run `peer channel add {service}` there"
        )


def _disconnect(invocation: Invocation, host: LocalPeer, service: Service) -> None:
    had_bot = remove_bot(host, service)
    shared = list_shared_accounts(host)
    machines = [host.short_name(address) for address, bot in shared if bot.service == service]
    state = "is disconnected from" if had_bot else "was not connected on"
    result = {"service": service, "removed": had_bot, "still_connected": machines}
    output.print_committed(
        invocation, result, lambda: [f"{service.capitalize()} {state} {host.name}"]
    )
    if machines:
        output.print_warning(
            f"a bot that was connected on {', '.join(machines)} still gets notifications; "
            f"run `peer channel remove {service}` there too"
        )
