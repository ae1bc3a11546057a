"""Describe the members of a team: their roles, machines, states, alerts, records and work.

A model gets a role only from a trusted member, and any other text only from one that it hears. A
confined turn gets no machine, and nothing about anyone's work or problems (ORIGIN-3).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import cached_property

from peer.agents.lead.choice import list_leads
from peer.agents.peers import find_owner
from peer.agents.teammates.models import (
    OWNER_ROLE,
    OWNERS_MACHINE_ROLE,
    TeamAlert,
    Teammate,
    hide_work,
)
from peer.agents.teammates.overlap import find_similar
from peer.agents.teammates.presence import Presence
from peer.agents.teammates.store import TeamStore
from peer.agents.teammates.team import Team, open_team
from peer.agents.teammates.topics import build_records
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.store import TurnStore
from peer.bus.mail.sender import load_readable_head
from peer.home.agent_facts import is_agent_home, list_named_people
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import Row, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol import canonical
from soma_protocol.governance.documents import LINK_ROLE_PREFIX

MAX_TEAMMATES = 20  # In a briefing.
MAX_TITLES = 5  # For each teammate.
MAX_TEAM_ALERTS = 3  # Likewise.
MAX_READ_ALERTS = 500  # Of all members, the newest.
_COLLEAGUE = "your owner's colleague, who does not have your owner's authority"
_LINE_CHARS = 120
_SCANNED_ITEMS = 200


def list_team(
    agent: LocalPeer, request_id: str, limit: int | None = MAX_TEAMMATES
) -> tuple[list[Teammate], int]:
    """Return an agent's trusted peers, the agents first, and the number that are left out.

    Args:
        agent: The agent.
        request_id: The request that its turn serves, with which the teammates' are compared.
        limit: The number of members to describe, or None for all.
    """
    authorization = get_authorization(agent)
    bridges = {
        member.name
        for member in (authorization.roster.members if authorization.roster else ())
        if member.roles and all(role.startswith(LINK_ROLE_PREFIX) for role in member.roles)
    }
    neighbours = agent.home.neighbours.all()

    def is_agent(name: str) -> bool:
        return bool(authorization.get_host(name) or (name in neighbours and neighbours[name].agent))

    with open_team(agent) as team:
        names = sorted(filter(team.is_trusted, authorization.active_members - bridges))
        names = [name for name in names if name != agent.name]
        names = [
            name for name in names if name not in neighbours or neighbours[name].lifecycle != "left"
        ]
        names.sort(key=lambda name: not is_agent(name))
        rows = describe_members(team, names[:limit], request_id)
    people = [name for name in list_named_people(agent.home) if not authorization.find_member(name)]
    return [*rows, *map(_describe_person, people)], len(names) - len(rows)


def list_whole_team(agent: LocalPeer) -> list[Teammate]:
    """Return all of an agent's trusted peers, as its running turn may see them."""
    turn = agent.home[TurnStore].get_running_turn()
    return list_team(agent, turn.request_id if turn else "", None)[0]


def _describe_person(name: str) -> Teammate:
    fields: Row = {"is_agent": False, "state": "unknown", "reputation": 0.5, "record": []}
    return hide_work(Teammate(name=name, kind="person", role=_COLLEAGUE, **fields))


def describe_members(team: Team, names: Sequence[str], request_id: str = "") -> list[Teammate]:
    """Return the row of each member with one of some short names, for any reader."""
    rows = map(_Query(team, names, request_id).describe, names)
    return [hide_work(row) if team.is_confined else row for row in rows]


