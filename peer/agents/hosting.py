"""Add an agent to this machine, change its options, and remove it.

`plan_agent` checks everything and changes nothing. `store_agent` then writes `agent.toml` and the
agent's identity directory, and publishes a card that its host vouches for. It stores exactly the
planned configuration, which is the one that the user was shown (HOSTED-6). Each step can be
repeated after a kill. The file `identity.json` makes the directory a peer, so it is written after
the file that names the host, and is deleted first.

`peer.interfaces.installation.agents` adds the steps that concern the machine's job and service.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any

from peer.agents.bindings import update_bindings
from peer.agents.call_archive import archive_calls
from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.states import reset_problems
from peer.agents.definition.config import (
    AgentConfig,
    decode_agent_config,
    load_agent_config,
    save_agent_config,
)
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.directory import (
    DEFINITION_FILE,
    NOTES_FILE,
    NOTES_HEADING,
    read_definition,
    write_definition,
)
from peer.agents.definition.document import Definition, build_definition
from peer.agents.definition.editing import SPARE_FILE, keep_spare_definition
from peer.agents.definition.paths import check_directory, check_unconfined_paths
from peer.agents.identities import (
    create_key,
    delete_identity,
    delete_standby,
    forget_standby,
    get_agent_folder,
    get_key_state,
    lock_agents,
)
from peer.agents.peers import find_new_host
from peer.agents.replication.copies import delete_copy, get_copy_folder, list_copy_names
from peer.agents.replication.machines import list_other_machines
from peer.agents.replication.send import withdraw_offers
from peer.agents.routines.slots import sync_routines
from peer.agents.runner.launcher import end_dead_turn
from peer.agents.turns.causes import collect_causes, find_cause_message
from peer.agents.turns.limits import pause_agent
from peer.agents.turns.store import TurnStore
from peer.agents.turns.succession import queue_reply
from peer.bus.delivery import key_state
from peer.bus.mail.sender import load_readable_head
from peer.home import keys, lock, shared_folder
from peer.home.agent_facts import (
    find_host_folder,
    is_agent_home,
    list_agent_folders,
)
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import TURN_PROGRAM, UNNAMED_AGENT
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import Home, open_home_in, paths, state_keys
from peer.home.storage.location import require_synced_names
from peer.home.storage.mail.messages import StoredMessage
from peer.membership.join import (
    VerifiedNetwork,
    create_database,
    ensure_identity,
    leave_network,
    register_peer,
    require_writable_folder,
)
from peer.membership.stewards.delegation import revoke_keys
from peer.membership.stewards.signing import SigningSession
from peer.trust.approvals.kinds import request_rule_update
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import list_muted, set_muted_in_agents
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.root_chain import load_root_chain
from peer.trust.policy import may_inherit_agent
from soma_protocol import names
from soma_protocol.errors import (
    HumanNeededError,
    MissingError,
    NotFoundError,
    RuleError,
    ShareDeniedError,
    SomaError,
    UsageError,
)
from soma_protocol.governance.documents import ENDED_STATES, Roster
from soma_protocol.messages import Note
from soma_protocol.page import ALL
from soma_protocol.peer_documents import verify_card
from soma_protocol.records import record, replace
from soma_registry import layout, peer_folder

_RESERVED_NAMES = frozenset((*PROGRAM_NAMES, TURN_PROGRAM, UNNAMED_AGENT, "all"))
_STARTER_FILES = {
    "AGENTS.md": """\
# Instructions for {name}

- Answer briefly, and say so when you do not know.
- Ask a teammate whose role fits a question better than yours.
- Keep your notes short, the newest last. Put details in memory/.
- Search your memory before you say that you do not know something.
""",
    NOTES_FILE: f"{NOTES_HEADING}\n",
}


@record
class AgentPlan:
    """A checked request to add an agent or to change its options.

    Attributes:
        folder: The agent's identity directory.
        is_admitted: Whether the roster already lists its key as an agent of the host.
    """

    request: AgentRequest
    folder: str
    definition: Definition
    is_admitted: bool

    @property
    def name(self) -> str:
        """The agent's name."""
        return self.request.name

    @property
    def config(self) -> AgentConfig:
        """The configuration that is to be stored."""
        return self.definition.config

    @property
    def previous(self) -> AgentConfig | None:
        """The agent's configuration so far, or None if it is new."""
        return self.request.previous

    @property
    def has_changes(self) -> bool:
        """Whether there is anything for the user to confirm."""
        return self.config != self.previous or not self.is_admitted


