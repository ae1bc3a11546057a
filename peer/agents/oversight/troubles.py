"""List the items of `peer status` that a lead can work around (ASSIGN-7).

An item has only names from the roster, IDs and our own words. A request's title, an error and an
agent's reason for a pause may quote anyone, and the lead trusts its host.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from peer.agents.assignments.dependencies import ANSWERED
from peer.agents.board_rows import RequestSummary, format_time
from peer.agents.requests.board import load_board
from peer.agents.runner.launcher import describe_agent
from peer.agents.standby_status import describe_standby
from peer.agents.status import open_agent_records
from peer.agents.turns.limits import is_owners_pause
from peer.agents.turns.outcomes import ANSWER_TIMEOUT_MS
from peer.bus.health.liveness import list_confirmed_deaths
from peer.bus.mail.assignments import AssignmentStore, Dependency
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.text import format_count
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.members import has_left
from peer.trust.policy import Action, build_classifier, list_own_machines
from soma_protocol.peer_documents import AgentStatus

_COUNTED_FAILURES = 20


class Trouble(NamedTuple):
    """One item.

    Attributes:
        key: Stays the same for as long as it lasts.
        text: A sentence for the lead.
        lacks_ids: Whether it only counts failed requests, whose copy may still be on its way.
    """

    key: str
    text: str
    lacks_ids: bool = False


def read_status(host: LocalPeer, name: str) -> AgentStatus | None:
    """Return the state of an agent in this home, or else the last one that it has announced."""
    with open_home_peer(host, host.full_address(name)) as agent:
        if agent is not None and is_agent_home(agent.home):
            return describe_agent(agent)
    row = host.home.neighbours.all().get(name)
    return AgentStatus(**json.loads(row.agent)) if row and row.agent else None


def list_troubles(host: LocalPeer, lead: str) -> list[Trouble]:
    """Return the present items about a lead's teammates, and about all requests but the notes."""
    classifier, get_host = build_classifier(host), get_authorization(host).get_host
    machines = {
        name: get_host(name)
        for address in classifier.list_allowed(Action.WAKE)
        if get_host(name := host.short_name(address))
        if name != lead and not has_left(host, address)
    }
    deaths = list_confirmed_deaths(host)
    dead = [name for name, machine in machines.items() if name in deaths or machine in deaths]
    statuses = {
        name: status
        for name in machines
        if classifier.has_same_user(name) and (status := read_status(host, name))
    }
    subjects = {
        name: name if machines[name] == host.name else f"{name}, on {machines[name]},"
        for name in dead
    }
    subjects |= {
        machine: f"The machine {machine}"
        for machine in sorted(deaths.intersection(list_own_machines(host)) - {*machines.values()})
    }
    troubles = [
        Trouble(f"dead/{name}", f"{subject} has stopped responding.{_mention_standby(host, name)}")
        for name, subject in subjects.items()
    ]
    stopped = [*dead]
    for name in (name for name in statuses if name not in dead):
        if statuses[name].state == "paused" and not is_owners_pause(statuses[name].reason or ""):
            stopped.append(name)
            text = f"{name} takes no turns, because of a used-up budget, an outage or a fault."
            troubles.append(Trouble(f"stopped/{name}", text))
        elif statuses[name].stalled_routines and not statuses[name].reason:
            troubles.append(Trouble(f"routine/{name}", f"{name} cannot run one of its routines."))
    requests = {request.id: request for request in load_board(host, kind="request").requests}
    overdue = _list_overdue(requests, host.clock.wall_ms())
    troubles += _list_stalls(requests, lead, stopped, overdue, _load_dependencies(host, lead))
    troubles += _list_failures(requests, lead)
    for name, status in statuses.items():
        text = f"{name} has {format_count(status.failed_requests, 'failed request')}."
        unknown = min(status.failed_requests - _count_failures(requests, name), _COUNTED_FAILURES)
        # With a key for each, a count that falls is no news.
        troubles += (Trouble(f"failures/{name}/{n}", text, True) for n in range(unknown))
    return troubles


