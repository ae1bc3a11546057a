"""Check a request to move an agent to this machine, and find what it will lack here."""

from __future__ import annotations

import os
from contextlib import closing

from peer.agents import hosting, identities
from peer.agents.definition.config import AgentConfig, load_agent_config, save_agent_config
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.document import rebuild_config
from peer.agents.definition.paths import check_directory
from peer.agents.moving import files
from peer.agents.moving.handover import is_final
from peer.agents.replication.copies import AgentCopy, find_copy, view_copy
from peer.agents.routines.store import RoutineStore
from peer.agents.snapshots import transfer
from peer.agents.snapshots.self_running import select_self_running
from peer.agents.status import list_approved_grants
from peer.bus.delivery import key_state
from peer.home.agent_facts import get_agent_directory, is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in, state_keys
from peer.home.text import format_count
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted
from peer.trust.policy import may_inherit_agent
from soma_protocol.errors import HumanNeededError, NotFoundError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.records import record


@record(kw_only=True)
class MovePlan:
    """A checked request to move an agent.

    Attributes:
        member: The agent's entry in the roster.
        is_final: Whether its machine has stopped it, so that `copy` has all of its work.
        config: The configuration that was in effect, with this machine's paths.
        approved_grants: An imperative phrase for each approval that lasts.
        self_running: Its files that the user's programs would run unasked, by relative path.
        problems: The paths and programs that it needs, and that this machine lacks.
        conflicts: The entries of its former directory that must make way, by relative path.
        backup_directory: The directory to which those are moved.
    """

    request: AgentRequest
    member: Member
    copy: AgentCopy
    is_final: bool
    config: AgentConfig
    approved_grants: list[str]
    self_running: list[str]
    problems: list[str]
    conflicts: list[str]
    backup_directory: str


def find_movable_agent(host: LocalPeer, name: str) -> Member:
    """Return the roster's entry for an agent of the user of `host`, even a revoked one.

    Raises:
        NotFoundError: There is no such agent.
        HumanNeededError: It is another user's, or this machine may not act.
        UsageError: `host` is not a machine.
    """
    roster = hosting.refresh_roster(host)
    key_state.require_not_paused(host)
    if not get_authorization(host).may_act:
        raise HumanNeededError(f"{host.name} is halted, or not a member", "see `peer status`")
    member = roster.get_member(name)
    if member is None or not member.host:
        raise NotFoundError(f"there is no agent named {name}", "see `peer agent list`")
    if not may_inherit_agent(roster, member.host, host.name):
        raise HumanNeededError(
            f"{name} belongs to the user of {member.host}",
            "run this on a machine that has joined with `peer member invite NAME --mine`",
        )
    return member


def is_restored(host: LocalPeer, member: Member, directory: str) -> bool:
    """Return whether an earlier command has created the agent here, so that it need only finish.

    Raises:
        UsageError: The agent is here in another directory, or another peer has its name.
    """
    name = member.name
    folder = identities.get_agent_folder(host, name)
    if not os.path.exists(os.path.join(folder, "identity.json")):
        return False
    key_state = identities.get_key_state(member, folder)
    with closing(open_home_in(folder)) as home:
        predecessor = home.state.get(state_keys.PREDECESSOR_KEY)
        if folder not in list_agent_folders(host.folder) or not (key_state or predecessor):
            raise UsageError(
                f"another peer on this machine has the name {name}",
                f"if it is an agent, remove it with `peer agent remove {name}`",
            )
        current = get_agent_directory(home)
    if key_state == "active" and current != directory:
        raise UsageError(
            f"{name} is already on this machine, in {current}",
            f"to change its directory, move that and run `peer agent add {name} DIR`",
        )
    is_pending = key_state is None and predecessor == member.keys[-1].key
    return current == directory and (is_pending or key_state == "active")