@record
class AgentRemoval:
    """A checked request to remove an agent.

    Attributes:
        folder: Its identity directory, or None if only the roster still lists it.
        directory: The directory in which it worked, if that is known.
        member_keys: Its valid keys in the roster.
        unanswered: The messages that it has received and not yet handled.
        new_host: The machine to which it has moved, where it is not affected, or "".
        copy_machines: The user's other machines, which keep any copy that they have of it.
        is_copy: Whether it is no longer a member, and this machine has only its copy.
    """

    name: str
    folder: str | None
    directory: str | None
    member_keys: list[str]
    unanswered: list[StoredMessage]
    new_host: str = ""
    copy_machines: tuple[str, ...] = ()
    is_copy: bool = False


def plan_agent(
    host: LocalPeer,
    name: str,
    directory: str | None,
    options: Mapping[str, Any],
    proposed: bytes = b"",
) -> AgentPlan:
    """Check a request to add an agent to the machine of `host`, or to change its options.

    Args:
        host: The peer that hosts the agent.
        name: The agent's name.
        directory: Its directory, or None to keep that of an existing agent.
        options: The values of the given options, by the names of their keys in `agent.toml`.
        proposed: The content that is to replace that file, if any.

    Raises:
        UsageError: The name, the file or an option is unusable, or `host` cannot host agents.
        HumanNeededError: The host is not an active member.
        ShareError: The shared folder cannot be read.
    """
    roster = refresh_roster(host)
    key_state.require_not_paused(host)
    if get_authorization(host).member is None:
        raise HumanNeededError(
            f"{host.name} is not a member, so it cannot have agents", "see `peer status`"
        )
    folder = get_agent_folder(host, name)
    _check_name(host, roster, name, folder)
    previous = applied = None
    member = roster.get_member(name)
    is_admitted = False
    if folder in list_agent_folders(host.folder):
        with closing(open_home_in(folder)) as database:
            previous = load_agent_config(database) if is_agent_home(database) else None
            applied = database.state.get(state_keys.AGENT_DEFINITION)
            has_left = database.state.has(state_keys.HAS_LEFT)  # Its removal was interrupted.
        is_agent = member is not None and member.host == host.name
        is_admitted = is_agent and not has_left and get_key_state(member, folder) == "active"
    if directory is not None:
        directory = os.path.realpath(directory)
        check_directory(host, name, directory)
    elif previous is not None:
        directory = previous.directory
    else:
        raise UsageError(
            f"a new agent needs a directory for its instructions and notes: `peer agent add {name} "
            f"~/agents/{name}`"
        )
    request = AgentRequest(host, name, directory, previous, options)
    return AgentPlan(request, folder, build_definition(request, applied, proposed), is_admitted)


def refresh_roster(host: LocalPeer) -> Roster:
    """Return the current roster, or raise `UsageError` if the peer is not a machine."""
    if find_host_folder(host.folder) or names.get_worker_pool(host.name):
        raise UsageError(f"{host.name} cannot have agents of its own", "run this without --as")
    refresh_documents(host)
    roster = get_authorization(host).roster
    if roster is None:
        raise HumanNeededError("the network's roster cannot be read", "run `peer doctor`")
    return roster


def may_replace_copies(plan: AgentPlan) -> bool:
    """Return whether a new agent takes the name of one that the user's machines may have copied."""
    host = plan.request.host
    if plan.previous is not None:
        return False
    machines = {machine.name for machine in list_other_machines(host)}
    member = get_authorization(host).find_member(plan.name)
    was_copied = bool(machines and member and member.host in {host.name, *machines})
    return was_copied or plan.name in list_copy_names(host)


