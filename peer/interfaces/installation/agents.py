"""Put an agent into service or take it out: its host's job, its admission and its first tick.

`peer.agents.hosting` checks the request and writes the agent. Each step can be repeated.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from peer.agents.admission import find_admission
from peer.agents.hosting import (
    AgentPlan,
    AgentRemoval,
    check_unchanged,
    delete_agent,
    join_agent,
    open_agent,
    refresh_roster,
    store_agent,
)
from peer.agents.identities import get_agent_folder, has_agent, lock_agents
from peer.agents.moving.plan import MovePlan
from peer.agents.moving.restore import trust_handover
from peer.agents.replication.receive import delete_used_copies
from peer.agents.standby.listing import end_standby
from peer.agents.standby.preparation import prepare_standby
from peer.agents.standby.step_down import must_step_down
from peer.agents.standby_record import Standby, find_standby
from peer.home import lock, marks
from peer.home.local_peer import LocalPeer
from peer.home.schedule import describe_schedule
from peer.home.storage import paths
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.delegation import revoke_keys
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.key_rotation import update_cluster_keys
from peer.membership.stewards.signing import SigningSession
from peer.service.scheduling import install
from peer.service.scheduling.demand import update_service_demand
from peer.service.tick.agents import tick_agent
from peer.service.tick.hosts import tick_peer
from peer.service.tick.receiving import fetch_presence
from peer.trust.approvals.kinds import request_rule_update, require_approval
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.records import record, replace


@record
class AddedAgent:
    """The outcome of adding an agent.

    Attributes:
        admit_command: The command with which a steward admits it, unless it is admitted.
        created_files: The names of the files that were written in its directory.
        schedule: The description of the job that was installed for the host, if it was lost.
        warnings: Problems that the user must solve before the agent works by itself.
        approval: The approval that replaces that command, if the owner has a steward's key.
    """

    admit_command: str | None
    created_files: list[str]
    schedule: str | None
    warnings: list[str]
    approval: Approval | None = None


def add_agent(host: LocalPeer, plan: AgentPlan, signing: SigningSession | None) -> AddedAgent:
    """Create or update an agent, admit it if a steward's key is at hand, and tick it. Idempotent.

    Args:
        host: The peer that hosts it.
        plan: The result of `plan_agent`.
        signing: A steward's session, or None if the agent is admitted or the home has no such key.

    Raises:
        SomaError: See `store_agent`.
    """
    created_files, warnings = store_agent(host, plan)
    added = _start_agent(host, plan.name, signing, is_admitted=plan.is_admitted)
    return replace(added, created_files=created_files, warnings=warnings + added.warnings)


def add_team(
    host: LocalPeer, plans: Sequence[AgentPlan], signing: SigningSession | None
) -> list[AddedAgent]:
    """Call `add_agent` for each plan, unless any is out of date, and return the outcomes.

    Raises:
        SomaError: See `store_agent`. The earlier agents stay, and the error names the others.
    """
    for plan in plans:
        check_unchanged(host, plan)
    outcomes: list[AddedAgent] = []
    for plan in plans:
        try:
            outcomes.append(add_agent(host, plan, None if plan.is_admitted else signing))
        except SomaError as error:
            remaining = ", ".join(each.name for each in plans[len(outcomes) :])
            failure = SomaError(str(error), f"then repeat this command to finish {remaining}")
            failure.exit_code = error.exit_code
            raise failure from error
    return outcomes


def finish_move(
    host: LocalPeer, name: str, signing: SigningSession | None, *, is_admitted: bool, is_final: bool
) -> AddedAgent:
    """Put an agent into service that was restored from its copy, as `add_agent` does. Idempotent.

    Args:
        host: The peer that now hosts it.
        name: Its name.
        signing: A steward's session, or None if the agent is admitted or the home has no such key.
        is_admitted: Whether the roster already lists its new key.
        is_final: Whether this command has just restored it from a final copy.

    Raises:
        SomaError: The shared folder cannot be written, or the admission is refused.
    """
    with lock_agents(host):
        join_agent(host, name, lambda _: None)  # A kill may have prevented its card.
    if is_final and signing is not None:
        with trust_handover(host, name):
            _admit_agent(signing, name)
        signing, is_admitted = None, True
    added = _start_agent(host, name, signing, is_admitted=is_admitted)
    if added.admit_command is None:
        delete_used_copies(host)
        tick_peer(host)  # This machine's unhandled mail need not wait for the scheduler.
    return added


def add_standby(
    host: LocalPeer, plan: MovePlan, signing: SigningSession | None
) -> tuple[Standby, AddedAgent]:
    """Make a machine the standby of an agent, and keep its job and service running. Idempotent.

    Args:
        host: The machine.
        plan: The move that the user has confirmed.
        signing: A steward's session, or None if the home has no such key.

    Raises:
        SomaError: The shared folder cannot be written, or the spare key is refused.
    """
    name = plan.member.name
    standby = prepare_standby(host, plan)
    schedule, warnings = _schedule_host(host)
    fingerprint = format_key_fingerprint(standby.key)
    if signing is not None and plan.member.get_key_state(standby.key) is None:
        _admit_agent(signing, name, fingerprint)
    _update_host(host)
    tick_peer(host)
    member = get_authorization(host).find_member(name)
    assert member is not None
    command = f"peer member admit {name} --fingerprint {fingerprint}"
    admit_command = None if member.get_key_state(standby.key) else command
    return standby, AddedAgent(admit_command, [], schedule, warnings, None)


def _admit_agent(signing: SigningSession, name: str, fingerprint: str | None = None) -> None:
    signing.retry_on_conflict(
        lambda: admit_peer(signing, name, fingerprint, reuse=False, confirm=lambda _: False)
    )


def _start_agent(
    host: LocalPeer, name: str, signing: SigningSession | None, *, is_admitted: bool
) -> AddedAgent:
    schedule, warnings = _schedule_host(host)
    if signing is not None:
        _admit_agent(signing, name)
    admit_command = approval = None
    agent = open_agent(host, get_agent_folder(host, name))
    with closing(agent.home):
        if signing is None and not is_admitted:
            admit_command = f"peer member admit {name} --fingerprint {agent.fingerprint}"
            if approval := find_admission(host, agent):
                require_approval(host, approval)
        elif action := tick_agent(agent).required_action:
            warnings.append(action)
    _update_host(host)
    return AddedAgent(admit_command, [], schedule, warnings, approval)


def remove_agent(host: LocalPeer, removal: AgentRemoval, signing: SigningSession | None) -> None:
    """Remove an agent as `delete_agent` describes, and update its host."""
    delete_agent(host, removal, signing)
    request_rule_update(host)  # The other machines forget its admission and its rights.
    _update_host(host)
    if removal.unanswered:
        tick_peer(host)  # The notices to their senders need not wait for the scheduler.


def find_spared_agent(host: LocalPeer, name: str) -> Member | None:
    """Return an agent that belongs to another machine and has, or will get, this one as standby.

    The standby of a revoked agent is ended instead.

    Raises:
        SomaError: The agent has yet to step down here, or the shared folder cannot be read.
    """
    member = refresh_roster(host).get_member(name)
    if member is None:
        return None
    if not member.active:  # The command then concerns the copy.
        if find_standby(host, name):
            end_standby(host, member)
        return None
    if must_step_down(host, member):
        tick_peer(host)  # The new host also needs the report of its stop.
        if must_step_down(host, member):
            raise SomaError(f"{name} is still ending a turn here", "repeat this in a moment")
    if member.spare and member.spare.host == host.name:
        return member
    # A key that is active beside a spare one has signed its term, but not finished its takeover.
    is_hosted = has_agent(host, name) or (member.host == host.name and not member.spare)
    return member if find_standby(host, name) and not is_hosted else None


def remove_standby(host: LocalPeer, member: Member, signing: SigningSession | None) -> str | None:
    """End a machine's service as an agent's standby, and return any command for a steward.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    end_standby(host, member)
    _update_host(host)
    current = get_authorization(host).find_member(member.name) or member
    # A key that this machine has lost cannot resign.
    lost_key = current.spare.key if current.spare and current.spare.host == host.name else None
    if signing is not None:
        if lost_key:
            revoke_keys(signing, [lost_key], host.identity.cluster, "the standby was removed")
        update_cluster_keys(signing, host.identity.cluster)
        _update_host(host)
    tick_peer(host)
    return f"peer member revoke -- {lost_key}" if lost_key and signing is None else None


def _update_host(host: LocalPeer) -> None:
    """Let the host see the new roster and heartbeats, and start or stop its on-demand service."""
    host.last_polled_ms.clear()  # It may have read the roster less than a second ago.
    refresh_documents(host)
    fetch_presence(host)
    update_service_demand(host)


def _schedule_host(host: LocalPeer) -> tuple[str | None, list[str]]:
    """Restore a scheduled host's job if it is lost. Return its description and any warnings."""
    assert host.folder is not None
    if not marks.has_mark(host.folder, marks.SCHEDULED):
        warning = "no job wakes agents here; run `peer config schedule 5m`"
        return None, [] if marks.is_served(host.folder) else [warning]
    try:
        if install.find_job(paths.get_home_root(host.folder)):
            return None, []
        cron, _, notes = install.install_schedule(host.folder)
    except SomaError as error:
        if lock.is_held(host.folder, lock.DAEMON_LOCK):
            return None, []
        return None, [
            f"the agent will not wake by itself ({error}); run `peer config schedule 5m` once "
            "that is solved, or keep `peer run` open"
        ]
    return describe_schedule(cron), notes
