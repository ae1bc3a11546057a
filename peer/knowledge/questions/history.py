"""Derive the state of questions from the items in a home.

A question has two kinds of answers. A *quotation* is an automatic answer that cites an insight. It
may miss the point, so it closes the question only once a person who has asked endorses it. Any
other answer was written for the question, by a person or an agent, and closes it unless the asker
disputes it. A published question is closed in that way only by a peer that is trusted or was asked.

The research on a published question is public (ASKED-7). The asker assigns it to one peer at a
time, first through `Question.preferred_peers` and then through `Research` items, and that peer
reports the outcome. Every peer can therefore tell who is researching what.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from functools import cached_property

from peer.home.agent_facts import is_agent_home
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.nodes import KnowledgeNode
from peer.knowledge.insights.visibility import filter_by_squads
from peer.knowledge.reputation.scores import ReputationScorer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import ForwardedAuthors
from peer.trust.governance.squads import list_memberships
from peer.trust.policy import Action, allows
from soma_protocol import HOUR_MS, limits
from soma_protocol.messages import Answer, Item, Question, Research
from soma_protocol.page import ALL
from soma_protocol.records import record

SILENCE_MS = 4 * HOUR_MS  # The least time that a researcher has to report.
# It needs one tick to receive the question and one to report, and a third covers delays.
_SILENT_TICKS = 3
_MAX_TICK_INTERVAL_MS = 8 * HOUR_MS  # A peer cannot hold a question by announcing a longer one.
MAX_QUESTIONS = 500  # The newest of each author are considered.
MAX_ASSIGNMENTS = 8  # Per question. Further ones are ignored.


@record
class Assignment:
    """The asker's request that one peer's agent research a question.

    Attributes:
        id: The id of the item that made the request.
        researcher: That peer's full address.
        at: The time of the request by the asker's clock. It only breaks ties.
        stored_ms: The local wall-clock time at which the request was stored.
        outcome: The researcher's last report (see `Research.step`), or "".
    """

    id: str
    researcher: str
    at: int
    stored_ms: int
    outcome: str


class _Thread:
    """The items of one conversation, indexed because it can contain hundreds of questions."""

    def __init__(self, peer: LocalPeer, item_id: str) -> None:
        self.items: dict[str, tuple[StoredMessage, Item]] = {}
        self.replies: dict[str | None, list[tuple[StoredMessage, Item]]] = defaultdict(list)
        for message in peer.home.messages.list_thread(item_id):
            if message.has_content and message.understood:
                item = load_stored_item(message.data, understood=True)
                self.items[item.id] = (message, item)
                self.replies[item.head.re].append((message, item))


class QuestionHistory:
    """A stored question with its answers and research. Each part is loaded once, on first use."""

    def __init__(self, peer: LocalPeer, node: KnowledgeNode, threads: dict[str, _Thread]) -> None:
        """Wrap a question. `threads` caches conversations by item id, for several questions."""
        body = node.item.body
        assert isinstance(body, Question)
        self._peer = peer
        self._threads = threads
        self.node = node
        self.id = node.id
        self.asker = node.author
        self.body = body

    def reload(self) -> None:
        """Discard the loaded parts, after an item was added to the question's thread."""
        self._threads.pop(self.id, None)
        for name in ("_thread", "_steps", "answers", "assignments"):
            vars(self).pop(name, None)

    @cached_property
    def _thread(self) -> list[tuple[StoredMessage, Item]]:
        """The question, the replies to it, and the reports on its assignments."""
        thread = self._threads.get(self.id)
        if thread is None:
            thread = _Thread(self._peer, self.id)
            self._threads.update(dict.fromkeys(thread.items, thread))
        entries = [thread.items[self.id]] if self.id in thread.items else []
        for message, item in thread.replies[self.id]:
            entries.append((message, item))
            if isinstance(item.body, Research):
                entries += thread.replies[item.id]
        return entries

    def count_own_steps(self, since_ms: int) -> int:
        """Count the research items that the local peer has published since a time."""
        return sum(
            message.is_local and message.stored_at > since_ms for message, _, _ in self._steps
        )

    @cached_property
    def answers(self) -> list[Item]:
        """The answers that the local peer has received or written, oldest first."""
        return [
            item
            for _, item in self._thread
            if isinstance(item.body, Answer) and item.head.re == self.id
        ]

    @property
    def has_own_reply(self) -> bool:
        """Whether the local peer has replied with an item of any kind."""
        return any(message.is_local and item.id != self.id for message, item in self._thread)

    @property
    def written_answers(self) -> list[Item]:
        """The local peer's own answers that are not quotations, oldest first."""
        return [
            answer
            for answer in self.answers
            if answer.head.author == self._peer.address and not self.is_quotation(answer)
        ]

    @cached_property
    def _steps(self) -> list[tuple[StoredMessage, Item, Research]]:
        return [
            (message, item, item.body)
            for message, item in self._thread
            if isinstance(item.body, Research) and message.audience == ALL
        ]

    @cached_property
    def assignments(self) -> list[Assignment]:
        """The asker's assignments to other peers, oldest first. A direct question has none."""
        requests = [
            (message, item, self.body.preferred_peers[0])
            for message, item in self._thread
            if item.id == self.id and self.node.is_public and self.body.preferred_peers
        ]
        requests += [
            (message, item, step.peer)
            for message, item, step in self._steps
            if step.step == "assign" and step.peer and self._is_by_asker(item)
        ]
        outcomes = {
            (item.head.re, item.head.author): step.step
            for _, item, step in self._steps
            if step.step in ("busy", "unknown", "answered", "withdrawn")
        }
        return [
            Assignment(
                item.id,
                researcher,
                item.head.at,
                message.stored_at,
                outcomes.get((item.id, researcher), ""),
            )
            for message, item, researcher in requests[:MAX_ASSIGNMENTS]
            if researcher != self.asker
        ]

    def _is_by_asker(self, item: Item) -> bool:
        return item.head.author == self.asker and item.head.re == self.id

    @property
    def is_declared_closed(self) -> bool:
        """Whether the asker has retracted the question, or last published that it is closed."""
        steps = [step.step for _, item, step in self._steps if self._is_by_asker(item)]
        return steps[-1:] == ["closed"] or self.is_retracted

    @property
    def is_settled_for_asker(self) -> bool:
        """Whether another peer's question is closed, or its last researcher reports an answer.

        Answers go to the asker alone, so this is all that the other peers learn.
        """
        outcome = self.assignments[-1].outcome if self.assignments else ""
        is_foreign = self.asker != self._peer.address
        return self.is_declared_closed or (is_foreign and outcome == "answered")

    @cached_property
    def is_retracted(self) -> bool:
        """Whether the asker has retracted the question."""
        edges = self._peer.home.nodes.get_incoming_links([self.id], ("retracts",))
        return any(edge.author == self.asker for edge in edges.get(self.id, ()))

    @property
    def pending_assignment(self) -> Assignment | None:
        """The latest assignment, if the question still needs its outcome."""
        if not self.assignments or self.assignments[-1].outcome or self.is_declared_closed:
            return None
        return self.assignments[-1]

    def find_closing_answer(self) -> Item | None:
        """Return the newest answer that closes the question, as far as the local peer can tell."""
        return next(filter(self._is_closing, reversed(self.answers)), None)

    def _is_closing(self, answer: Item) -> bool:
        assert isinstance(answer.body, Answer)
        knowledge = self._peer.home[KnowledgeStore]
        edges_by_id = knowledge.get_incoming_links(
            [answer.id, *answer.body.insights], ("supports", "refutes")
        )
        opinions = [
            edge for edges in edges_by_id.values() for edge in edges if edge.author == self.asker
        ]
        if any(edge.link == "refutes" for edge in opinions):
            return False
        # An endorsement from before the question says nothing about whether it is answered.
        endorsements = knowledge.get_many([edge.id for edge in opinions]).values()
        is_endorsed = any(node.row_id > self.node.row_id for node in endorsements)
        # An agent may have rated the insight for another request.
        if is_endorsed and not (self.is_quotation(answer) and is_agent_home(self._peer.home)):
            return True
        author = answer.head.author
        return (
            not self.is_quotation(answer)
            and (self._is_addressed_to(author) or allows(self._peer, Action.SHOW_TEXT, author))
            and not is_discredited(self._peer, author)
            and not self._is_unverified(answer)
        )

    def _is_unverified(self, answer: Item) -> bool:
        """Return whether a bridge may have forged an answer."""
        peer = self._peer
        authors = ForwardedAuthors(peer.home, get_authorization(peer).roster, peer.clock.wall_ms())
        return authors.is_unverified(answer.id, answer.head.author)

    def _is_addressed_to(self, address: str) -> bool:
        """Return whether the asker chose a peer. A direct question may be forwarded to any peer."""
        researchers = [assignment.researcher for assignment in self.assignments]
        return not self.node.is_public or address in (
            self.asker,
            *self.body.preferred_peers,
            *researchers,
        )

    def is_quotation(self, answer: Item) -> bool:
        """Return whether an answer was looked up among insights, not written for this question."""
        assert isinstance(answer.body, Answer)
        return bool(answer.head.auto and answer.body.insights)

    def list_cited_ids(self) -> set[str]:
        """Return the ids of the items that the answers so far cite."""
        return {
            item_id
            for answer in self.answers
            if isinstance(answer.body, Answer)
            for item_id in answer.body.insights
        }