def _check_name(host: LocalPeer, roster: Roster, name: str, folder: str) -> None:
    """Raise `UsageError` unless a name is free, or is that of one of the host's agents."""
    member = roster.get_member(name)
    is_own = folder in list_agent_folders(host.folder)
    problem = ""
    if name in _RESERVED_NAMES or names.get_worker_pool(name):
        problem = f"the name {name} is reserved"
    elif member and member.active and member.host not in ("", host.name):
        problem = f"{name} is an agent of {member.host}, where its options can be changed"
        if may_inherit_agent(roster, member.host, host.name):
            raise UsageError(problem, f"to bring it here, run `peer agent move {name} DIR`")
    elif member and member.active and not member.host:
        # A steward may have admitted the agent by a card that its host had not vouched for.
        if not is_own or get_key_state(member, folder) != "active":
            problem = f"{name} is a member that is not an agent"
    elif is_own:
        return
    elif roster.get_ticket(name):
        problem = f"an open invitation has the name {name}"
    elif os.path.exists(os.path.join(folder, "identity.json")):
        problem = f"another peer on this machine has the name {name}"
    elif member is None and _has_card(host, name):
        problem = f"another peer has asked to join as {name}"
    if problem:
        raise UsageError(problem, "choose another name")
    if member is None:
        require_synced_names(host.identity.share, name)


def _has_card(host: LocalPeer, name: str) -> bool:
    with suppress(MissingError, RuleError):
        data = peer_folder.fetch_card(host.share, name)
        card = verify_card(data, host.identity.network, name, host.identity.cluster)
        # A former agent of this host may have left its request behind.
        return card.host is None or card.host.name != host.name
    return False


def store_agent(host: LocalPeer, plan: AgentPlan) -> tuple[list[str], list[str]]:
    """Write an agent's files and configuration, and let a new one ask to join. Idempotent.

    Args:
        host: The peer that hosts it.
        plan: The result of `plan_agent`.

    Returns:
        The names of the files that were created in its directory, and warnings for the user.

    Raises:
        UsageError: The directory has become unusable.
        SomaError: The file or the agent has changed since the plan was made.
        ShareError: The shared folder cannot be written.
    """
    created_files = []
    warnings = []
    directory = plan.config.directory
    definition = plan.definition
    with lock_agents(host):
        check_unchanged(host, plan)
        if plan.previous is None or plan.previous.directory != directory:
            check_directory(host, plan.name, directory)  # Another may have taken it.
            created_files = _prepare_directory(plan)
        if not os.path.isdir(directory):
            warnings.append(f"{directory} is missing, so {DEFINITION_FILE} was not written")
        elif definition.content != definition.original:
            write_definition(directory, definition.content)
            created_files += [] if definition.original else [DEFINITION_FILE]
        if plan.is_admitted:
            with closing(open_home_in(plan.folder)) as database:
                _store_config(host, database, plan.config, plan.definition.content)
        else:
            claim_shared_folder(host, plan.name)
            join_agent(host, plan.name, lambda database: _store_new_agent(host, database, plan))
    request_rule_update(host)
    return created_files, warnings


def check_unchanged(host: LocalPeer, plan: AgentPlan) -> None:
    """Raise `SomaError` if storing a plan would undo an edit, or has become unsafe."""
    definition = plan.definition
    stored = None
    if plan.folder in list_agent_folders(host.folder):
        with closing(open_home_in(plan.folder)) as database:
            stored = load_agent_config(database) if is_agent_home(database) else None
    content = read_definition(plan.config.directory)
    is_same_file = content in (definition.original, definition.content)
    if not is_same_file or stored not in (plan.previous, plan.config):
        raise SomaError(
            f"the definition of {plan.name} changed while this command ran, so nothing was stored",
            "repeat the command",
        )
    # Another agent may have been added since the plan was checked.
    check_unconfined_paths(plan.request, plan.config)


def list_changed_exports(host: LocalPeer, *, is_wanted: bool) -> dict[str, str]:
    """Return the identity directories of a host's agents that `set_export` changes, by name."""
    folders = {}
    for folder in list_agent_folders(host.folder):
        with closing(open_home_in(folder)) as database:
            if (
                is_agent_home(database)
                and load_agent_config(database).exports_insights != is_wanted
            ):
                folders[paths.read_identity(folder).name] = folder
    return folders


