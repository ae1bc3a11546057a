"""`peer agent move`: continue an agent of another machine on this one."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from functools import partial

import click

from peer.agents import hosting, identities
from peer.agents.connections.login_store import list_missing_logins
from peer.agents.definition.config import load_agent_config
from peer.agents.definition.connections import describe_missing_secret
from peer.agents.definition.engine_keys import check_runner
from peer.agents.definition.oauth import describe_missing_login
from peer.agents.moving.handover import request_handover, take_over_folder
from peer.agents.moving.plan import MovePlan, find_movable_agent, is_restored, plan_move
from peer.agents.moving.restore import restore_agent
from peer.agents.replication.receive import receive_copies
from peer.agents.standby.preparation import confirm_move
from peer.agents.standby.step_down import must_step_down, step_down
from peer.agents.standby_record import find_live_standby
from peer.agents.turns.limits import find_obstacle
from peer.engines.environment import record_user_environment
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.text import Row, format_duration, format_timestamp
from peer.home.validation import parse_duration_ms
from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.hosts import open_host, open_steward
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.prompts import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.cli.signing import passphrase_option
from peer.interfaces.cli.standbys import prepare_takeover
from peer.interfaces.formatting import output
from peer.interfaces.formatting.moves import describe_move, list_move_risks, list_move_warnings
from peer.interfaces.installation.agents import finish_move
from peer.interfaces.parameters import parse_name
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.governance.documents import Member, MemberKey


@group.command(
    "move",
    short_help="Continue an agent of another of your machines on this one.",
    examples=[
        "peer agent move research ~/agents/research",
        "peer agent move research ~/agents/research --standby",
    ],
)
@click.argument("name")
@click.argument("directory", metavar="DIR")
@click.option("--standby", is_flag=True, help="Only prepare to take over when its machine dies")
@click.option("--wait", metavar="TIME", help="Treat the old machine as lost after this time")
@YES_OPTION
@passphrase_option
def move_command(
    invocation: Invocation,
    *,
    name: str,
    directory: str,
    standby: bool,
    wait: str | None,
    yes: bool,
    passphrase_file: str | None,
) -> None:
    """Continue the agent NAME on this machine, with its files in DIR.

    It keeps its memory, routines and waiting work, but not its secrets. If the command is
    interrupted, repeat it. A running machine first stops the agent and sends its latest state.
    Otherwise the last copy is used.

    Note: The agent gets a new key, unless this machine is its standby. The two machines then swap
    roles.
    """
    name = parse_name(name)
    directory = os.path.realpath(parse_directory(directory))
    wait_ms = None if wait is None else parse_duration_ms(wait, "--wait")
    host = open_host(invocation, "move agents")
    member = find_movable_agent(host, name)
    if must_step_down(host, member) and not step_down(host, member):
        raise SomaError(f"{name} is still ending a turn here", "repeat this in a moment")
    if standby:
        if wait is not None:
            raise UsageError("--wait and --standby cannot be combined", "leave out --wait")
        prepare_takeover(
            invocation, host, member, directory, yes=yes, passphrase_file=passphrase_file
        )
    else:
        _move(
            invocation, host, member, directory, wait_ms, yes=yes, passphrase_file=passphrase_file
        )


def _move(
    invocation: Invocation,
    host: LocalPeer,
    member: Member,
    directory: str,
    wait_ms: int | None,
    *,
    yes: bool,
    passphrase_file: str | None,
) -> None:
    name = member.name
    folder = identities.get_agent_folder(host, name)
    has_spare = find_live_standby(host, member) is not None
    plan = None
    if not is_restored(host, member, directory):
        receive_copies(host)
        plan = plan_move(host, member, directory)
        confirm_changes(
            describe_move(host, plan, has_spare=has_spare),
            list_move_risks(plan),
            yes=yes,
            default=True,
            width=80,
        )
    is_admitted = has_spare or (
        plan is None and identities.get_key_state(member, folder) == "active"
    )
    signing = None if is_admitted else open_steward(invocation, host, passphrase_file)
    record_user_environment(host)
    warnings: list[str] = []
    if plan is not None:
        shown = set(list_move_risks(plan))
        request_id = request_handover(host, member, wait_ms, partial(_announce_wait, member.host))
        take_over_folder(host, member, request_id)
        confirm_move(host, plan)
        plan = restore_agent(host, plan, request_id)
        warnings += (risk for risk in list_move_risks(plan) if risk not in shown)
        warnings += list_move_warnings(plan)
    is_final = plan is not None and plan.is_final
    added = finish_move(host, name, signing, is_admitted=is_admitted, is_final=is_final)
    agent = hosting.open_agent(host, folder)
    with closing(agent.home):
        config = load_agent_config(agent.home)
        missing = config.list_missing_keys(load_connection_secrets(folder))
        missing_logins = list_missing_logins(agent, config.connections)
        if obstacle := find_obstacle(agent):
            warnings.append(f"{name} takes no turns yet: {obstacle}")
    warnings += (describe_missing_secret(name, key) for key in missing)
    warnings += (describe_missing_login(name, connection) for connection in missing_logins)
    obstacles = [finding.describe() for finding in check_runner(host, name, config)]
    for warning in (*added.warnings, *warnings, *obstacles):
        output.print_warning(warning)
    is_lost = plan is not None and member.active and not is_final and member.host != host.name
    # The short name of the first machine is also that of its steward.
    revoke_command = f"peer member revoke {host.full_address(member.host)}" if is_lost else None
    value = {
        "name": name,
        "host": host.name,
        "directory": directory,
        "missing_secrets": missing,
        "missing_logins": missing_logins,
        "obstacles": obstacles,
        "admitted": added.admit_command is None,
        "admit_command": added.admit_command,
        "revoke_command": revoke_command,
        "standby": spare.host if (spare := _find_spare(host, name)) else None,
        "copy": plan and _dump_plan(plan),
    }
    output.print_committed(invocation, value, lambda: _format_moved(value, plan))


def _find_spare(host: LocalPeer, name: str) -> MemberKey | None:
    member = get_authorization(host).find_member(name)
    return member.spare if member else None


def _announce_wait(machine: str, wait_ms: int) -> None:
    output.print_note(f"waiting up to {format_duration(wait_ms / 1000)} for {machine} to hand over")


def _dump_plan(plan: MovePlan) -> Row:
    return {
        "machine": plan.copy.machine,
        "taken_at": format_timestamp(plan.copy.taken_at),
        "is_final": plan.is_final,
        "omitted": plan.copy.omitted,
        "problems": plan.problems,
        "backup_directory": plan.backup_directory if plan.conflicts else None,
    }


def _format_moved(value: Row, plan: MovePlan | None) -> Iterator[str]:
    state = "is now on this machine" if value["admitted"] else "is waiting to be admitted"
    yield f"{output.bold(value['name'])} {state}"
    if plan is not None:
        machine = plan.member.host
        if plan.is_final:
            yield f"{machine} has stopped it, and has sent its latest state"
            if value["admit_command"]:
                yield "work from before its admission needs your approval for changing calls"
        else:
            yield f"{machine} did not hand it over, so it continues from the snapshot"
            if value["standby"] == machine:
                yield f"its changing calls need your approval until {machine} has stopped it"
            yield f"work that {machine} may have begun needs your approval for changing calls"
            yield "each waiting request continues once its sender's machine has seen the move"
        if value["standby"] == machine:
            yield f"{machine} becomes its standby, and keeps its key and secrets"
        if value["revoke_command"]:
            yield f"if {machine} may be in other hands: {value['revoke_command']}"
            yield "  if it was stolen, add the time of the theft with --stolen"
        if plan.conflicts:
            yield shorten_paths(f"the files that differed are in {plan.backup_directory}")
    if value["admit_command"]:
        yield "it starts by itself once you run this where the steward's key is:"
        yield f"  {value['admit_command']}"