def plan_move(
    host: LocalPeer,
    member: Member,
    directory: str,
    request_id: str = "",
    *,
    compares_files: bool = True,
) -> MovePlan:
    """Check the move of an agent into a directory, from the copy that `host` holds now.

    Args:
        host: The machine that takes over.
        member: The result of `find_movable_agent`.
        directory: An absolute path without links, which need not exist.
        request_id: The result of `request_handover`, without which no copy is final.
        compares_files: Whether to find the conflicts, which takes reading all files.

    Raises:
        NotFoundError: The machine has no copy.
        UsageError: The directory is unusable, or the definition is unsafe on this machine.
    """
    name = member.name
    if (copy := find_copy(host, name)) is None:
        raise NotFoundError(
            f"this machine has no copy of {name}",
            f"run `peer tick --all` on {member.host} or another of your machines, and repeat this",
        )
    check_directory(host, name, directory)
    conflicts = files.list_conflicts(copy, directory) if compares_files else []
    if conflicts and directory not in _list_former_directories(host, name):
        raise UsageError(
            f"the move would replace {format_count(len(conflicts), 'file')} in {directory}, such "
            f"as {conflicts[0]!r}",
            "choose a new or empty directory",
        )
    request = AgentRequest(host, name, directory, None, {})
    with view_copy(host, copy) as agent:
        config, problems = rebuild_config(
            request,
            load_agent_config(agent.home),
            agent.home.state.get(state_keys.AGENT_DEFINITION) or b"",
            lambda path: _is_copied(copy, directory, path),
        )
        approved_grants = list_inherited_grants(agent, config)
    return MovePlan(
        request=request,
        member=member,
        copy=copy,
        is_final=is_final(copy, member, request_id),
        config=config,
        approved_grants=approved_grants,
        self_running=list_self_running(copy),
        problems=problems,
        conflicts=conflicts,
        backup_directory=files.choose_backup_directory(directory),
    )


def list_self_running(copy: AgentCopy) -> list[str]:
    """Return the relative paths of a copy's files that the user's programs would run unasked."""
    return select_self_running(transfer.list_paths(copy.folder, copy.commit) if copy.commit else [])


def list_inherited_grants(agent: LocalPeer, config: AgentConfig) -> list[str]:
    """Describe the approvals and mutes in a copy that will be in effect under a configuration."""
    with agent.home.transaction(durable=False):
        previous = load_agent_config(agent.home)
        save_agent_config(agent.home, config)
        grants = list_approved_grants(agent)
        save_agent_config(agent.home, previous)
    return grants + list_inherited_choices(agent)


def list_inherited_choices(agent: LocalPeer) -> list[str]:
    """Describe the mutes and the agent's own routines in a copy, which give it no right."""
    mutes = [
        f"keep {name} muted for it (`peer knowledge mute {name} --remove --as {agent.name}`)"
        for name in list_muted(agent.home)
    ]
    return mutes + [
        f"run its own routine {routine.name} ({routine.every}), as approved: {routine.text}"
        for routine in agent.home[RoutineStore].list_all()
        if routine.set_by == "agent" and routine.every and (routine.is_approved or routine.next_at)
    ]


def _is_copied(copy: AgentCopy, directory: str, path: str) -> bool:
    """Return whether the move will create a file or a folder, given by its absolute path."""
    prefix = os.path.join(directory, "")
    if not (copy.commit and path.startswith(prefix)):
        return False
    return transfer.has_path(copy.folder, copy.commit, path[len(prefix) :].replace(os.sep, "/"))


def _list_former_directories(host: LocalPeer, name: str) -> list[str | None]:
    """Return the directories in which the agent has worked here, or into which a move has begun."""
    directories = [host.home.state.get(state_keys.FORMER_DIRECTORY[name])]
    folder = identities.get_agent_folder(host, name)
    if folder in list_agent_folders(host.folder):
        with closing(open_home_in(folder)) as home:
            directories += [get_agent_directory(home)] if is_agent_home(home) else []
    return directories