def set_export(host: LocalPeer, name: str, *, is_wanted: bool) -> None:
    """Change the key `export` of one of a host's agents, and nothing else.

    Raises:
        HumanNeededError: Its file has other edits, which the user has not been shown (HOSTED-6), or
            it is not admitted.
        SomaError: See `plan_agent` and `store_agent`.
    """
    plan = plan_agent(host, name, None, {"export": is_wanted})
    if not plan.is_admitted:
        raise HumanNeededError("it is not admitted")
    if plan.previous is None or plan.config != replace(plan.previous, exports_insights=is_wanted):
        raise HumanNeededError(f"its {DEFINITION_FILE} has other edits")
    store_agent(host, plan)


def open_agent(host: LocalPeer, folder: str) -> LocalPeer:
    """Open the agent in an identity directory, with its own connection to the shared folder."""
    return open_peer(folder, paths.read_identity(folder), clock=host.clock, entropy=host.entropy)


def _prepare_directory(plan: AgentPlan) -> list[str]:
    """Create the agent's directory, and return the names of the files written if it is empty."""
    directory = plan.config.directory
    try:
        os.makedirs(directory, exist_ok=True)
        if set(os.listdir(directory)) - {DEFINITION_FILE}:
            return []
        for name, template in _STARTER_FILES.items():
            with open(os.path.join(directory, name), "x", encoding="utf-8") as file:
                file.write(template.format(name=plan.name))
    except OSError as error:
        raise UsageError(
            f"cannot write to {directory} ({error.strerror})", "choose another directory"
        ) from error
    return list(_STARTER_FILES)


def claim_shared_folder(host: LocalPeer, name: str) -> None:
    """Replace the shared directory of a user's earlier agent if another account has created it.

    Raises:
        ShareDeniedError: Only that account, the network's creator or root can do so (LAYOUT-5).
    """
    roster = get_authorization(host).roster
    member = roster.get_member(name) if roster else None
    directory = paths.get_share_directory(host.identity.share)
    if not (directory and roster and member and may_inherit_agent(roster, member.host, host.name)):
        return
    path = os.path.join(directory, layout.peer_folder(name))
    if not os.path.isdir(path) or os.access(path, os.W_OK):
        return
    with suppress(ShareDeniedError):
        shared_folder.set_aside(directory, layout.peer_folder(name), host.entropy)
    require_writable_folder(host.identity.share, name)
    peer_folder.ensure_peer_folders(host.share, name)


