"""Ask the owner to admit an agent that one of their machines has added (HOSTED-18).

The agent's host keeps the approval, which any machine of the owner can decide. Once it is given,
the host shares it as it does its rules, until the roster lists the key. The steward's machine
therefore finds it however long it was off, and `peer.agents.admitter` signs there.

An agent that moves has no such approval, because its admission retires another machine's key.
A spare key has one, which the owner has given by confirming the standby (STANDBY-1).
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.definition.config import load_agent_config
from peer.agents.peers import iter_hosted_agents
from peer.agents.standby_record import list_standbys
from peer.home.agent_facts import list_rights
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import Identity, get_home_root, list_identities
from peer.trust.approvals.admissions import ADMISSION_TEXT, SPARE_TEXT, is_admission
from peer.trust.approvals.decisions import lock_decisions
from peer.trust.approvals.kinds import (
    ADMISSION_KIND,
    REMOTE_KIND,
    ApprovalKind,
    build_approval,
    load_kind,
    request_rule_update,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import STEWARD_ROLE
from soma_protocol.records import replace

ADMISSION_PROBLEM = "agent_admission"  # The kind of the problem of a steward that cannot sign.


def find_steward(peer: LocalPeer) -> tuple[str, Identity] | None:
    """Return the directory and the identity of this home's steward for a peer's network, if any."""
    stewards = list_identities(get_home_root(peer.folder), "stewards") if peer.folder else []
    own = [entry for entry in stewards if entry[1].network == peer.identity.network]
    return min(own, key=lambda entry: entry[1].name != peer.name, default=None)


def may_sign_for(peer: LocalPeer, approval: Approval) -> bool:
    """Return whether this home has a steward's key that an admission's approver may use."""
    steward = find_steward(peer)
    if steward is None or approval.sender == peer.name:
        return steward is not None
    return steward[1].name in (peer.name, *list_own_machines(peer))


def find_admitter(host: LocalPeer) -> str:
    """Return the machine of a host's user that has a steward's key, or "" if they have none."""
    if find_steward(host):
        return host.name
    members = map(get_authorization(host).find_member, list_own_machines(host))
    return next((each.name for each in members if each and STEWARD_ROLE in each.roles), "")


def describe_conflict(peer: LocalPeer, name: str, host: str) -> str:
    """Return the problem and the fix if a new agent's name is no longer free, or else ""."""
    roster = get_authorization(peer).roster
    member = roster.get_member(name) if roster else None
    if member and member.active and member.host == host and member.spare:
        # A thief could otherwise end the spare key, and replace the copies.
        return (
            f"the earlier {name} still has its standby {member.spare.host}; first run `peer agent "
            f"remove {name}` there"
        )
    is_taken = member is not None and member.active and member.host != host
    if not (is_taken or (roster and (roster.get_ticket(name) or roster.get_pool(name)))):
        return ""
    return (
        f"the name {name} has been taken meanwhile; on {host}, run `peer agent remove {name}`, "
        "and add its directory under another name"
    )


def find_admission(host: LocalPeer, agent: LocalPeer) -> Approval | None:
    """Return the approval on which a new agent's admission depends, in any state, if it has one."""
    authorization = get_authorization(host)
    name, key = agent.name, agent.identity.key
    member = authorization.find_member(name)
    is_listed = member is not None and member.get_key_state(key) is not None
    if (
        is_listed
        or authorization.member is None
        or agent.home.state.has(state_keys.PREDECESSOR_KEY)
    ):
        return None
    if not (admitter := find_admitter(host)):
        return None
    summary = f"{host.name} has added the agent {name}"
    approval = build_approval(
        host, ADMISSION_KIND, name, summary, ADMISSION_TEXT, content=[host.name, key], agent=name
    )
    if conflict := describe_conflict(host, name, host.name):
        return replace(approval, obstacle=conflict)
    if approval.state == "approved":
        notes = [
            f"{name} starts once {admitter}, which has the steward's key, has synced and admitted "
            "it; `peer status` there shows any obstacle"
        ]
    elif approval.state == "denied":
        notes = [
            f"{name} stays out, unless {admitter} has already admitted it; reverse that with "
            f"`peer approve {approval.id}`, or run `peer agent remove {name}`"
        ]
    else:
        role = load_agent_config(agent.home).role
        rights = ", ".join(right.describe() for right in list_rights(agent.home))
        notes = [role and f"its role: {role}", f"it has {rights or 'a sandbox, and no grants'}"]
    return replace(approval, notes=tuple(filter(None, notes)))


def _list_spare_admissions(host: LocalPeer) -> Iterator[Approval]:
    """Yield the approval of each unlisted spare key of a machine. None of them is open."""
    for standby in list_standbys(host):
        name, key = standby.name, standby.key
        member = get_authorization(host).find_member(name)
        if member and member.active and not member.get_key_state(key) and find_admitter(host):
            summary = f"{host.name} is to be the standby of {name}"
            approval = build_approval(
                host,
                ADMISSION_KIND,
                name,
                summary,
                SPARE_TEXT,
                content=[host.name, key],
                agent=name,
            )
            yield replace(approval, state="approved") if approval.state == "open" else approval


def explain_wait(host: LocalPeer, agent: LocalPeer) -> str:
    """Return the reason why an agent is not admitted yet, with the next step."""
    approval = find_admission(host, agent)
    if approval is None:
        return f"it is not admitted; a steward must run `peer member admit {agent.name}`"
    if approval.obstacle:
        return approval.obstacle
    if approval.state == "open":
        return f"it is not admitted; run `peer approve {approval.id}`"
    return f"you have {approval.state} its admission: {approval.notes[0]}"


def review_admissions(host: LocalPeer) -> list[Approval]:
    """Ask about a host's new agents, and return the approved ones that its key may admit."""
    store = host.home[ApprovalStore]
    kind = AdmissionApprovals(host)
    current: list[Approval] = []
    if any(kind.list_approvals()) or store.select(kind=ADMISSION_KIND):
        with lock_decisions(host):  # A proposed agent is stored before its approval.
            current = [*kind.list_approvals()]
            # With the key at hand, `peer agent add` may be about to sign.
            for approval in () if find_steward(host) else current:
                require_approval(host, approval)
            with host.home.transaction():
                for row in store.select(kind=ADMISSION_KIND):
                    if row.id not in (approval.id for approval in current):
                        store.delete(kind=ADMISSION_KIND, id=row.id)
    current += filter(is_admission, load_kind(host, REMOTE_KIND).list_approvals())
    approved = (each for each in current if each.state == "approved" and not each.obstacle)
    return [approval for approval in approved if may_sign_for(host, approval)]


class AdmissionApprovals(ApprovalKind):
    """The agents that a peer has added, and that the roster does not list yet."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the approval of each such agent, and of each spare key."""
        yield from _list_spare_admissions(self.peer)
        for agent in iter_hosted_agents(self.peer):
            if approval := find_admission(self.peer, agent):
                yield approval

    def list_in_effect(self) -> list[Approval]:
        """Return the approved admissions, for the steward's machine."""
        approvals = self.list_approvals()
        return [each for each in approvals if each.state == "approved" and not each.obstacle]

    def decide(self, approval: Approval) -> None:
        """Store the decision, which the next tick passes on or applies.

        Raises:
            UsageError: The agent no longer waits.
        """
        if approval.id not in (each.id for each in self.list_approvals()):
            raise UsageError("this agent is already admitted or removed", "see `peer agent list`")
        with self.peer.home.transaction():
            store_decision(self.peer, approval)
            request_rule_update(self.peer)
