"""Acting: items, in turn and in the order of their streams, become effects.

Rules: effects and the mark "processed" are one transaction. An item whose handler raises is tried
three times, in three ticks, and is then set aside where a person can see it; the tick goes on.
Orders are looked at again between transactions, so a halt stops a long tick too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice

from peer.core.context import Context
from peer.core.safe_call import call_safely
from peer.core.tick_report import TickReport
from peer.governance import approval_requests, policy
from peer.governance.authorization import get_authorization, list_live_members
from peer.governance.goals import load_policy
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.mentoring import onboarding
from peer.knowledge.visibility import build_reader_beliefs, is_external, list_reply_readers
from peer.mail import encryption
from peer.storage import mentoring
from peer.storage.received import UnprocessedItem
from peer.tick import effects
from peer.tick.fair_queue import iter_fair_order
from peer.tick.routing import get_handlers
from peer.voting import tally
from peer.voting.electorate import get_votable_keys
from soma_protocol import HOUR_MS
from soma_protocol.errors import RuleError
from soma_protocol.expertise import ExpertCandidate
from soma_protocol.governance.documents import Goal
from soma_protocol.handler import FoundClaim, Received
from soma_protocol.mentoring import Mentorship, OnboardingDigest
from soma_protocol.messages import Answer, Encrypted, Item, Question, Relay, load_stored_item
from soma_protocol.page import ALL

MAX_BATCH_ITEMS = 100
MAX_BATCH_MS = 2_000
MAX_LOOKUPS_PER_HOUR = 30  # for one author, and for each process
MAX_ITEMS_PER_TICK = 100_000
MAX_ATTEMPTS = 3

Failures = list[tuple[UnprocessedItem, Exception]]


class HomeView:
    """A handler's view of the home, limited to the items that the sender may see."""

    def __init__(self, peer: Context, received: Received) -> None:
        self._peer = peer
        self._readers = list_reply_readers(received.item)
        if received.cause is not None:
            self._readers |= list_reply_readers(received.cause)

    @property
    def address(self) -> str:
        """My own full address."""
        return self._peer.address

    @property
    def goals(self) -> tuple[Goal, ...]:
        """The goals in force for me."""
        return get_authorization(self._peer).policy.goals

    def get_goals(self, address: str) -> tuple[Goal, ...]:
        """The goals in force for somebody else."""
        return load_policy(self._peer.home, self._peer.identity.network, address).goals

    @property
    def is_mailbox(self) -> bool:
        """Whether I am the mailbox of a steward."""
        return get_authorization(self._peer).is_mailbox

    @property
    def _beliefs(self) -> Beliefs:
        return build_reader_beliefs(self._peer, self._readers)

    def search_claims(
        self,
        text: str,
        topics: Sequence[str],
        max_hits: int,
        *,
        author: str = "",
        exclude_author: str = "",
    ) -> list[FoundClaim]:
        """Find the insights that match a text and topics and that the sender may see."""
        if exclude_author:
            self._peer.lookup_times_ms.setdefault(exclude_author, []).append(
                self._peer.clock.monotonic_ms()
            )
        hits = self._beliefs.find_matching_insights(
            text, topics, max_hits, author=author, exclude_author=exclude_author
        )
        return [FoundClaim(hit.node.item, hit.belief) for hit in hits]

    def find_experts(self, topics: Sequence[str]) -> list[ExpertCandidate]:
        """Who knows something about these topics, is a member and seems alive; not myself."""
        return self._beliefs.find_experts(topics, list_live_members(self._peer))

    def list_announcements(self) -> list[Item]:
        """My own announcements that still stand, the newest first."""
        return [node.item for node in self._beliefs.list_active_announcements()]

    def list_mentorships(self) -> list[Mentorship]:
        """Who is my mentor, whom I guide, and how that stands now."""
        return mentoring.list_current_relations(self._peer.home, self._peer.age_ms)

    @property
    def age_ms(self) -> int:
        """How long my home has lived."""
        return self._peer.age_ms

    @property
    def mentees_max(self) -> int:
        """How many newcomers I am ready to guide at a time."""
        return self._peer.settings.mentor.mentees_max

    @property
    def has_agent(self) -> bool:
        """Whether an agent answers here what I cannot."""
        return bool(self._peer.settings.answer.with_)

    def may_search_for(self, address: str) -> bool:
        """Whether so little was looked up for somebody in this hour that there may be more."""
        since = self._peer.clock.monotonic_ms() - HOUR_MS
        lately = [at for at in self._peer.lookup_times_ms.get(address, ()) if at > since]
        self._peer.lookup_times_ms[address] = lately
        return len(lately) < MAX_LOOKUPS_PER_HOUR

    def may_auto_reply_to(self, address: str) -> bool:
        """Whether I may still write to somebody by myself in this hour."""
        return policy.is_within_auto_send_limit(self._peer, address)

    def build_onboarding_digest(
        self, topics: Sequence[str], recipient: str
    ) -> OnboardingDigest | None:
        """What `reader` (full address) should know first; None where I know nothing."""
        # The goals in this network's charters do not apply to a peer of another cluster.
        goals = () if is_external(self._peer, recipient) else self.get_goals(recipient)
        beliefs = build_reader_beliefs(self._peer, {recipient, *self._readers})
        return onboarding.build_onboarding_digest(
            beliefs, goals, topics, recipient, list_live_members(self._peer)
        )

    @property
    def votable_keys(self) -> Collection[str]:
        """The keys on whose value my cluster may agree, by the charter in force."""
        return get_votable_keys(self._peer).keys()

    @property
    def agreed_values(self) -> Mapping[str, str]:
        """What my cluster agreed on: key → value."""
        return {key: one.value for key, one in tally.get_agreed_values(self._peer).items()}


