"""Keep a turn whose replies a rule can send from seeing other requests (ORIGIN-3).

A request is *confined* when one of its turns begins under such a rule, and so is each request that
its messages feed. Its turns have only its own records, the agent's files, and the insights that
every member may read. The request's work from before its confinement could draw on every request,
so only its changing calls and the words of people remain.

Each source of records applies the `Sight`, so no tool has a check of its own: the briefing, the
memory, the messages, the requests, the routines and the mailbox. Insights are filtered in
`peer.knowledge.insights.visibility`, and `Operation.run` refuses other commands.
"""

from __future__ import annotations

from typing import NamedTuple

from peer.agents.definition.config import SENDING_TOOLS, load_agent_config
from peer.agents.turns.causes import find_cause_message, is_context
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.sender import get_source, load_readable_head
from peer.home.agent_facts import load_turn_origin
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.knowledge.insights.visibility import is_external, is_public_insight
from peer.trust.policy import build_classifier
from soma_protocol import canonical
from soma_protocol.messages import Answer


class Sight(NamedTuple):
    """The records of a confined request.

    Attributes:
        request_id: The request.
        turn_ids: The ids of its turns, except those of other journals from before the confinement.
        ids: Its own id, and those of its messages and tasks.
    """

    request_id: str
    turn_ids: frozenset[int]
    ids: frozenset[str]

    def has_message(self, agent: LocalPeer, message: StoredMessage) -> bool:
        """Return whether a stored item is the request's own, or an insight for every member."""
        head = load_readable_head(message)
        # A turn that waits for an answer reads it before it has become a cause.
        is_answer = head and head.re in self.ids and message.kind == Answer.kind
        is_earlier_answer = message.thread in self.ids and get_source(message)
        if message.id in self.ids or is_answer or is_earlier_answer:
            return not _quotes_private_item(agent, message)
        node = agent.home.nodes.get(message.id)
        return node is not None and is_public_insight(node)


def confine_request(agent: LocalPeer, request_id: str) -> bool:
    """Confine a request whose turn is about to begin if a rule can send its mail.

    Requires a transaction.

    Returns:
        Whether it is confined now.
    """
    request = agent.home[TurnStore].find_request(request_id)
    if request is None or not request.origin or request.is_confined:
        return bool(request and request.is_confined)
    # No rule covers a reply to the mail of another request.
    tools = SENDING_TOOLS if agent.home[TurnStore].has_mail(request_id) else ("send",)
    connections = load_agent_config(agent.home).connections
    is_confined = any(connection.may_send_unasked(tools) for connection in connections)
    if is_confined:
        agent.home[TurnStore].save_request(request._replace(is_confined=True))
    return is_confined


def load_sight(agent: LocalPeer) -> Sight | None:
    """Return the sight of the running turn, or None if there is none or it sees all requests."""
    store = agent.home[TurnStore]
    turn = store.get_running_turn() if load_turn_origin(agent.home).is_confined else None
    if turn is None:
        return None
    turns = store.list_request_turns(turn.request_id)
    earlier = {each.journal_id for each in turns if not each.was_confined} - {turn.journal_id}
    turns = [each for each in turns if each.journal_id not in earlier]
    causes = store.list_request_causes(turn.request_id)
    ids = {turn.request_id, *(cause.subject for cause in causes if not _has_joined(agent, cause))}
    for journal_id in {each.journal_id for each in turns}:
        ids.update(store.list_sent_ids(journal_id))
    for journal_id in earlier:
        ids -= _list_unrelated(agent, [each for each in causes if each.journal_id == journal_id])
    return Sight(turn.request_id, frozenset(each.id for each in turns), frozenset(ids))


def load_callers_sight(peer: LocalPeer) -> Sight | None:
    """Like `load_sight`, for a command or a tool. The user sees everything, also during a turn."""
    return load_sight(peer) if get_agent_name(peer.caller) else None


def _has_joined(agent: LocalPeer, cause: Cause) -> bool:
    """Return whether a cause is passive mail that has joined a turn before the confinement."""
    is_input = cause.parent_turn is None and cause.subject != cause.request_id
    message = find_cause_message(agent, cause) if is_input else None
    return message is not None and is_context(message)


def _list_unrelated(agent: LocalPeer, causes: list[Cause]) -> set[str]:
    """Return the ids of an unconfined journal's messages that may be about another request.

    These are the notes of a batch, of which any one may have led to the mail, and agents' answers.
    """
    notes, answers = set(), set()
    for cause in causes:
        if (message := find_cause_message(agent, cause)) is None or is_context(message):
            continue
        if cause.parent_turn is not None:
            answers |= {message.id} if build_classifier(agent).is_agent(message.author) else set()
        elif message.thread == message.id:
            notes.add(message.id)
    return answers | notes if len(notes) > 1 else answers


def _quotes_private_item(agent: LocalPeer, message: StoredMessage) -> bool:
    """Return whether a message is an automatic answer that may repeat another request's work."""
    if not (message.auto and message.kind == Answer.kind and message.has_content):
        return False
    cited_ids = canonical.decode(message.data)["body"].get("insights") or ()
    nodes = agent.home.nodes.get_many(cited_ids)
    is_unknown = len(nodes) < len({*cited_ids}) and not is_external(agent, message.author)
    return is_unknown or not all(map(is_public_insight, nodes.values()))
