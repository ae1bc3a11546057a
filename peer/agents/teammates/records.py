"""Read the requests and the direct mail of the user's other agents (TEAM-2).

Neither is ever published. They are read from the teammate's database or its copy, which only their
user's machines have. Two agents see each other's work only if each hears the other, so that either
could have asked. A request counts only if their user, a routine or another such agent has started
it: a colleague's message and a stranger's stay with its agent. Nor does a turn get any of it while
it is confined, or while the agent works for another user, who reads its answer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import NamedTuple

from peer.agents.teammates.store import TeamStore
from peer.agents.turns.causes import get_text
from peer.agents.turns.store import Request, TurnStore
from peer.bus.mail.assignments import AssignmentStore
from peer.home.agent_facts import Guard, is_agent_home, is_unconfined_agent, list_accepted_senders
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage.mail.messages import StoredMessage
from peer.knowledge.insights.team_work import extract_title
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.policy import Action, Classifier, find_allowed_ids, load_rights
from peer.trust.senders import hears_only_listed
from soma_protocol import HOUR_MS, canonical
from soma_protocol.errors import HomeError, RuleError

MAX_READ_REQUESTS = 200  # Of one teammate, the newest.
MAX_READ_MESSAGES = 100  # Likewise, of those that it has sent.


class TeamRequest(NamedTuple):
    """An open request of the agent with the short name `agent`. Its `title` is untrusted."""

    agent: str
    request: Request
    title: str


class AnsweredQuestion(NamedTuple):
    """A question that a teammate has answered. Its `text` and its `topics` are untrusted."""

    id: str
    asker: str
    text: str
    topics: tuple[str, ...]


class Outbox(NamedTuple):
    """The latest direct mail of a peer.

    Attributes:
        requests: The messages that start a request and may still be on their way.
        parents: The id of the peer's own request for each message that has started another.
        prerequisites: The ids of the requests that a question has waited for, by its id.
        answered_ids: The ids of the questions that it has answered for good.
    """

    requests: list[TeamRequest]
    parents: dict[str, str]
    prerequisites: dict[str, list[str]]
    answered_ids: list[str]


class Records(NamedTuple):
    """The work of one of the user's agents.

    Attributes:
        requests: Its open requests, the newest first.
        outbox: Its latest direct mail.
        answers: The questions that it has answered in that.
    """

    requests: list[TeamRequest]
    outbox: Outbox
    answers: list[AnsweredQuestion]


def read_agent[T](host: LocalPeer, name: str, query: Callable[[LocalPeer], T]) -> T | None:
    """Return the result of a query on an agent's database or copy, or None if there is none."""
    with suppress(HomeError, RuleError):
        if get_authorization(host).get_host(name) == host.name:
            with open_home_peer(host, host.full_address(name)) as agent:
                return query(agent) if agent and is_agent_home(agent.home) else None
        # A tick that routes a question within one machine needs neither module.
        from peer.agents.replication.copies import view_copy
        from peer.agents.replication.status import find_current_copy

        if copy := find_current_copy(host, name):
            with view_copy(host, copy) as agent:
                vars(agent.home)["neighbours"] = host.home.neighbours  # A copy has no heartbeats.
                return query(agent)
    return None


def accepts_reader(reader: LocalPeer, agent: LocalPeer, *, with_outlets: bool = False) -> bool:
    """Return whether an agent takes the messages of a peer of its user without an approval."""
    senders = Classifier(agent.home, agent.address, get_authorization(reader).roster).senders
    if not is_agent_home(reader.home):
        return True
    if with_outlets and senders.outlet.needs_approval:
        return False
    rights = load_rights(agent.home, Guard.OWN_SENDER)
    is_exclusive = hears_only_listed(list_accepted_senders(agent.home), rights)
    is_exempt = is_unconfined_agent(reader.home) and not is_exclusive
    return is_exempt or senders.accepts_sender(reader.name)


def load_records(reader: LocalPeer, agent: LocalPeer) -> Records | None:
    """Return an agent's work, or None if it does not share that with the reader."""
    if not accepts_reader(reader, agent):
        return None
    store, outbox = agent.home[TurnStore], load_outbox(agent)
    requests = store.list_open_requests(MAX_READ_REQUESTS)
    messages = _load_readable(agent, [*(each.id for each in requests), *outbox.answered_ids])
    mask = SecretDetector(agent).mask
    listed = []
    for request in requests:
        if request.routine and not store.is_withheld(request.id):
            # Its text and its event may quote a stranger.
            listed.append(TeamRequest(agent.name, request, f"its routine {request.routine}"))
        elif request.requester and request.id in messages:
            title = extract_title(get_text(messages[request.id]), mask)
            listed.append(TeamRequest(agent.name, request, title))
    answers = [
        AnsweredQuestion(message.id, message.sender, get_text(message), _list_topics(message))
        for item_id in outbox.answered_ids
        if (message := messages.get(item_id)) and message.kind == "question"
    ]
    return Records(listed, outbox, answers)


def _load_readable(agent: LocalPeer, ids: Collection[str]) -> dict[str, StoredMessage]:
    messages = agent.home.messages.get_many(ids)
    allowed_ids = find_allowed_ids(agent, Action.SHOW_TEXT, [*messages.values()])
    store = agent.home[TurnStore]
    return {key: messages[key] for key in allowed_ids if not store.is_withheld(key)}


def _list_topics(question: StoredMessage) -> tuple[str, ...]:
    body = canonical.decode(question.data)["body"]
    return tuple(map(str, body.get("topics") or filter(None, [body.get("goal")])))


def load_outbox(peer: LocalPeer) -> Outbox:
    """Return the latest direct mail of an agent or a machine."""
    outbox = Outbox([], {}, {}, [])
    is_agent = is_agent_home(peer.home)
    recent_ms = peer.clock.wall_ms() - HOUR_MS
    mask = SecretDetector(peer).mask
    row_ids = peer.home[TeamStore].list_sent(MAX_READ_MESSAGES)
    for message in peer.home.messages.get_by_row_ids(row_ids):
        if not (message.has_content and message.understood):
            continue
        fields = canonical.decode(message.data)
        if fields.get("re"):
            if message.kind == "answer" and not fields.get("is_interim"):
                outbox.answered_ids.append(fields["re"])
            continue
        parent_id = fields["body"].get("parent") or ""
        if is_agent and message.kind == "note":
            sending = peer.home[TurnStore].find_sending_request(message.id)
            parent_id = sending.id if sending else ""
        outbox.parents[message.id] = parent_id
        if assignment := peer.home[AssignmentStore].find(message.id):
            outbox.prerequisites[message.id] = [each.id for each in assignment.after]
        is_under_way = message.acknowledged_at is None or message.acknowledged_at > recent_ms
        if is_under_way and message.state in ("waiting", "paged") and not message.expired_at:
            is_by_owner = not (is_agent or message.agent or message.from_person)
            request = Request(message.id, message.sender, message.stored_at, is_by_owner)
            title = extract_title(get_text(message), mask)
            outbox.requests.append(TeamRequest(peer.short_name(message.audience), request, title))
    return outbox
