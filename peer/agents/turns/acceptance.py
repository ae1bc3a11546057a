"""Work out all the acceptances that the definitions of an owner's agents imply (CAUSE-27).

Each host shares a report of its agents' rights and decisions with the owner's other machines, as it
does its rules. From the same reports, every host builds the same approval of the kind `team`, so
the owner sees one however many messages wait, and wherever they do.

An approved one is shared too. Each host turns it into the decisions about single senders and
outlets that `peer.trust.senders` checks, so it covers nothing that those would not. They name it as
`via`, and are deleted with it. `peer.agents.turns.senders` asks for it, and applies a denial.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import groupby

from peer.agents.peers import iter_hosted_agents
from peer.agents.turns.store import TurnStore
from peer.bus.mail.approvals import list_copies_in_effect
from peer.home.agent_facts import Guard, RightKind, is_unconfined_agent, list_accepted_senders
from peer.home.local_peer import LocalPeer
from peer.home.text import Row, format_timestamp
from peer.trust.approvals.kinds import (
    REPORT_KIND,
    TEAM_KIND,
    build_approval,
    hash_content,
    load_salt,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.outlets import OUTLET_KIND, index_private_data
from peer.trust.policy import load_rights
from peer.trust.senders import SENDER_KIND
from soma_protocol import wire
from soma_protocol.errors import RuleError
from soma_protocol.records import record, replace

VIA = "via"  # In the details of a single decision: the ID of the team's approval that has made it.


@record(kw_only=True)
class Holding:
    """A connection or a folder of the agent with a `name`, and that name's `reuse_count`."""

    name: str
    reuse_count: int
    id: str
    phrase: str


@record(kw_only=True)
class Grant:
    """One acceptance: an agent hears a sender, or without one all teammates despite its outlets.

    Attributes:
        agent: The recipient's name.
        agent_id: Tells it from other holders of that name, and no sender can predict it.
        sender: The sender's name, or "".
        reuse_count: That of the sender's name.
        rights: The recipient's rights that the sender can use, or else its outlets.
        holdings: The private data that the outlets could leak.
    """

    agent: str
    agent_id: str
    sender: str = ""
    reuse_count: int = 0
    rights: tuple[str, ...] = ()
    holdings: tuple[Holding, ...] = ()

    def has_same_parties(self, other: Grant) -> bool:
        """Return whether two grants concern the same agents."""
        return replace(self, rights=(), holdings=()) == replace(other, rights=(), holdings=())

    def covers(self, other: Grant) -> bool:
        """Return whether this grants all that another does."""
        has_rights = RightKind.NO_SANDBOX.value in self.rights or {*self.rights} >= {*other.rights}
        held = {replace(holding, phrase="") for holding in self.holdings}
        has_data = held.issuperset(replace(holding, phrase="") for holding in other.holdings)
        return self.has_same_parties(other) and has_rights and has_data


@record(kw_only=True)
class Profile:
    """The facts about one agent that decide which acceptances its team needs.

    Attributes:
        id: The `Grant.agent_id`.
        rights: Those that call for the acceptance of each sandboxed sender. An agent that has
            `accept_from` has none, because its definition names its senders.
        approved: The owner's decisions about it alone.
        denied: The same, for denials.
    """

    name: str
    reuse_count: int
    id: str
    is_unconfined: bool
    rights: tuple[str, ...]
    outlets: tuple[str, ...]
    holdings: tuple[Holding, ...]
    approved: tuple[Grant, ...] = ()
    denied: tuple[Grant, ...] = ()


@record(kw_only=True)
class TeamDecision:
    """An approval of the kind `team`, by its ID, with all that it grants."""

    id: str
    grants: tuple[Grant, ...]


@record(kw_only=True)
class HostReport:
    """A host's agents, and the approvals of the kind `team` that were denied on it."""

    agents: tuple[Profile, ...]
    denials: tuple[TeamDecision, ...]


