"""Describe a move, or the preparation of one, for the owner's confirmation."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress

from peer.agents.connections.login_store import has_login
from peer.agents.definition.description import describe_grants, describe_routines, list_risks
from peer.agents.definition.engine_keys import list_engine_warnings
from peer.agents.identities import get_agent_folder, get_key_state
from peer.agents.moving.plan import MovePlan
from peer.agents.replication.copies import sort_omissions
from peer.agents.snapshots.scan import format_path
from peer.agents.standby.evidence import has_contact
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.storage.paths import get_share_directory
from peer.home.text import format_count, format_duration
from soma_protocol.errors import UsageError
from soma_protocol.failure_detector import DEAD_INTERVALS
from soma_protocol.records import replace

_MAX_LISTED_FILES = 10


def describe_move(host: LocalPeer, plan: MovePlan, *, has_spare: bool) -> Iterator[str]:
    """Yield an imperative phrase for each effect of a move, with the spare key or a new one."""
    name, machine = plan.member.name, plan.member.host
    age = format_duration(max(host.clock.wall_ms() - plan.copy.taken_at, 0) / 1000)
    key = "its spare key" if has_spare else "a new key"
    yield f"move the agent {name} from {machine} to {plan.config.directory}, with {key}"
    if not plan.member.active or machine == host.name:
        yield f"use its last snapshot, which is {age} old"
    else:
        yield f"ask {machine} to hand it over, or else use its last snapshot, which is {age} old"
        if has_spare:
            yield f"make {machine} its standby"
    if plan.conflicts:
        count = format_count(len(plan.conflicts), "differing file")
        yield f"move {count} to {plan.backup_directory}"
    yield from _describe_grants(host, plan)


def describe_preparation(host: LocalPeer, plan: MovePlan) -> Iterator[str]:
    """Yield an imperative phrase for each effect of becoming an agent's standby."""
    name, machine, spare = plan.member.name, plan.member.host, plan.member.spare
    yield f"make {host.name} the standby of {name}, which stays on {machine}"
    if spare and spare.host != host.name:
        yield f"replace {spare.host} as its standby, which then deletes its key and secrets"
    yield f"keep a spare key and the secrets of {name} on this machine"
    occasion = f"when {machine} is dead and work is due"
    if not plan.config.has_sandbox:
        yield f"ask you to take over {occasion}, because {name} has no sandbox"
    elif not has_contact(host, plan.member):
        yield f"ask you to take over {occasion}, as long as this machine sees no third one"
    else:
        yield f"take over by itself {occasion}"
        is_folder = get_share_directory(host.identity.share)
        cases = "was asleep or offline, sees no third machine," if is_folder else "was offline"
        yield f"ask you first if this machine {cases} or is not ready"
    if row := host.home.neighbours.all().get(machine):
        silence = format_duration(DEAD_INTERVALS * row.next_tick_ms / 1000)
        yield f"count {machine} as dead after about {silence} of silence, given its schedule"
    yield f"after a takeover, hold each changing call for you until {machine} has stopped {name}"
    yield "have you repeat this command if the agent's grants become wider"
    yield f"after a takeover, let it work in {plan.config.directory}, as follows:"
    yield ""
    yield from _describe_grants(host, plan)


def _describe_grants(host: LocalPeer, plan: MovePlan) -> Iterator[str]:
    yield from describe_grants(host, plan.config, plan.config)
    yield from plan.approved_grants
    yield from describe_routines(plan.config)


def list_copy_risks(plan: MovePlan) -> Iterator[str]:
    """Yield the warnings about an agent's grants, and about the files of its copy."""
    yield from list_risks(plan.config)
    listed = sort_omissions(plan.copy.omitted)[:_MAX_LISTED_FILES]
    yield from (f"the copy lacks {path} ({reason})" for path, reason in listed)
    if count := plan.copy.omitted_count - len(listed):
        yield f"the copy lacks {format_count(count, 'more file')}"
    if paths := plan.self_running:
        names = ", ".join(map(format_path, paths[:_MAX_LISTED_FILES]))
        if rest := paths[_MAX_LISTED_FILES:]:
            names += f" and {len(rest):,} more"
        yield f"your shell, editor, git or agent programs may run these files unasked: {names}"
    yield from plan.problems


def list_move_risks(plan: MovePlan) -> Iterator[str]:
    """Yield the warnings about a move. A standby's secrets and logins are kept."""
    host, machine, config = plan.request.host, plan.member.host, plan.config
    folder = get_agent_folder(host, plan.member.name)
    # The standby's record ends with the move, but its key stays.
    has_spare = os.path.isdir(folder) and get_key_state(plan.member, folder) in ("spare", "active")
    yield from list_copy_risks(plan)
    stored = load_connection_secrets(folder) if has_spare else {}
    if keys := ", ".join(config.list_missing_keys(stored)):
        yield f"these secrets will be missing; if {machine} is lost, replace them: {keys}"
    for connection in (each for each in config.connections if each.may_log_in):
        if not (has_spare and has_login(replace(host, folder=folder), connection)):
            yield f"any login to {connection.name} stays on {machine}; if that is lost, revoke it"
    if not plan.is_final:
        yield f"if {machine} is only disconnected, it may still act until it learns of the move"


def list_move_warnings(plan: MovePlan) -> Iterator[str]:
    """Yield the problems with the logins and the prices of an agent's engines on this machine."""
    with suppress(UsageError):  # The plan has named a missing engine.
        yield from list_engine_warnings(plan.config, plan.request)
