"""Show the owner a restored home's rights, and end its pause (BACKUP-7).

The doubt about earlier work begins only here, because the old machine may have run until now. Each
step can be repeated, and the record of the restore is deleted last.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from peer.agents.definition.config import decode_agent_config, load_agent_config
from peer.agents.definition.description import describe_grants, describe_routines, list_people_risks
from peer.agents.readiness import check_hosted_agents
from peer.agents.repair import repair_peer
from peer.agents.replication.machines import list_other_machines
from peer.agents.standby_record import find_standby, list_standbys
from peer.agents.status import list_approved_grants
from peer.bus.delivery.key_state import end_restore_pause, is_restored
from peer.channels.bots.accounts import open_bot
from peer.channels.election import list_accounts_to_read
from peer.engines.environment import record_user_environment
from peer.home import marks
from peer.home.agent_facts import find_host_folder, is_agent_home, list_agent_folders
from peer.home.clock import Clock, Entropy
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import create_share, fetch_marker
from peer.home.storage import open_home_in, paths
from peer.home.storage.location import check_home_location
from peer.membership.repair import refill_shared_folder, repair_remote
from peer.platform.drives import is_inside
from peer.service.backup.restoring import forget_restoration
from peer.service.backup.writing import list_absent_agents
from peer.service.scheduling.install import install_schedule
from peer.service.scheduling.service import start_service
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from peer.trust.governance.verify_documents import verify_network_marker
from peer.trust.people import list_joined
from soma_protocol.errors import ShareError, SomaError, UsageError
from soma_protocol.records import record, replace


@record
class RestoreReview:
    """The facts that the owner sees before a restored home runs.

    Attributes:
        changes: Imperative phrases. An empty one separates groups.
        warnings: Facts that may change the owner's decision.
    """

    changes: list[str]
    warnings: list[str]


@record
class Resumption:
    """The outcome of the owner's confirmation.

    Attributes:
        absent_agents: The machine of each of the owner's agents that is not restored, by name.
        warnings: A sentence for each thing that is left to do.
        obstacles: A sentence, with the fix, for each thing that keeps an agent from working.
    """

    absent_agents: dict[str, str]
    warnings: list[str]
    obstacles: list[str]


def list_restored_folders(home: str) -> list[str]:
    """Return the identity directories of the peers that wait for the owner's confirmation."""
    folders = []
    for folder, _ in paths.list_identities(home, "peers"):
        with closing(open_home_in(folder)) as database:
            if is_restored(database):
                folders.append(folder)
    return folders


def set_shared_folder(home: str, share: str) -> None:
    """Point a restored home to another place for its shared folder, which need not exist yet.

    Raises:
        UsageError: The home has several shared folders, or would be inside this one.
    """
    check_home_location(home, share)
    peers = [identity for _, identity in paths.list_identities(home, "peers")]
    clusters = {(identity.network, identity.cluster) for identity in peers if not identity.for_link}
    if len(clusters) != 1:
        raise UsageError(
            "the backup has several shared folders, so --network is ambiguous",
            "leave it out, and make each folder available at its former path",
        )
    for role in ("stewards", "peers"):
        for _, identity in paths.list_identities(home, role):
            if (identity.network, identity.cluster) in clusters and identity.share != share:
                moved = identity.with_share(share, identity.announced_share)
                paths.save_identity(home, role, moved)


def describe_permissions(host: LocalPeer, agent: LocalPeer) -> Iterator[str]:
    """Yield an imperative phrase for each rule, other right and routine of a restored agent."""
    config = load_agent_config(agent.home)
    yield from describe_grants(host, config, config)
    yield from list_approved_grants(agent)
    yield from describe_routines(config)


def review_restore(home: str) -> RestoreReview:
    """Describe the shared folders, members and agents of a restored home, without changing any."""
    changes: list[str] = []
    warnings: list[str] = []
    for folder in _list_machine_folders(home):
        with _open(folder) as host:
            share = host.identity.share
            if _is_gone(host.identity):
                changes.append(f"create the shared folder {share} again")
                warnings.append(
                    f"if {share} is only unmounted, stop and mount it; --network DIR names "
                    "another place. A new folder lacks the halts and revocations since the backup"
                )
                if list_other_machines(host):
                    warnings.append(
                        "let your remaining machines tick before you add or revoke a member; they "
                        "bring back any newer list of members, which yours would conflict with"
                    )
            members = ", ".join(sorted(get_authorization(host).active_members))
            changes.append(f"run {host.name} in {share}, whose members were {members}")
            changes += [
                f"let {person.name} use the chat as user {person.user} on {person.service}"
                for person in list_joined(host)
            ]
            changes += _describe_standbys(host)
            if list_agent_folders(folder) and list_other_machines(host):
                warnings.append(
                    "the agents' copies on your other machines go back to this backup too; if "
                    "they are newer, stop and run `peer agent move NAME DIR` there instead"
                )
            for agent_folder in list_agent_folders(folder):
                with _open(agent_folder) as agent:
                    if is_agent_home(agent.home):
                        config = load_agent_config(agent.home)
                        changes += ["", f"resume {agent.name} in {config.directory}"]
                        warnings += (f"{agent.name}: {risk}" for risk in list_people_risks(config))
                        changes += describe_permissions(host, agent)
    warnings += [
        "these rules and people are those of the backup. If you have removed some since, stop and "
        "first run `peer agent pause NAME` or `peer channel remove NAME`",
        "calls for earlier work will need your approval, and rules' daily limits start used up",
        "continue only if the old machine is OFF for good, or both would act",
    ]
    return RestoreReview(changes, warnings)


