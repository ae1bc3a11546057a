"""Run handlers on received items, in fair order, and apply their effects.

An item's effects and its processed flag are committed in one transaction. An item whose handler
raises is attempted three times, in three ticks, and is then quarantined; the tick continues. Halt
orders are checked between transactions, so a halt also stops a long tick.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from peer.bus.delivery.hooks import ITEM_RECEIVERS
from peer.home.agent_facts import is_agent_home
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.storage.mail.received import UnprocessedItem
from peer.home.tick_report import TickReport
from peer.knowledge.handlers import store_knowledge
from peer.knowledge.insights.visibility import list_reply_readers
from peer.knowledge.questions.linked import is_from_below
from peer.knowledge.questions.lookup import find_matching_insight
from peer.knowledge.storage.index import KnowledgeIndex
from peer.service.tick import effects
from peer.service.tick.fair_queue import iter_fair_order
from peer.service.tick.routing import get_handlers
from peer.trust.approvals import signed
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.errors import RuleError
from soma_protocol.handler import FoundInsight, Received
from soma_protocol.messages import (
    Control,
    Copies,
    Handled,
    Handover,
    InboxUpdate,
    Listing,
    PendingApprovals,
    Question,
    Relay,
    Signal,
    Stopped,
    TaskNotifier,
    UserDecision,
)
from soma_protocol.page import ALL, RESTRICTED

MAX_BATCH_ITEMS = 100
MAX_BATCH_MS = 2_000
MAX_LOOKUPS_PER_HOUR = 30  # Rate limit on searches, per author and process.
MAX_ITEMS_PER_TICK = 100_000
MAX_ATTEMPTS = 3

Failures = list[tuple[UnprocessedItem, Exception]]


class HomeView:
    """A handler's view of the home, limited to the items that the sender may see."""

    def __init__(self, peer: LocalPeer, received: Received) -> None:
        self._peer = peer
        self._sender = received.item.head.author
        self._readers = list_reply_readers(received.item)

    @property
    def address(self) -> str:
        """The local peer's full address."""
        return self._peer.address

    @property
    def is_mailbox(self) -> bool:
        """Whether the local peer is a mailbox: a human steward's own peer, rather than an agent."""
        return get_authorization(self._peer).is_mailbox

    def find_answer(self, question: Question, *, own_only: bool = False) -> FoundInsight | None:
        """Return the one insight that answers a question and that the sender may see, or None.

        With `own_only`, the result is None unless the local peer wrote that insight. The search
        counts against the sender's rate limit.
        """
        if own_only and not self._peer.home.nodes.list_by_author(self.address, ("insight",), 1):
            return None
        lookup_times_ms = self._peer.lookup_times_ms.setdefault(self._sender, [])
        lookup_times_ms.append(self._peer.clock.monotonic_ms())
        insight = find_matching_insight(self._peer, question, self._readers)
        return None if insight and own_only and insight.authors[0] != self.address else insight

    @property
    def has_agent(self) -> bool:
        """Whether an agent is configured to answer questions."""
        return is_agent_home(self._peer.home)

    def may_search_for(self, address: str) -> bool:
        """Return whether a peer's questions are still within the hourly rate limit on searches."""
        window_start_ms = self._peer.clock.monotonic_ms() - HOUR_MS
        recent = [
            time_ms
            for time_ms in self._peer.lookup_times_ms.get(address, ())
            if time_ms > window_start_ms
        ]
        self._peer.lookup_times_ms[address] = recent
        return len(recent) < MAX_LOOKUPS_PER_HOUR

    def may_auto_reply_to(self, address: str) -> bool:
        """Return whether the hourly rate limit allows another automatic message to a peer."""
        return charter_rules.is_within_auto_send_limit(self._peer, address)