def list_recent_questions(
    peer: LocalPeer, ids: Collection[str] | None = None
) -> list[QuestionHistory]:
    """Return the questions that are still followed up, or those among `ids`, newest first."""
    threads: dict[str, _Thread] = {}
    first_day = peer.home.state.age_days - limits.question_open_days
    nodes = peer.home.nodes.list_questions(first_day, MAX_QUESTIONS, ids)
    return [
        QuestionHistory(peer, node, threads)
        for node in filter_by_squads(peer.home, list_memberships(peer, peer.address), nodes)
    ]


def find_closed_ids(peer: LocalPeer, nodes: Iterable[KnowledgeNode]) -> set[str]:
    """Return the ids of the questions that are retracted or known to be answered."""
    threads: dict[str, _Thread] = {}
    questions = (QuestionHistory(peer, node, threads) for node in nodes)
    return {
        question.id
        for question in questions
        if question.is_settled_for_asker or question.find_closing_answer()
    }


def is_assigned_here(peer: LocalPeer, question_id: str) -> bool:
    """Return whether a question is open, and the local peer has its latest assignment (ASKED-7)."""
    node = peer.home.nodes.get(question_id)
    if node is None or node.kind != Question.kind:
        return False
    question = QuestionHistory(peer, node, {})
    researchers = [assignment.researcher for assignment in question.assignments]
    is_closed = question.is_settled_for_asker or question.find_closing_answer()
    return researchers[-1:] == [peer.address] and not is_closed