def _mention_standby(host: LocalPeer, name: str) -> str:
    """Return a sentence, after a space, if a silent agent will continue on its standby, or ""."""
    member = get_authorization(host).find_member(name)
    standby = describe_standby(host, member) if member and member.spare else None
    if standby is None or not standby.is_responding:
        return ""
    return f" Its standby {standby.machine} continues its work, or asks the owner first."


def _load_dependencies(host: LocalPeer, lead: str) -> dict[str, tuple[Dependency, ...]]:
    """Return the earlier steps of each of the lead's open requests, which it may have forgotten."""
    with open_agent_records(host, lead) as agent:
        assignments = agent.home[AssignmentStore].list_open() if agent else []
    return {each.id: each.after for each in assignments}


def _list_overdue(requests: Mapping[str, RequestSummary], now_ms: int) -> set[str]:
    """Return the requests for which an agent has waited a day, and which wait for no other."""
    limit = format_time(now_ms - ANSWER_TIMEOUT_MS)
    return {
        wait.id
        for request in requests.values()
        for wait in request.waiting_for
        if wait.since <= limit and (awaited := requests.get(wait.id))
        if all(each.kind not in ("request", "reminder") for each in awaited.waiting_for)
    }


def _list_stalls(
    requests: Mapping[str, RequestSummary],
    lead: str,
    stopped: list[str],
    overdue: set[str],
    dependencies: Mapping[str, tuple[Dependency, ...]],
) -> Iterator[Trouble]:
    """Yield the open requests of the agents that take no turns, and the overdue ones."""
    for request in requests.values():
        is_stopped = request.agent in stopped
        is_stalled = is_stopped or (request.id in overdue and request.agent != lead)
        if not is_stalled or request.state == "failed" or request.is_cancelling:
            continue
        parent = requests.get(request.parent or "")
        if request.sender == lead and not (parent and _waits_for(parent, request)):
            continue  # The lead has given it up, which its agent's copy does not show.
        duration = "" if is_stopped else ", for a day now"
        text = f"{_name_request(request, lead)} is stalled at {request.agent}{duration}."
        if any(wait.kind == "approval" for wait in request.waiting_for):
            text += " It waits for your owner's decision."
        if earlier := dependencies.get(request.id):
            text += (
                f" Its replacement should come `after` {', and '.join(map(_name_step, earlier))}."
            )
        chain = {request.id}
        for step_id, after in dependencies.items():  # A step follows its dependencies.
            if any(each.id in chain for each in after):
                chain.add(step_id)
                text += f" Your request {step_id[:8]} comes after it."
        yield Trouble(f"stalled/{request.id}", text)


def _name_step(step: Dependency) -> str:
    return f"{step.id[:8]}, which is {'done' if step.state == ANSWERED else 'still open'}"


def _list_failures(requests: Mapping[str, RequestSummary], lead: str) -> Iterator[Trouble]:
    """Yield the failed requests, except those of which the lead has heard or is about to hear."""
    for request in requests.values():
        if request.state != "failed" or request.is_cancelling or request.agent == lead:
            continue
        if request.sender == lead:
            parent = requests.get(request.parent or "")
            if not parent or parent.state != "waiting" or _waits_for(parent, request):
                continue
            if parent.updated_at > request.updated_at:
                continue
        text = f"{_name_request(request, lead)} to {request.agent} has failed."
        yield Trouble(f"failed/{request.id}", text)


def _count_failures(requests: Mapping[str, RequestSummary], name: str) -> int:
    """Return how many of the failures in an agent's heartbeat the board may have."""
    return sum(
        each.state == "failed" and name in (each.agent, each.sender) for each in requests.values()
    )


def _waits_for(request: RequestSummary, other: RequestSummary) -> bool:
    return any(wait.id == other.id for wait in request.waiting_for)


def _name_request(request: RequestSummary, lead: str) -> str:
    return f"{'Your request' if request.sender == lead else 'Request'} {request.id[:8]}"