def process_items(peer: LocalPeer, report: TickReport, may_continue: Callable[[], bool]) -> None:
    """Run handlers on the pending received items, up to `MAX_ITEMS_PER_TICK`.

    Args:
        peer: The local peer.
        report: The tick report to update.
        may_continue: Called before each batch; returns False once the peer is halted.
    """
    ready_items = iter_fair_order(peer.home.received)
    failure_count = 0
    leftover: list[UnprocessedItem] = []
    if any(map(peer.home.received.has_unprocessed, (Question.kind, Relay.kind))):
        # Indexing is slow, so it runs before the transactions that block other commands.
        peer.home[KnowledgeIndex].update(peer.progress)
    while (
        report.processed + failure_count < MAX_ITEMS_PER_TICK
        and peer.should_continue()
        and may_continue()
    ):
        batch = leftover or list(islice(ready_items, MAX_BATCH_ITEMS))
        if not batch:
            return
        failed, leftover = _process_batch(peer, batch, report)
        peer.progress(report.processed, max(report.received, report.processed), "items processed")
        for pending, error in failed:
            failure_count += 1
            _record_failure(peer, pending, error, report)
    if report.processed + failure_count >= MAX_ITEMS_PER_TICK and (
        leftover or next(ready_items, None) is not None
    ):
        report.problems.append("too many items for one tick; the next tick will process the rest")


def _process_batch(
    peer: LocalPeer, batch: list[UnprocessedItem], report: TickReport
) -> tuple[Failures, list[UnprocessedItem]]:
    """Process a batch in one transaction; return the failures and the unprocessed remainder.

    The time is limited, because senders control how expensive an item is, and the transaction
    blocks other commands.
    """
    failed: Failures = []
    done: list[UnprocessedItem] = []
    end_ms = peer.clock.monotonic_ms() + MAX_BATCH_MS
    with peer.home.transaction(durable=False):
        # Apply decisions first, or an answer could reveal an item that a new charter withholds.
        signed.apply_decisions(peer)
        for index, pending in enumerate(batch):
            if index and peer.clock.monotonic_ms() >= end_ms:
                break
            # A failing handler must not block other items. The item is retried and finally
            # quarantined with this error, so the failure stays visible.
            outcome = call_safely(_process_item, peer, pending)
            if isinstance(outcome, Exception):
                failed.append((pending, outcome))
            else:
                report.problems += outcome
                done.append(pending)
        peer.home.received.set_item_state(
            [pending.row_id for pending in done], "processed", peer.clock.wall_ms()
        )
        for author in sorted(
            {pending.author for pending in done if pending.audience == peer.address}
        ):
            peer.home.received.schedule_receipt(author, is_urgent=False)
    report.processed += len(done)
    return failed, batch[len(done) + len(failed) :]


def _process_item(peer: LocalPeer, pending: UnprocessedItem) -> list[str]:
    """Apply all effects of one item atomically and return the problems to report."""
    if not pending.understood:
        return []
    if pending.kind == Relay.kind:
        return _process_relay(peer, pending)
    if pending.kind == Copies.kind:
        return _process_copies(peer, pending)
    handler = get_handlers(peer).get(pending.kind)
    receiver = ITEM_RECEIVERS.load(pending.kind)
    if pending.kind in (PendingApprovals.kind, UserDecision.kind):
        from peer.bus.mail.approvals import receive_item

        receiver = receive_item
    elif pending.kind in (Handled.kind, Handover.kind) and is_agent_home(peer.home):
        from peer.agents.turns import succession

        receiver = succession.receive_item
    elif pending.kind == Stopped.kind and is_agent_home(peer.home):
        from peer.agents.connections.rivals import receive_report

        receiver = receive_report
    elif pending.kind in (Control.kind, Listing.kind, Signal.kind):
        from peer.agents.requests import signals

        receiver = signals.receive_order if pending.kind == Control.kind else signals.receive_item
    elif pending.kind == InboxUpdate.kind:
        from peer.bus.mail.shared_inbox import receive_update

        receiver = receive_update
    elif pending.kind == TaskNotifier.kind:
        from peer.channels.notifier_exchange import receive_state

        receiver = receive_state
    if handler is None and receiver is None:
        return []
    problems = []
    with peer.home.db.savepoint():
        item = load_stored_item(pending.data, understood=True)
        if handler:
            received = Received(item, pending.audience)
            item_effects = handler(received, HomeView(peer, received))
            problems += effects.apply_effects(peer, item_effects, received)
        if receiver and item.body and (problem := receiver(peer, item, pending.audience)):
            problems.append(problem)
    return problems