def is_awaiting_research(peer: LocalPeer, question: QuestionHistory) -> bool:
    """Return whether an answer may still come from the latest researcher."""
    if pending := question.pending_assignment:
        return not is_silent(peer, pending)
    if not question.assignments or question.assignments[-1].outcome != "answered":
        return False
    # The report can overtake the answer.
    latest = question.assignments[-1]
    has_arrived = any(
        answer.head.author == latest.researcher and not question.is_quotation(answer)
        for answer in question.answers
    )
    return not has_arrived and not is_silent(peer, latest)


def is_silent(peer: LocalPeer, assignment: Assignment) -> bool:
    """Return whether a researcher has had its time to report, or appears to be down."""
    return compute_time_left(peer, assignment) <= 0 or _is_down(peer, assignment.researcher)


def compute_time_left(peer: LocalPeer, assignment: Assignment) -> int:
    """Return the milliseconds that a researcher has left to report; negative if it is overdue."""
    neighbour = peer.home.neighbours.all().get(peer.short_name(assignment.researcher))
    interval_ms = min(
        neighbour.next_tick_ms if neighbour else peer.next_tick_ms, _MAX_TICK_INTERVAL_MS
    )
    silence_ms = max(SILENCE_MS, _SILENT_TICKS * interval_ms)
    # The absolute value ends the wait after the clock was set back, too.
    return silence_ms - abs(peer.clock.wall_ms() - assignment.stored_ms)


def _is_down(peer: LocalPeer, address: str) -> bool:
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    return neighbour is not None and neighbour.state in ("dead", "halted")


def has_reliable_signer(peer: LocalPeer, item_id: str, author: str) -> bool:
    """Return whether a reliable peer signed an item, with a key that is not compromised."""
    key = peer.home.nodes.get_signing_keys([item_id]).get(item_id)
    return ReputationScorer(peer.home, peer.address).is_credible_signer(author, key)


def is_discredited(peer: LocalPeer, address: str) -> bool:
    """Return whether a peer has been wrong so often that its answers count for nothing."""
    return ReputationScorer(peer.home, peer.address).is_discredited(address)


def is_disputed(peer: LocalPeer, answer_ids: Iterable[str]) -> bool:
    """Return whether any of these answers was disputed by its recipient or by a reliable peer."""
    knowledge = peer.home[KnowledgeStore]
    edges_by_id = knowledge.get_incoming_links(list(answer_ids), ("refutes",))
    recipients = {node.id: node.audience for node in knowledge.get_many(edges_by_id).values()}
    return any(
        edge.author == recipients.get(answer_id) or has_reliable_signer(peer, edge.id, edge.author)
        for answer_id, edges in edges_by_id.items()
        for edge in edges
    )