def join_agent(
    host: LocalPeer, name: str, fill_database: Callable[[Home], None], *, uses_spare: bool = False
) -> None:
    """Write the agent's identity directory, and publish a card that the host has vouched for.

    Args:
        host: The peer that hosts it.
        name: Its name. A key that it has here is kept, unless that is no longer valid.
        fill_database: Called with its database before a new directory counts as a peer.
        uses_spare: Whether to keep the key and the secrets that the host has as its standby.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    assert host.folder is not None
    folder = get_agent_folder(host, name)
    home = paths.get_home_root(folder)
    network = _describe_network(host, name)
    is_complete = folder in list_agent_folders(host.folder)
    member = network.roster.get_member(name)
    # A revoked key cannot return, so the agent starts again as a new peer.
    is_usable = is_complete and get_key_state(member, folder) not in ENDED_STATES
    if not (is_usable or uses_spare):
        delete_identity(host, name)
        create_key(host, name)
    signer = keys.load_key(folder)
    with closing(create_database(folder, network, host.clock, host.entropy)) as database:
        fill_database(database)
        identity, _ = ensure_identity(home, network, host.entropy, for_link=False)
        voucher = (host.name, host.signer)
        register_peer(identity, database, network.share, signer, host.clock, host=voucher)
    forget_standby(host, name)
    set_muted_in_agents(host.folder, list_muted(host.home))
    request_rule_update(host)


def _describe_network(host: LocalPeer, name: str) -> VerifiedNetwork:
    """Return the network as a host has verified it, for an agent that is to join it."""
    own, roster = host.identity, get_authorization(host).roster
    assert roster is not None
    identity = paths.Identity(
        name=name, cluster=own.cluster, network=own.network, share=own.share, key=""
    )
    # If the host has yet to follow a move of the folder, the agent must follow it too.
    roster = replace(roster, share=own.announced_share)
    return VerifiedNetwork(identity, host.raw_share, load_root_chain(host.home), roster, None)


def _store_new_agent(host: LocalPeer, database: Home, plan: AgentPlan) -> None:
    """Store a configuration, and whether an earlier agent of its name was removed or lost."""
    member = get_authorization(host).find_member(plan.name)
    if member is not None and member.keys and not is_agent_home(database):
        removal = host.home.state.get(state_keys.AGENT_REMOVAL[plan.name]) or ""
        key, _, removed_at = removal.partition(" ")
        with database.transaction():
            if key == member.keys[-1].key:
                database.state.put(state_keys.PREDECESSOR_REMOVED_AT, int(removed_at))
            else:
                database.state.put(state_keys.DOUBT_UNTIL, host.clock.wall_ms())
    _store_config(host, database, plan.config, plan.definition.content)


def restore_definition(host: LocalPeer, database: Home) -> None:
    """Store the file of `keep_spare_definition` in an agent's database, if it is readable."""
    path = os.path.join(os.path.dirname(database.db.path), SPARE_FILE)
    try:
        with open(path, "rb") as file:
            data, content = map(bytes.fromhex, json.load(file))
        config = decode_agent_config(data)
    except OSError, ValueError, TypeError, KeyError:
        return
    _store_config(host, database, config, content)


def _store_config(host: LocalPeer, database: Home, config: AgentConfig, content: bytes) -> None:
    """Store a configuration, and reset the state that depended on the earlier one."""
    state = database.state
    with keep_spare_definition(database), database.transaction():
        previous = load_agent_config(database) if is_agent_home(database) else None
        save_agent_config(database, config)
        update_bindings(host, database, previous)
        state.put(state_keys.AGENT_DEFINITION, content)
        reset_problems(database)  # The next use reports them again.
        database[TurnStore].set_review_due(is_due=True)
        sync_routines(database, host.settings.schedule.zone, host.clock.wall_ms())
        if previous is None:
            state.put(state_keys.AGENT_ADDED_AT, host.clock.wall_ms())
            if state.has(state_keys.DOUBT_UNTIL):  # Its routines exist only now.
                begin_doubt(database, host.clock.wall_ms())
            return
        is_new_export = config.exports_insights and not previous.exports_insights
        if is_new_export and database[TurnStore].get_running_turn():
            state.put(state_keys.EXPORT_AWAITS_TURN, 1)
        if _get_runner(previous) != _get_runner(config):
            state.delete(state_keys.AGENT_RETRY_AT)
            state.delete(state_keys.AGENT_RETRY_DELAY_MS)
            state.delete(state_keys.AGENT_OUTAGE)


def _get_runner(config: AgentConfig) -> tuple[object, ...]:
    """Return the options that decide whether a turn can start."""
    runner = (config.engines, config.command, config.function)
    return (*runner, config.directory, config.is_unconfined)