def _process_copies(peer: LocalPeer, pending: UnprocessedItem) -> list[str]:
    """Apply the effects of all restricted items in a direct message, or of none."""
    from peer.bus.mail.restricted import unwrap_copies

    problems: list[str] = []
    try:
        with peer.home.db.savepoint():
            for item in unwrap_copies(peer, load_stored_item(pending.data, understood=True)):
                received = Received(item, RESTRICTED)
                if handler := get_handlers(peer).get(item.head.kind):
                    item_effects = handler(received, HomeView(peer, received))
                    problems += effects.apply_effects(peer, item_effects, received)
    except RuleError as error:
        _quarantine_contents(peer, pending, error)
        return [f"rejected the lessons of {pending.author} under {error.rule}"]
    return problems


def _quarantine_contents(peer: LocalPeer, pending: UnprocessedItem, error: RuleError) -> None:
    peer.home.quarantine.add(
        f"item:{pending.id}", pending.data, error, peer.clock.wall_ms(), author=pending.author
    )


def _process_relay(peer: LocalPeer, pending: UnprocessedItem) -> list[str]:
    """Apply the effects of all items in a gossip relay atomically."""
    if pending.audience != ALL:
        return []  # Direct mail was unpacked on arrival, or the linked identity will route it.
    from peer.knowledge.gossip.ingest import convert_answers_to_broadcasts, ingest_relay

    problems: list[str] = []
    with peer.home.db.savepoint():
        try:
            items = ingest_relay(peer, load_stored_item(pending.data, understood=True))
        except RuleError as error:
            _quarantine_contents(peer, pending, error)
            return [f"rejected the items forwarded by {pending.author}: {error}"]
        for item in items:
            received = Received(item, pending.audience)
            handler = get_handlers(peer).get(item.head.kind)
            if item.head.kind == Question.kind and is_from_below(peer, item.head.author):
                handler = store_knowledge  # Its bridge searches once, for all members.
            elif peer.identity.partner:
                handler = store_knowledge  # The bridge only carries a link folder's items.
            view = HomeView(peer, received)
            item_effects = (
                [] if handler is None else convert_answers_to_broadcasts(handler(received, view))
            )
            problems += effects.apply_effects(peer, item_effects, received)
    return problems


def _record_failure(
    peer: LocalPeer, pending: UnprocessedItem, error: Exception, report: TickReport
) -> None:
    # Replace surrogates, which SQLite and JSON reject, so that an error text cannot end the tick.
    description = f"{type(error).__name__}: {error}"
    reason = description.encode("utf-8", "replace").decode()
    report.problems.append(f"item {pending.id[:8]} failed: {reason}")
    with peer.home.transaction():
        if peer.home.received.record_failure(pending.row_id) < MAX_ATTEMPTS:
            return
        peer.home.received.set_item_state([pending.row_id], "quarantined", peer.clock.wall_ms())
        if pending.audience == peer.address:
            peer.home.received.schedule_receipt(pending.author)
        peer.home.quarantine.add(
            f"item:{pending.id}",
            pending.data,
            RuleError("ACT-3", f"the item's handler failed {MAX_ATTEMPTS} times: {reason}"),
            peer.clock.wall_ms(),
            author=pending.author,
            item=pending.id,
        )
        report.quarantined += 1
