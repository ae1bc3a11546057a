"""Follow up on one of the local peer's questions that has left its cluster (ASKED-130).

The steps that cost no turn come first:

1. Wait for the bridge's search report, if there is a region above.
2. Ask the expert and the teammates, one at a time. The best match decides only their order.
3. Give the asker one result: an agent's request continues, and a person gets mail.

No other cluster holds the result back for longer than `limits.linked_wait_ms` in each step. A
further result follows only for a *milestone* that the earlier ones lacked: the report, or the
expert's answer. Other clusters can therefore cause at most two more turns for a question.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from peer.agents.teammates.routing import select_researcher
from peer.agents.turns.causes import deliver_findings
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.knowledge.questions.asking import store_findings
from peer.knowledge.questions.findings import QuestionMatches, find_referral
from peer.knowledge.questions.history import QuestionHistory, is_awaiting_research
from peer.knowledge.questions.linked import SEARCHED, find_search_report, list_upward_bridges
from soma_protocol import limits
from soma_protocol.messages import Answer, Body, Question, Research
from soma_protocol.page import ALL

MAX_REFERRED_CHARS = 4_000  # A longer question may not fit into a message to another cluster.
_FIRST = "first"
_REPORT = "report"
_ANSWER = "answer"


class LinkedFollowUp:
    """One pass over a question for which `has_left_cluster` holds.

    Attributes:
        wait_ms: After `advance`, the time until the current step is overdue, or 0.
    """

    def __init__(
        self, peer: LocalPeer, question: QuestionHistory, send: Callable[[str, Body], bool]
    ) -> None:
        """Prepare the pass. `send` queues a reply for an audience, or returns False."""
        self._peer = peer
        self._question = question
        self._send = send
        self._key = state_keys.QUESTION_FINDINGS[question.id]
        self._delivered = set((peer.home.state.get(self._key) or "").split())
        self._has_region = bool(list_upward_bridges(peer))
        self._report = find_search_report(peer, question.id)
        self._referral, self._reply = find_referral(peer, question.id)
        self._has_answer = self._reply is not None and self._reply.kind == Answer.kind
        self._matches = QuestionMatches(peer, question.body.text)
        self.wait_ms = 0

    def is_needed(self) -> bool:
        """Return False if links have nothing to add, so that the team's routing applies."""
        return bool(self._has_region or self._delivered or self._referral or self._matches.expert)

    def advance(self) -> None:
        """Take the next step."""
        asked_ms = self._peer.home.messages.get(self._question.id).stored_at
        if self._has_region and not self._report and self._wait_since(asked_ms):
            return
        reached = {_FIRST: True, _REPORT: bool(self._report), _ANSWER: self._has_answer}
        milestones = {name for name in reached if reached[name]}
        is_due = not milestones <= self._delivered
        is_waiting = self._ask_agents(may_refer=is_due)
        is_person = not is_agent_home(self._peer.home)  # Their mail ends no wait.
        if is_due and (not is_waiting or (is_person and self._matches.linked)):
            self._deliver(milestones)

    def _wait_since(self, start_ms: int) -> bool:
        """Set `wait_ms` for a step that began at a time, and return False if it is overdue."""
        # The absolute value ends the wait after the clock was set back, too.
        self.wait_ms = max(limits.linked_wait_ms - abs(self._peer.clock.wall_ms() - start_ms), 0)
        return self.wait_ms > 0

    def _ask_agents(self, *, may_refer: bool) -> bool:
        """Ask the next agent if none is at work, and return whether an answer may still come."""
        question = self._question
        if self._has_answer:
            if not question.is_declared_closed:
                self._send(ALL, Research(step="closed"))
            return False
        if self._referral and not self._reply and self._wait_since(self._referral.stored_at):
            return True
        if is_awaiting_research(self._peer, question):
            return True
        teammate = select_researcher(self._peer, question.body, question)
        if may_refer and (teammate is None or self._matches.is_best_linked) and self._ask_expert():
            return self._wait_since(self._peer.clock.wall_ms())
        return teammate is not None and self._send(ALL, Research(step="assign", peer=teammate))

    def _ask_expert(self) -> bool:
        expert = self._matches.expert
        text = self._question.body.text
        if self._referral or expert is None or len(text) > MAX_REFERRED_CHARS:
            return False
        return self._send(expert, Question(text=text))

    def _deliver(self, milestones: set[str]) -> None:
        """Record the milestones, and in the same commit give the asker any news."""
        peer = self._peer
        question = self._question
        new_nodes = [node for node in self._matches.linked if node.id not in self._delivered]
        new_milestones = milestones - self._delivered
        delivered = {*self._delivered, *milestones, *(node.id for node in new_nodes)}
        text = " ".join(self._describe())
        with peer.home.transaction():
            peer.home.state.put(self._key, " ".join(sorted(delivered)))
            if self._reply and (is_agent_home(peer.home) or not self._has_answer):
                peer.home.messages.mark_read([self._reply.row_id], peer.clock.wall_ms())
            if not (new_nodes or new_milestones & {_FIRST, _ANSWER}):
                return
            if is_agent_home(peer.home):
                deliver_findings(peer, question.id, "-".join(sorted(new_milestones)), text)
            else:
                cited_ids = question.list_cited_ids()
                unquoted = [node for node in new_nodes if node.id not in cited_ids]
                store_findings(peer, question.id, unquoted, text)

    def _describe(self) -> Iterator[str]:
        """Yield the sentences of the result. They quote no other peer."""
        subject = f"your question {self._question.id[:8]}"
        if ids := ", ".join(node.id[:8] for node in self._matches.nodes):
            yield f"These insights match {subject} best, but may not answer it: {ids}."
        else:
            yield f"No insight was found for {subject}."
        if self._report == SEARCHED:
            yield "All levels above your cluster were searched."
        elif self._has_region:
            reason = "could not finish the search" if self._report else "has not reported in time"
            yield f"Not all clusters were searched, because a bridge {reason}."
            yield "Later matches still reach you."
        if self._referral and not self._reply:
            yield "An agent of another cluster was asked; a later answer still reaches you."
        elif self._reply:
            outcome = f"answered in {self._reply.id[:8]}" if self._has_answer else "no answer"
            yield f"An agent of another cluster was asked, and has {outcome}."
        if pending := self._question.pending_assignment:
            yield f"{self._peer.short_name(pending.researcher)} has not answered yet."