def process_items(peer: Context, report: TickReport, may_continue: Callable[[], bool]) -> None:
    """Act on every item that waits, up to `tick_items_max`."""
    waiting = iter_fair_order(peer.home.received)
    tried = 0
    left: list[UnprocessedItem] = []
    if any(map(peer.home.received.has_unprocessed, (Question.kind, Encrypted.kind, Relay.kind))):
        peer.home.knowledge_index.update(peer.progress)  # not in a transaction that others wait for
    while (
        report.processed + tried < MAX_ITEMS_PER_TICK and peer.should_continue() and may_continue()
    ):
        batch = left or list(islice(waiting, MAX_BATCH_ITEMS))
        if not batch:
            return
        failed, left = _process_batch(peer, batch, report)
        peer.progress(report.processed, max(report.received, report.processed), "items processed")
        for new, error in failed:
            tried += 1
            _record_failure(peer, new, error, report)
    if report.processed + tried >= MAX_ITEMS_PER_TICK and (left or next(waiting, None) is not None):
        report.problems.append("there are more items than I act on in one tick; the next goes on")


def _process_batch(
    peer: Context, batch: list[UnprocessedItem], report: TickReport
) -> tuple[Failures, list[UnprocessedItem]]:
    """Act on a batch in one transaction; returns what failed, and what there was no time for.

    Others may choose how much work an item is; other commands of this home wait meanwhile.
    """
    failed: Failures = []
    done: list[UnprocessedItem] = []
    end_ms = peer.clock.monotonic_ms() + MAX_BATCH_MS
    with peer.home.transaction(durable=False):
        approval_requests.apply_decisions(
            peer
        )  # or an answer would tell what a new charter holds back
        for place, new in enumerate(batch):
            if place and peer.clock.monotonic_ms() >= end_ms:
                break
            # Whatever a handler raises must not keep other messages waiting; the item is tried
            # again and then set aside with this very error, so it is not lost from sight.
            said = call_safely(_process_item, peer, new)
            if isinstance(said, Exception):
                failed.append((new, said))
            else:
                report.problems += said
                done.append(new)
        peer.home.received.set_item_state(
            [new.row_id for new in done], "processed", peer.clock.wall_ms()
        )
        for author in sorted({new.author for new in done if new.audience == peer.address}):
            peer.home.received.schedule_receipt(author)
    report.processed += len(done)
    return failed, batch[len(done) + len(failed) :]


