"""List the rules of agents, and their unused approvals, as given ones, so that denying revokes."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.connections.actions import describe_call
from peer.agents.connections.approvals import decide_call, revoke_repeat
from peer.agents.connections.rules import build_rule_approval, describe_usage
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.definition.config import Connection, Rule, load_agent_config
from peer.agents.definition.editing import set_rule
from peer.agents.peers import iter_hosted_agents
from peer.bus.mail.approvals import build_decision
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from peer.home.text import format_minute, format_timestamp
from peer.trust.approvals.kinds import (
    DECIDED,
    UNUSED_KIND,
    ApprovalKind,
    hash_content,
    request_update,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.approvals.wording import describe_target
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


class RuleApprovals(ApprovalKind):
    """The entries of `allow` in the connections of a peer's agents."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approved entry for each rule, with its use as a note."""
        for agent, connection, rule, approval in self._list_subjects():
            yield replace(approval, notes=(describe_usage(agent, connection, rule),))

    def decide(self, approval: Approval) -> None:
        """Revoke a rule if it is denied. Approving it again changes nothing."""
        for agent, connection, rule, current in self._list_subjects():
            if current.id != approval.id:
                continue
            if approval.state == "denied":
                warning = set_rule(agent.home, connection.name, rule, is_present=False)
                request_update(agent)  # Its copies must not keep the rule until its next tick.
                self.warnings += filter(None, ["the rule is revoked", warning])
            return
        raise UsageError("this rule does not exist any more", "see `peer approve --all`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, Connection, str | Rule, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            for connection in load_agent_config(agent.home).connections:
                for rule in connection.allow:
                    approval = build_rule_approval(self.peer, agent, connection, rule)
                    yield agent, connection, rule, approval


class UnusedApprovals(ApprovalKind):
    """The approved calls that an agent can still make: those that wait, and repeats of failed ones.

    They are not sent to the user's other machines, which find them in their copies of the agents.
    """

    is_shared = True

    def list_in_effect(self) -> Iterator[Approval]:
        """Yield those of the agents on this machine."""
        for agent in iter_hosted_agents(self.peer):
            yield from list_unused_approvals(self.peer, agent)

    def decide(self, approval: Approval) -> None:
        """Revoke an approval if it is denied, or ask its host to."""
        if approval.state != "denied":
            return
        if approval.sender != self.peer.name:
            self._send_revocation(approval)
            return
        for agent in iter_hosted_agents(self.peer):
            for call in _list_unused_calls(agent):
                if _build_subject(agent, call) != approval.subject:
                    continue
                if call.state == "failed":
                    revoke_repeat(agent, call)
                else:
                    decide_call(agent, call, approve=False, reason="the approval was revoked")
                return
        raise UsageError("this approval was already used, or has expired")

    def _send_revocation(self, approval: Approval) -> None:
        marker = replace(approval, state=DECIDED, summary="", text="")
        send_items(
            self.peer,
            [approval.sender],
            [build_decision(approval, approve=False)],
            priority=1,
            in_transaction=lambda: self.peer.home[ApprovalStore].save(marker),
        )


def _list_unused_calls(agent: LocalPeer) -> list[StoredCall]:
    store = agent.home[CallStore]
    waiting = [
        call
        for call in store.list_open()
        if call.state == "approved" and call.decided_by and not call.is_retrying
    ]
    return waiting + store.list_unused_approvals(agent.clock.wall_ms())


def _build_subject(agent: LocalPeer, call: StoredCall) -> str:
    return f"{agent.name}/{call.id}"


def list_unused_approvals(host: LocalPeer, agent: LocalPeer) -> list[Approval]:
    """Return the unused approvals of an agent or of its copy, with any revocation on its way."""
    approvals = []
    for call in _list_unused_calls(agent):
        machine = host.name if agent.folder else get_authorization(host).get_host(agent.name)
        subject, reported = _build_subject(agent, call), describe_call(agent, call)
        id, digest = hash_content(UNUSED_KIND, subject, "", machine)
        note = f"it is {call.decision}, and waits to be sent"
        if call.state == "failed":
            until = format_minute(format_timestamp(call.approved_until))
            note = f"the approved call has failed, and may be repeated unchanged until {until} UTC"
        if is_revoked := bool(host.home[ApprovalStore].select(id=id, kind=UNUSED_KIND)):
            note = f"your revocation is on its way; the approval holds until {machine} receives it"
        approval = Approval(
            id,
            UNUSED_KIND,
            subject,
            digest,
            f"{agent.name} may {describe_target(reported.call)} in {call.connection} once",
            reported.arguments or "",
            state=DECIDED if is_revoked else "approved",
            at=format_timestamp(0),  # A decision names this time, which no retry may change.
        )
        approvals.append(replace(approval, sender=machine, agent=agent.name, notes=(note,)))
    return approvals