class TeamAcceptance:
    """The acceptances of a host's owner, by one state of the home. Do not keep it for long."""

    def __init__(self, host: LocalPeer) -> None:
        self._host = host

    @cached_property
    def report(self) -> HostReport:
        """The report of this host."""
        agents = (each for each in iter_hosted_agents(self._host) if self._is_member(each))
        profiles = tuple(map(self._describe_agent, agents))
        return HostReport(agents=profiles, denials=tuple(self._load_decisions("denied")))

    def _is_member(self, agent: LocalPeer) -> bool:
        member = get_authorization(self._host).find_member(agent.name)
        return member is not None and member.get_key_state(agent.identity.key) == "active"

    def _get_reuse_count(self, name: str) -> int:
        member = get_authorization(self._host).find_member(name)
        return member.reuse_count if member else 0

    def _describe_agent(self, agent: LocalPeer) -> Profile:
        def describe(guard: Guard) -> tuple[str, ...]:
            phrases = tuple(right.describe() for right in load_rights(agent.home, guard))
            no_sandbox = RightKind.NO_SANDBOX.value
            return (no_sandbox,) if no_sandbox in phrases else phrases

        name, reuse_count = agent.name, self._get_reuse_count(agent.name)
        id = hashlib.sha256(load_salt(agent).encode()).hexdigest()[:16]
        data = index_private_data(load_rights(agent.home, Guard.PRIVATE_DATA))
        rows = _list_single_decisions(agent)
        approved = (row for row in rows if row.state == "approved" and VIA not in row.details)
        return Profile(
            name=name,
            reuse_count=reuse_count,
            id=id,
            is_unconfined=is_unconfined_agent(agent.home),
            rights=() if list_accepted_senders(agent.home) else describe(Guard.OWN_SENDER),
            outlets=describe(Guard.OUTLET),
            holdings=tuple(
                Holding(name=name, reuse_count=reuse_count, id=key, phrase=right.describe())
                for key, right in data.items()
            ),
            approved=tuple(self._parse_scope(id, row.details) for row in approved),
            denied=tuple(
                self._parse_scope(id, row.details) for row in rows if row.state == "denied"
            ),
        )

    def _parse_scope(self, agent_id: str, details: Row) -> Grant:
        """Return the grant for the details of a single approval."""
        grant = Grant(agent=details["agent"], agent_id=agent_id)
        if sender := details.get("sender"):
            rights = tuple(details["rights"])
            return replace(grant, sender=sender[0], reuse_count=sender[1], rights=rights)
        counts = details.get("reuse_counts", {})
        holdings = tuple(
            Holding(
                name=name,
                reuse_count=counts.get(name, self._get_reuse_count(name)),
                id=id,
                phrase=phrase,
            )
            for name, phrases in details["private_data"].items()
            for id, phrase in phrases.items()
        )
        return replace(grant, rights=tuple(details["outlets"]), holdings=holdings)

    def _load_decisions(self, state: str) -> Iterator[TeamDecision]:
        for row in self._host.home[ApprovalStore].select(kind=TEAM_KIND, state=state):
            yield from _parse(TeamDecision, {"id": row.id, "grants": row.details["grants"]})

    @cached_property
    def _reports(self) -> list[HostReport]:
        """The reports of all hosts, without the agents that have since left or moved."""
        reports = [self.report]
        for copy in list_copies_in_effect(self._host, REPORT_KIND):
            for report in _parse(HostReport, copy.details["fields"]):
                agents = (each for each in report.agents if self._is_on(each, copy.details["host"]))
                reports.append(replace(report, agents=tuple(agents)))
        return reports

    def _is_on(self, profile: Profile, host: str) -> bool:
        member = get_authorization(self._host).find_member(profile.name)
        if member is None or not member.active:
            return False
        return (member.host, member.reuse_count) == (host, profile.reuse_count)

    @cached_property
    def _denials(self) -> list[TeamDecision]:
        return [denial for report in self._reports for denial in report.denials]

    @cached_property
    def _approvals(self) -> list[TeamDecision]:
        """The approvals in effect. If two hosts have decided the same one, a denial wins."""
        decisions = [*self._load_decisions("approved")]
        for copy in list_copies_in_effect(self._host, TEAM_KIND):
            decisions += _parse(TeamDecision, copy.details["fields"])
        denied_ids = {denial.id for denial in self._denials}
        return [decision for decision in decisions if decision.id not in denied_ids]

    @cached_property
    def _needs(self) -> list[Grant]:
        """The grants that the definitions imply, and that have no decision of their own."""
        profiles = [profile for report in self._reports for profile in report.agents]
        profiles.sort(key=lambda profile: profile.name)
        return [
            grant
            for profile in profiles
            for grant in _list_implied(profile, [each for each in profiles if each is not profile])
            if not any(each.covers(grant) for each in profile.approved)
            if not any(each.has_same_parties(grant) for each in profile.denied)
        ]

    @cached_property
    def open_grants(self) -> list[Grant]:
        """The grants to ask about together, which are none or several."""
        decisions = [*self._approvals, *self._denials]
        grants = [grant for grant in self._needs if _find_cover(decisions, grant) is None]
        return grants if grants[1:] else []

    def withholds(self, sender: str, recipient: str) -> bool:
        """Return whether the definitions show that a sender's text waits for the owner."""
        return any(
            grant.agent == recipient
            and grant.sender in ("", sender)
            and _find_cover(self._approvals, grant) is None
            for grant in self._needs
        )

    def find_grant(self, single: Approval) -> Grant | None:
        """Return the grant that an open approval about one sender or outlet asks for, if any."""
        agents = (each for each in self.report.agents if each.name == single.details["agent"])
        return next((self._parse_scope(agent.id, single.details) for agent in agents), None)

    def is_asked_together(self, single: Approval) -> bool:
        """Return whether the team's open approval takes the place of a single one."""
        grant = self.find_grant(single)
        return grant is not None and any(each.covers(grant) for each in self.open_grants)

    def build_approval(self, waiting: Approval) -> Approval:
        """Return the team's approval, given a single one that it replaces."""
        grants = [wire.dump(grant) for grant in self.open_grants]
        approval = build_approval(
            self._host,
            TEAM_KIND,
            TEAM_KIND,
            "your agents need your acceptance to work together",
            "\n".join(_describe_grants(self.open_grants)),
            content=grants,
            details={"grants": grants},
            agent=waiting.agent,
        )
        notes = (
            f"a text for {waiting.details['agent']} waits for this",
            "an agent may repeat what others have told it",
            "this covers no further sender, right or private data; if you deny it, you are asked "
            "about each further grant separately",
        )
        return replace(approval, notes=notes)

    def describe_report(self) -> Iterator[Approval]:
        """Yield this host's report in the form in which it travels, unless it is empty."""
        if self.report.agents or self.report.denials:
            fields = wire.dump(self.report)
            id, digest = hash_content(REPORT_KIND, self._host.name, "", fields)
            yield Approval(id, REPORT_KIND, self._host.name, digest, state="shown", fields=fields)

    def update_agents(self) -> None:
        """Give this host's agents exactly the decisions that follow from the team's. Idempotent."""
        states = {each.id: "approved" for each in self._approvals}
        states |= {each.id: "denied" for each in self._denials}
        for agent in iter_hosted_agents(self._host):
            for row in _list_single_decisions(agent):
                if VIA in row.details and states.get(row.details[VIA]) != row.state:
                    with agent.home.transaction():
                        agent.home[ApprovalStore].delete(id=row.id)
                        agent.home[TurnStore].set_review_due(is_due=True)
        current = TeamAcceptance(self._host)  # A deleted denial may have left a need.
        for agent in iter_hosted_agents(self._host) if self._approvals else ():
            for grant in (each for each in current._needs if each.agent == agent.name):
                if self._is_member(agent) and (cover := _find_cover(self._approvals, grant)):
                    _store_grant(agent, *cover)