def _describe_standbys(host: LocalPeer) -> Iterator[str]:
    """Yield a phrase for each agent for which a restored machine is the standby, or has one."""
    for standby in list_standbys(host):
        config = decode_agent_config(standby.confirmed.config.encode())
        yield f"keep it the standby of {standby.name}, which after a takeover works as follows:"
        yield from describe_grants(host, config, config)
    roster = get_authorization(host).roster
    for member in roster.members if roster else ():
        if member.host == host.name and member.spare:
            yield f"leave {member.name} on {member.spare.host} if that has taken over since"


def confirm_restore(home: str, clock: Clock, entropy: Entropy) -> Resumption:
    """Repair and resume the peers of a restored home, and install its job.

    Raises:
        ShareError: A shared folder cannot be used. The peers stay paused.
        HomeError: A tick is running.
    """
    machine_folders = _list_machine_folders(home)
    for folder in machine_folders:
        with _open(folder) as host:
            record_user_environment(host)
            if not host.identity.for_link:  # Its drive may be elsewhere now.
                _ensure_shared_folder(host, home)
        repair_peer(folder, paths.read_identity(folder), clock, entropy)
    for folder in list_restored_folders(home):
        with closing(open_home_in(folder)) as database:
            end_restore_pause(database, clock.wall_ms())
    warnings = []
    absent_agents: dict[str, str] = {}
    for folder in machine_folders:
        with _open(folder) as host:
            with suppress(SomaError):  # The next tick reports a folder that cannot be read.
                refresh_documents(host)
            if not get_authorization(host).may_act:
                warnings.append(f"{host.name} is halted, or not a member; see `peer status`")
            for name, machine in list_absent_agents(host).items():
                absent_agents[name] = machine
                warnings.append(_describe_absence(host, name, machine))
    try:
        for folder in machine_folders:
            if marks.has_mark(folder, marks.SCHEDULED):
                warnings += install_schedule(folder).notes
        start_service(home)
    except SomaError as error:
        warnings.append(f"nothing wakes the agents ({error}); solve that, and run `peer setup`")
    forget_restoration(home)
    for folder in machine_folders:
        with _open(folder) as host:
            warnings += _list_bot_problems(host)
    findings = check_hosted_agents(paths.list_identities(home, "peers"))
    return Resumption(absent_agents, warnings, [finding.describe() for finding in findings])


def _describe_absence(host: LocalPeer, name: str, machine: str) -> str:
    move = f"peer agent move {name} DIR"
    if find_standby(host, name):
        if machine == host.name:
            return f"{name} has moved here since the backup, and continues from its latest copy"
        return f"{name} is an agent of {machine}, and this machine is its standby"
    if machine != host.name:
        return f"{name} is an agent of {machine}; if that is lost too, try `{move}`"
    if others := [each.name for each in list_other_machines(host)]:
        # A copy is forwarded only to a machine with a new key.
        machines = " or ".join(others)
        return f"{name} is newer than the backup; run `{move} --wait 1m` on {machines}"
    return f"{name} is newer than the backup, and is lost; run `peer member revoke {name}`"


def _list_bot_problems(host: LocalPeer) -> Iterator[str]:
    """Yield a warning for each bot that cannot be read, as after a pairing on another machine."""
    for account in list_accounts_to_read(host):
        try:
            with open_bot(account) as bot:
                bot.require_latest_pairing()
        except SomaError as error:
            yield f"cannot use {account.label}: {error}"


def _list_machine_folders(home: str) -> list[str]:
    identities = paths.list_identities(home, "peers")
    return [folder for folder, _ in identities if find_host_folder(folder) is None]


@contextmanager
def _open(folder: str) -> Iterator[LocalPeer]:
    peer = open_peer(folder, paths.read_identity(folder))
    with closing(peer.home):
        yield peer


def _is_gone(identity: paths.Identity) -> bool:
    """Return whether a peer's shared folder is a directory that is missing or empty."""
    if identity.for_link or paths.is_url(identity.share):
        return False
    try:
        return all(name.startswith(".") for name in os.listdir(identity.share))
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def _ensure_shared_folder(host: LocalPeer, home: str) -> None:
    share = host.identity.share
    if paths.is_git_url(share):
        repair_remote(host)
        return
    if _is_gone(host.identity) or paths.is_nats_url(share):
        # Elsewhere, a missing parent is probably a drive that is not mounted.
        if not paths.is_url(share) and is_inside(share, os.path.expanduser("~")):
            paths.make_private_folder(os.path.dirname(share))
        try:
            host = replace(host, raw_share=create_share(share, host.name, host.entropy, home))
        except (ShareError, UsageError) as error:
            raise ShareError(
                error.problem, "name another place with `peer restore --network DIR`"
            ) from error
    else:
        identity = host.identity
        verify_network_marker(fetch_marker(share, home), identity.network, identity.cluster)
    refill_shared_folder(host)