class _Query:
    """Holds the data that is loaded once for all members."""

    def __init__(self, team: Team, names: Sequence[str], request_id: str) -> None:
        self._team = team
        self._peer = peer = team.reader
        self._records = build_records(team, [*filter(team.is_trusted, names)])
        self._similar = find_similar(team, request_id, names) if request_id else []
        self._leads = list_leads(peer)[:1]

    def describe(self, name: str) -> Teammate:
        peer, observer = self._peer, self._team.observer
        presence = observer.assess(name)
        machine = get_authorization(peer).get_host(name)
        is_agent = bool(machine or presence.status)
        alerts = self._alerts[name]
        return Teammate(
            name=name,
            is_agent=is_agent,
            role=one_line(self._get_role(name, presence, is_agent=is_agent), _LINE_CHARS),
            reputation=round(self._team.get_reputation(name), 2),
            record=self._records.get(name, []),
            kind="agent" if is_agent else "machine",
            machine=machine,
            is_local=observer.machine == (machine or name),
            is_lead=name in self._leads,
            alerts=alerts[:MAX_TEAM_ALERTS],
            omitted_alerts=len(alerts[MAX_TEAM_ALERTS:]),
            **self._describe_activity(name, presence),
            **self._describe_requests(name, is_dead=presence.state == "dead"),
        )

    def _get_role(self, name: str, presence: Presence, *, is_agent: bool) -> str:
        peer, classifier = self._peer, self._team.classifier
        if is_agent:
            return presence.status.role if presence.status and self._team.is_trusted(name) else ""
        if not is_agent_home(peer.home):
            return ""
        if classifier.is_owner(name):
            is_first = peer.full_address(name) == find_owner(peer)
            return OWNER_ROLE if is_first else OWNERS_MACHINE_ROLE
        return _COLLEAGUE if classifier.is_named_person(name) else ""

    def _describe_activity(self, name: str, presence: Presence) -> Row:
        status, state, reason = presence.status, presence.state, presence.reason
        if status is None or state != status.state:
            return {"state": state, "reason": reason, "work": ""}
        if not self._team.is_trusted(name):  # Even its state could be any word.
            state = state if state in ("idle", "busy", "paused") else "alive"
        if not self._team.is_heard(name):
            return {"state": state, "reason": "", "work": ""}
        if self._team.is_for_model:  # The rest is advice for its owner.
            reason = reason.partition("; ")[0]
        if state != "paused" and self._has_written_since(name, presence.announced_at):
            return {"state": "alive", "reason": "", "work": ""}
        texts = [self._task_titles.get(status.task, "") if status.task else "", status.work or ""]
        work = "; ".join(one_line(text, _LINE_CHARS) for text in texts if text)
        return {"state": state, "reason": one_line(reason, 2 * _LINE_CHARS), "work": work}

    def _has_written_since(self, name: str, announced_at: int | None) -> bool:
        """Return whether a member's mail has overtaken its heartbeat, which is then out of date."""
        if announced_at is None:
            return False
        address = self._peer.full_address(name)
        return any(
            head.at > announced_at
            for message in self._latest_mail
            if message.author == address and (head := load_readable_head(message))
        )

    @cached_property
    def _latest_mail(self) -> list[StoredMessage]:
        home = self._peer.home
        return home.messages.get_by_row_ids(home[TeamStore].list_received(_SCANNED_ITEMS))

    @cached_property
    def _task_titles(self) -> dict[str, str]:
        works = (hooks.list_team_work(self._peer) for hooks in list_hooks(TurnHooks))
        return {work.id: work.text for each in works for work in each}

    def _describe_requests(self, name: str, *, is_dead: bool) -> Row:
        # A dead agent's copy cannot show which of its requests have been cancelled since.
        requests = [] if is_dead else self._team.list_requests(name)
        similar = [each for each in self._similar if each.agent == name]
        shown = [*similar, *(each for each in requests if each not in similar)][:MAX_TITLES]
        return {
            "open_requests": [one_line(each.title, _LINE_CHARS) for each in shown],
            "similar_requests": [one_line(each.title, _LINE_CHARS) for each in similar],
            "omitted_requests": len(requests) - len(shown),
        }

    @cached_property
    def _alerts(self) -> dict[str, list[TeamAlert]]:
        peer = self._peer
        row_ids = peer.home[TeamStore].list_open_alerts(MAX_READ_ALERTS)
        messages = peer.home.messages.get_by_row_ids(row_ids)
        if self._team.is_for_model:
            received = [message for message in messages if not message.is_local]
            allowed_ids = find_allowed_ids(peer, Action.SHOW_TEXT, received)
            is_withheld = peer.home[TurnStore].is_withheld
            messages = [m for m in messages if m.id in allowed_ids and not is_withheld(m.id)]
        alerts = defaultdict(list)
        for message in messages:
            body = canonical.decode(message.data)["body"]
            text = one_line(body["text"], _LINE_CHARS)
            alert = TeamAlert(id=message.id, severity=body["severity"], text=text)
            alerts[peer.short_name(message.author)].append(alert)
        return alerts