def plan_removal(host: LocalPeer, name: str, receive: Callable[[LocalPeer], bool]) -> AgentRemoval:
    """Find an agent of `host` that is to be removed.

    Args:
        host: The peer that hosts it.
        name: Its name.
        receive: Receives the agent's waiting mail, and returns whether that has succeeded.

    Raises:
        NotFoundError: The host has no such agent.
        ShareError: The shared folder cannot be read.
    """
    member = refresh_roster(host).get_member(name)
    folder = get_agent_folder(host, name)
    member_keys = []
    if member is not None and member.host == host.name:
        member_keys = [entry.key for entry in member.keys if entry.state != "compromised"]
    machines = tuple(machine.name for machine in list_other_machines(host) if member_keys)
    if folder not in list_agent_folders(host.folder):
        if member_keys:
            return AgentRemoval(name, None, None, member_keys, [], copy_machines=machines)
        if name in list_copy_names(host) and not (member and member.active):
            return AgentRemoval(name, None, None, [], [], is_copy=True)
        remedy = "list the agents with `peer agent list`"
        if member is not None and member.active and member.host:
            remedy = f"run this on {member.host}, or `peer member revoke {name}` if that is lost"
        raise NotFoundError(f"this machine has no agent named {name}", remedy)
    agent = open_agent(host, folder)
    with closing(agent.home):
        if member is not None and member.get_key_state(agent.signer.key) == "active":
            member_keys = member_keys or [agent.signer.key]
        directory = load_agent_config(agent.home).directory if is_agent_home(agent.home) else None
        if new_host := find_new_host(host, name, agent.signer.key):
            return AgentRemoval(name, folder, directory, [], [], new_host)
        if directory and receive(agent) and get_authorization(agent).member is not None:
            with agent.home.transaction():
                collect_causes(agent)
        causes = agent.home[TurnStore].list_causes("pending", "waiting", "held", "failed")
        messages = (find_cause_message(agent, cause) for cause in causes if cause.kind == "message")
        unanswered = list(filter(None, messages))
    return AgentRemoval(name, folder, directory, member_keys, unanswered, copy_machines=machines)


def delete_agent(host: LocalPeer, removal: AgentRemoval, signing: SigningSession | None) -> None:
    """Stop an agent, end its membership and delete its key. Its directory is kept.

    Args:
        host: The peer that hosts it.
        removal: The result of `plan_removal`.
        signing: A steward's session. Without one, the agent only announces that it has left.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    if removal.is_copy:
        archive_calls(host.folder or "", removal.name, get_copy_folder(host, removal.name))
        delete_copy(host, removal.name)
    with host.home.transaction():
        if removal.new_host:
            host.home.state.put(state_keys.FORMER_DIRECTORY[removal.name], removal.directory)
        elif removal.member_keys:
            earlier = host.home.state.get(state_keys.AGENT_REMOVAL[removal.name]) or ""
            if not earlier.startswith(removal.member_keys[-1]):  # A killed removal has told them.
                _notify_senders(host, removal)
            stamp = f"{removal.member_keys[-1]} {host.clock.wall_ms()}"
            host.home.state.put(state_keys.AGENT_REMOVAL[removal.name], stamp)
    if signing is not None:
        revoke_keys(signing, removal.member_keys, host.identity.cluster, "the agent was removed")
    if removal.folder is not None:
        agent = open_agent(host, removal.folder)
        with closing(agent.home):
            pause_agent(agent)
            with lock.wait_for_lock(removal.folder, lock.TICK_LOCK, lambda: None):
                end_dead_turn(agent)  # This also cleans up its directory.
                if removal.member_keys:  # Otherwise the files may be those of a later key.
                    withdraw_offers(agent)
                _withdraw(agent)
        delete_identity(host, removal.name)
    elif removal.member_keys:  # A revocation has made this standby its host.
        delete_standby(host, removal.name)


def _notify_senders(host: LocalPeer, removal: AgentRemoval) -> None:
    """Tell the people on other machines that their messages are dropped. Requires a transaction.

    The host writes, because the agent's key may be revoked before they read. An agent that waits
    for an answer notices the removal by itself.
    """
    note = Note(text=f"{removal.name} was removed before it answered your message.")
    members = get_authorization(host).active_members
    for message in removal.unanswered:
        head = load_readable_head(message)
        is_elsewhere = message.author != host.address and host.short_name(message.author) in members
        if head and head.is_by_user and is_elsewhere and message.audience != ALL:
            queue_reply(host, message, note, priority=2)


def _withdraw(agent: LocalPeer) -> None:
    """Announce that a member has left, or take back a request to join."""
    refresh_documents(agent)
    authorization = get_authorization(agent)
    if authorization.member is not None:
        with suppress(HumanNeededError):  # It has left already.
            leave_network(agent)
    elif get_key_state(authorization.find_member(agent.name), agent.folder or "") is None:
        with suppress(MissingError):
            agent.share.remove(layout.card_path(agent.name))