def _process_item(peer: Context, pending: UnprocessedItem) -> list[str]:
    """The effects of one item, all or none; returns what policy refused."""
    if pending.understood and pending.kind == Encrypted.kind:
        return _process_encrypted(peer, pending)
    if pending.understood and pending.kind == Relay.kind:
        return _process_relay(peer, pending)
    handler = get_handlers(peer).get(pending.kind) if pending.understood else None
    if handler is None:
        return []
    with peer.home.db.savepoint():
        item = load_stored_item(pending.data, bool(pending.understood))
        received = Received(item, pending.audience, _find_original_question(peer, item))
        return effects.apply_effects(peer, handler(received, HomeView(peer, received)), received)


def _find_original_question(peer: Context, item: Item) -> Item | None:
    """The question for whose sake I had asked what this item answers, if I did so by myself."""
    if not isinstance(item.body, Answer) or item.head.re is None:
        return None
    mine = peer.home.sent.get_automatic_question(item.head.re, item.head.author)
    before = None if mine is None else load_stored_item(mine, understood=True).head.re
    data = None if before is None else peer.home.received.get_question(before)
    return None if data is None else load_stored_item(data, understood=True)


def _process_relay(peer: Context, pending: UnprocessedItem) -> list[str]:
    """The effects of what came from another cluster, all or none."""
    if pending.audience != ALL:
        return []  # a message was taken from it when it came, or my other identity takes it on
    from peer.gossip.ingest import (
        convert_answers_to_broadcasts,
        ingest_relay,  # few clusters are linked
    )

    said: list[str] = []
    with peer.home.db.savepoint():
        try:
            items = ingest_relay(peer, load_stored_item(pending.data, understood=True))
        except RuleError as error:
            peer.home.quarantine.add(
                f"item:{pending.id}",
                pending.data,
                error,
                peer.clock.wall_ms(),
                author=pending.author,
            )
            return [f"what {pending.author} brought is not taken in: {error}"]
        for item in items:
            received = Received(item, pending.audience)
            handler = get_handlers(peer).get(item.head.kind)
            view = HomeView(peer, received)
            wanted = (
                [] if handler is None else convert_answers_to_broadcasts(handler(received, view))
            )
            said += effects.apply_effects(peer, wanted, received)
    return said


def _process_encrypted(peer: Context, pending: UnprocessedItem) -> list[str]:
    opened = encryption.decrypt_item(
        peer, load_stored_item(pending.data, understood=True), pending.audience
    )
    if opened is None or opened.item.body is None:
        return [
            f"item {pending.id[:8]} of {pending.author} is encrypted, and cannot be understood here"
        ]
    item = opened.item
    handler = get_handlers(peer).get(item.head.kind)
    with peer.home.db.savepoint():
        peer.home.attachments.set_thread(pending.id, item.head.thread or item.head.re)
        received = Received(item, pending.audience)
        wanted = [] if handler is None else handler(received, HomeView(peer, received))
        return effects.apply_effects(peer, wanted, received, encrypted=True)


def _record_failure(
    peer: Context, pending: UnprocessedItem, error: Exception, report: TickReport
) -> None:
    # Whatever a handler says must not end the tick: neither a database nor JSON takes surrogates.
    said = (
        type(error).__name__
        if pending.kind == Encrypted.kind
        else f"{type(error).__name__}: {error}"
    )
    reason = said.encode("utf-8", "replace").decode()
    report.problems.append(f"item {pending.id[:8]} failed: {reason}")
    with peer.home.transaction():
        if peer.home.received.record_failure(pending.row_id) < MAX_ATTEMPTS:
            return
        peer.home.received.set_item_state([pending.row_id], "set-aside", peer.clock.wall_ms())
        if pending.audience == peer.address:
            peer.home.received.schedule_receipt(pending.author)
        peer.home.quarantine.add(
            f"item:{pending.id}",
            pending.data,
            RuleError("ACT-3", f"its handler failed {MAX_ATTEMPTS} times: {reason}"),
            peer.clock.wall_ms(),
            author=pending.author,
            item=pending.id,
        )
        report.quarantined += 1