def _parse[T](cls: type[T], fields: Row) -> Iterator[T]:
    """Yield a record, unless it is damaged or was too long to travel. It then grants nothing."""
    with suppress(RuleError):
        yield wire.validate(cls, json.dumps(fields).encode(), "CAUSE-27")


def _list_single_decisions(agent: LocalPeer) -> list[Approval]:
    store = agent.home[ApprovalStore]
    return [*store.select(kind=SENDER_KIND), *store.select(kind=OUTLET_KIND)]


def _list_implied(recipient: Profile, others: Sequence[Profile]) -> Iterator[Grant]:
    """Yield the grants that an agent needs in order to hear its teammates (CAUSE-20, CAUSE-22)."""
    grant = Grant(agent=recipient.name, agent_id=recipient.id, rights=recipient.rights)
    for sender in others if recipient.rights else ():
        if not sender.is_unconfined:
            yield replace(grant, sender=sender.name, reuse_count=sender.reuse_count)
    holdings = tuple(holding for other in others for holding in other.holdings)
    if recipient.outlets and holdings:
        yield replace(grant, rights=recipient.outlets, holdings=holdings)


def _find_cover(decisions: Iterable[TeamDecision], grant: Grant) -> tuple[str, Grant] | None:
    """Return the ID of the first decision that covers a grant, and its own grant."""
    pairs = ((decision.id, each) for decision in decisions for each in decision.grants)
    return next((pair for pair in pairs if pair[1].covers(grant)), None)


