"""Follow up on open questions in every tick, as their asker and as a possible answerer.

A person gets the new insights that match their question. The asker assigns a published question to
the next peer when the last one has declined or stayed silent, and publishes when it is closed. An
answerer gives the questions that are assigned to it to its agent, and reports the outcome.

Every step is derived from stored items. A step that is interrupted, or that a rate limit
or the charter prevents, is therefore tried again by a later tick. `question_schedule` skips the
ticks in which no step can have become possible.

A peer *follows* the questions that it has asked or was assigned. It looks at any other only when
that has changed, so the work of a bystander does not grow with the number of questions.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from peer.agents.teammates import routing
from peer.agents.turns.causes import accept_question, give_up_question, is_cancelled_question
from peer.agents.turns.linked import accept_linked_question
from peer.bus.mail.send import ItemOptions, compose_item
from peer.home import ingest
from peer.home.agent_facts import exports_insights, is_agent_home
from peer.home.clock import read_horizon_ms
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.storage import state_keys, statistics
from peer.knowledge.handlers import quote_insight
from peer.knowledge.insights.visibility import is_external, list_reply_readers
from peer.knowledge.questions import history
from peer.knowledge.questions.asking import store_own_match
from peer.knowledge.questions.findings import has_left_cluster
from peer.knowledge.questions.history import QuestionHistory
from peer.knowledge.questions.linked import is_from_below
from peer.knowledge.questions.lookup import find_matching_insight
from peer.knowledge.storage.graph import KnowledgeStore
from peer.service.tick import question_schedule
from peer.service.tick.linked_questions import LinkedFollowUp
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.muting import is_muted
from peer.trust.governance.secret_screening import screen_body
from peer.trust.governance.squads import list_squads_of
from peer.trust.policy import build_classifier
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.handler import FoundInsight, Received, is_direct_question
from soma_protocol.messages import MAX_AUTO_DEPTH, Answer, Body, Insight, Note, Research
from soma_protocol.page import ALL

MAX_QUOTATIONS = 3  # Insights that the asker's own home offers for one question.
MAX_FOREIGN_LOOKUPS = 30  # Per tick.
# One asker's questions must not use up the limit that all automatic publications share.
MAX_HOURLY_REPORTS_PER_ASKER = charter_rules.MAX_AUTO_SENDS_PER_HOUR // 2
_RETRY_MS = 5 * 60_000  # After a limit or a pending approval has prevented a step.


def follow_up_questions(peer: LocalPeer) -> list[str]:
    """Take the next step for each recent question, and return the problems to report."""
    home = peer.home
    inputs = question_schedule.summarize_inputs(peer)
    searched_row_id = home.state.get(state_keys.QUESTION_SEARCH_CURSOR)
    cursors = {
        state_keys.QUESTION_SEARCH_CURSOR: home.nodes.get_newest_row_id(),
        state_keys.QUESTION_ITEM_CURSOR: statistics.get_last_item_row_id(home.db),
    }
    follow_up = _FollowUp(peer, searched_row_id)
    problems: list[str] = []
    for question in follow_up.questions:
        if not peer.should_continue():
            return problems
        outcome = call_safely(follow_up.advance, question)
        if isinstance(outcome, Exception):
            follow_up.followed_ids.add(question.id)
            problems.append(f"cannot follow up on question {question.id[:8]}: {outcome!r}")
    wait_ms = 0 if problems else follow_up.compute_wait_ms()
    followed_ids = follow_up.followed_ids
    with home.transaction(durable=False):
        for key, row_id in cursors.items():
            home.state.put(key, row_id)
        home.state.put(state_keys.FOLLOWED_QUESTIONS, " ".join(sorted(followed_ids)) or None)
        for ended_id in {*home.state.list_suffixes(state_keys.QUESTION_FINDINGS)} - followed_ids:
            home.state.delete(state_keys.QUESTION_FINDINGS[ended_id])
        question_schedule.record_follow_up(peer, inputs, wait_ms)
    return problems


class _FollowUp:
    """One pass over the questions in a home."""

    def __init__(self, peer: LocalPeer, searched_row_id: int) -> None:
        home = peer.home
        self._peer = peer
        newest_row_id = home.nodes.get_newest_row_id()
        self._has_news = home[KnowledgeStore].count_insights(searched_row_id, newest_row_id) > 0
        own_insights = home.nodes.list_by_author(peer.address, (Insight.kind,), 1)
        self._has_own_news = any(node.row_id > searched_row_id for node in own_insights)
        self._has_agent = is_agent_home(peer.home)
        self._remaining_lookups = MAX_FOREIGN_LOOKUPS
        self._report_counts: dict[str, int] = {}
        self._is_blocked = False
        self._waits_ms: list[int] = []
        self.followed_ids: set[str] = set()
        self._due_ids = home.nodes.list_changed_questions(
            searched_row_id, home.state.get(state_keys.QUESTION_ITEM_CURSOR)
        )
        self._due_ids.update((home.state.get(state_keys.FOLLOWED_QUESTIONS) or "").split())
        self.questions = history.list_recent_questions(peer, self._due_ids)
        if self._has_own_news:  # It may answer any question.
            recent = history.list_recent_questions(peer)
            self.questions += [entry for entry in recent if entry.id not in self._due_ids]
        # Many questions have no reply or retraction, and their threads need not be loaded.
        ids = [question.id for question in self.questions if question.id in self._due_ids]
        self._touched_ids = peer.home.messages.find_with_replies(ids)
        self._touched_ids.update(peer.home.nodes.get_incoming_links(ids, ("retracts",)))

    def compute_wait_ms(self) -> int:
        """Return how long no further step can become possible through the passing of time alone."""
        waits_ms = [
            left_ms
            for question in self.questions
            if question.asker == self._peer.address
            for assignment in question.assignments
            if (left_ms := history.compute_time_left(self._peer, assignment)) > 0
        ]
        return min([_RETRY_MS if self._is_blocked else DAY_MS, *waits_ms, *self._waits_ms])

    def advance(self, question: QuestionHistory) -> None:
        """Take the next step for one question."""
        peer = self._peer
        if question.asker == peer.address:
            is_referral = question.node.item.head.auto and is_external(peer, question.node.audience)
            if question.body.asker is None and not is_referral:
                self.followed_ids.add(question.id)
                self._advance_own_question(question)
                self._dismiss_useless_quotations(question)
            return
        if self._has_own_news:
            self._offer_new_insight(question)
        if question.id not in self._due_ids:
            return
        if is_external(peer, question.asker):
            if self._has_agent and question.node.is_direct and self._may_answer(question):
                self._advance_linked_research(question)
            return
        if question.node.is_public and question.id in self._touched_ids:
            self._dismiss_settled_question(question)
        assignments = question.assignments if self._has_agent else []
        if own := [entry for entry in assignments if entry.researcher == peer.address]:
            if own[-1].outcome != "busy":  # Otherwise only another assignment needs a step.
                self.followed_ids.add(question.id)
            if self._may_answer(question):
                self._report_answer(question)
                self._advance_research(question)

    def _advance_linked_research(self, question: QuestionHistory) -> None:
        """Give another cluster's direct question to the agent, or say that it gets no answer."""
        peer = self._peer
        if question.has_own_reply or accept_linked_question(peer, question.id):
            return
        if question.node.item.head.auto and exports_insights(peer.home):
            self._send(question, question.asker, Note(text=f"{peer.name} gives no answer."))

    def _advance_own_question(self, question: QuestionHistory) -> None:
        peer = self._peer
        if question.is_retracted:
            return
        if peer.home.messages.find_withheld({question.id}):
            self._is_blocked = True
            return
        is_cancelled = question.node.is_public and is_cancelled_question(peer, question.id)
        if is_cancelled and self._has_agent:
            give_up_question(peer, question.id)
        if is_cancelled or question.find_closing_answer():
            self._close_question(question)
            return
        if self._has_news and not self._has_agent:  # An agent's next briefing has the matches.
            self._store_new_match(question)
        if has_left_cluster(peer, question.node):
            linked = LinkedFollowUp(peer, question, partial(self._send, question))
            if linked.is_needed():
                linked.advance()
                self._waits_ms += filter(None, [linked.wait_ms])
                return
        if question.node.is_public and not history.is_awaiting_research(peer, question):
            researcher = routing.select_researcher(peer, question.body, question)
            if researcher is not None:
                self._send(question, ALL, Research(step="assign", peer=researcher))
            elif is_agent_home(peer.home):
                give_up_question(peer, question.id)

    def _close_question(self, question: QuestionHistory) -> None:
        if question.pending_assignment:
            self._send(question, ALL, Research(step="closed"))
        if question.node.is_direct:  # Only a dispute or a retraction can open it again.
            self.followed_ids.discard(question.id)

    def _find_new_insight(
        self, question: QuestionHistory, readers: Collection[str]
    ) -> FoundInsight | None:
        """Return the insight that answers a question, if it arrived after the question did."""
        insight = find_matching_insight(self._peer, question.body, readers)
        node = self._peer.home.nodes.get(insight.item.id) if insight else None
        return insight if node and node.row_id > question.node.row_id else None

    def _dismiss_useless_quotations(self, question: QuestionHistory) -> None:
        """Mark quotations as read if they repeat an earlier one or their sender is discredited."""
        home = self._peer.home
        quotations = [answer for answer in question.answers if question.is_quotation(answer)]
        seen = set()
        for quotation in quotations:
            assert isinstance(quotation.body, Answer)
            message = home.messages.get(quotation.id)
            if message.read_at is None and (
                quotation.body.insights in seen
                or history.is_discredited(self._peer, message.author)
            ):
                with home.transaction(durable=False):
                    home.messages.mark_read([message.row_id], self._peer.clock.wall_ms())
            seen.add(quotation.body.insights)

    def _dismiss_settled_question(self, question: QuestionHistory) -> None:
        """Mark another peer's published question as read once it needs no answer any more."""
        home = self._peer.home
        message = home.messages.get(question.id)
        if message.read_at is None and question.is_settled_for_asker:
            with home.transaction(durable=False):
                home.messages.mark_read([message.row_id], self._peer.clock.wall_ms())

    def _store_new_match(self, question: QuestionHistory) -> None:
        if question.node.is_direct and build_classifier(self._peer).is_agent(
            question.node.audience
        ):
            return  # That agent's briefing has the matches.
        cited_ids = question.list_cited_ids()
        insight = self._find_new_insight(question, ()) if len(cited_ids) < MAX_QUOTATIONS else None
        if insight is not None and insight.item.id not in cited_ids:
            with self._peer.home.transaction():
                store_own_match(self._peer, question.id, quote_insight(insight))
            question.reload()

    def _may_answer(self, question: QuestionHistory) -> bool:
        """Return whether the loop rules allow an automatic reply (AUTO-2, AUTO-4)."""
        peer = self._peer
        item = question.node.item
        authorization = get_authorization(peer)
        return (
            (not item.head.auto or is_direct_question(Received(item, question.node.audience)))
            and item.head.depth < MAX_AUTO_DEPTH
            and (not authorization.is_mailbox or self._has_agent)
            and not is_muted(peer.home, question.asker)
            and (is_external(peer, question.asker) or authorization.admits(question.asker))
        )

    def _offer_new_insight(self, question: QuestionHistory) -> None:
        """Send one of this peer's insights to an asker that would not find it in its own home.

        An asker in another cluster may never receive the insight, and an asker in other squads does
        not trust it. An agent is trusted as its host is, and answers a direct question in a turn.
        """
        peer = self._peer
        if self._has_agent and question.node.is_direct:
            return
        is_remote = is_external(peer, question.asker)
        machine = peer.full_address(get_authorization(peer).get_host(peer.name) or peer.name)
        squads = set(list_squads_of(peer, question.asker))
        if not is_remote and (not squads or squads.intersection(list_squads_of(peer, machine))):
            return
        if question.node.is_public and is_from_below(peer, question.asker):
            return
        if not self._may_answer(question) or (is_remote and question.node.item.head.auto):
            return
        if not self._remaining_lookups or question.is_declared_closed or question.answers:
            return
        self._remaining_lookups -= 1
        insight = self._find_new_insight(question, list_reply_readers(question.node.item))
        if insight is not None and peer.address in insight.authors:
            # A bridge forwards a published answer back to the asker's cluster.
            audience = ALL if is_remote and question.node.is_public else question.asker
            self._send(question, audience, quote_insight(insight))

    def _advance_research(self, question: QuestionHistory) -> None:
        """Give a question that is assigned to this peer to its agent, or report that it is busy."""
        peer = self._peer
        assignment = question.pending_assignment
        if assignment is None or assignment.researcher != peer.address or question.written_answers:
            return
        if not accept_question(peer, question.id):
            self._report(question, "busy")

    def _report_answer(self, question: QuestionHistory) -> None:
        """Publish that this peer's agent has answered a question, or that it was disputed."""
        if question.node.is_public and (answers := question.written_answers):
            is_void = history.is_disputed(self._peer, [answers[-1].id])
            self._report(question, "withdrawn" if is_void else "answered")

    def _report(self, question: QuestionHistory, outcome: str) -> None:
        """Publish the outcome of this peer's latest assignment, if it has one and it changed."""
        address = self._peer.address
        own = [entry for entry in question.assignments if entry.researcher == address]
        if not own or own[-1].outcome == outcome:
            return
        if self._count_recent_reports(question.asker) >= MAX_HOURLY_REPORTS_PER_ASKER:
            self._is_blocked = True
        elif self._send(question, ALL, Research(step=outcome), re=own[-1].id):
            self._report_counts[question.asker] += 1

    def _count_recent_reports(self, asker: str) -> int:
        """Count this peer's reports of the last hour on one asker's questions."""
        if asker not in self._report_counts:
            since_ms = self._peer.clock.wall_ms() - HOUR_MS
            horizon_ms = read_horizon_ms(self._peer.clock)
            self._report_counts[asker] = sum(
                question.count_own_steps(since_ms) - question.count_own_steps(horizon_ms)
                for question in self.questions
                if question.asker == asker
            )
        return self._report_counts[asker]

    def _send(
        self, question: QuestionHistory, audience: str, body: Body, re: str | None = None
    ) -> bool:
        """Queue an automatic item in a question's thread, unless a limit or the charter forbids it.

        Returns:
            Whether it was queued. A steward is never asked to approve it.
        """
        peer = self._peer
        decision = charter_rules.evaluate_policy(peer, body.kind, audience)
        if decision.verdict != "allowed":
            return False
        is_within_limit = charter_rules.is_within_auto_send_limit(peer, audience)
        if not is_within_limit:
            self._is_blocked = True
            return False
        head = question.node.item.head
        parent_depth = head.depth if re in (None, question.id) else head.depth + 1
        options = ItemOptions(
            re=re or question.id, thread=head.thread or question.id, depth=parent_depth + 1
        )
        item = compose_item(peer, screen_body(peer, body, is_automatic=True), options)
        with peer.home.transaction():
            peer.home.sent.add([item], audience, peer.clock.wall_ms())
            ingest.ingest_knowledge(peer, item, audience)
        question.reload()
        return True