def _describe_grants(grants: Sequence[Grant]) -> Iterator[str]:
    """Yield a line for each recipient's senders and outlets, and for each agent's private data."""
    for (agent, has_sender), group in groupby(grants, lambda each: (each.agent, bool(each.sender))):
        members = [*group]
        rights = ", ".join(members[0].rights)
        if has_sender:
            senders = ", ".join(grant.sender for grant in members)
            yield f"let {senders} write to {agent}, which has {rights}"
        else:
            yield f"let {agent} hear your other agents, whose data it could leak through {rights}"
    holdings = {(each.name, each.phrase) for grant in grants for each in grant.holdings}
    for name, pairs in groupby(sorted(holdings), lambda pair: pair[0]):
        yield f"{name} has {', '.join(phrase for _, phrase in pairs)}"


def _store_grant(agent: LocalPeer, team_id: str, grant: Grant) -> None:
    """Store a grant as the decision about its sender or outlets, unless the agent has that."""
    details: Row = {"agent": grant.agent, VIA: team_id}
    if grant.sender:
        kind, subject = SENDER_KIND, f"{grant.agent}/{grant.sender}"
        details |= {"sender": [grant.sender, grant.reuse_count], "rights": [*grant.rights]}
    else:
        kind, subject = OUTLET_KIND, grant.agent
        data: dict[str, dict[str, str]] = {}
        for holding in grant.holdings:
            data.setdefault(holding.name, {})[holding.id] = holding.phrase
        counts = {holding.name: holding.reuse_count for holding in grant.holdings}
        details |= {"outlets": [*grant.rights], "private_data": data, "reuse_counts": counts}
    text = "\n".join(_describe_grants([grant]))
    id, digest = hash_content(kind, subject, text, details)
    store = agent.home[ApprovalStore]
    if store.select(id=id):
        return
    summary = f"{grant.agent} hears {grant.sender or 'your other agents'}, as part of {team_id}"
    at = format_timestamp(agent.clock.wall_ms())
    row = Approval(id, kind, subject, digest, summary, text, state="approved", at=at)
    with agent.home.transaction():
        store.delete(kind=kind, subject=subject)
        store.save(replace(row, details=details))
        agent.home[TurnStore].set_review_due(is_due=True)
