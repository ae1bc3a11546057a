"""Acting: items, in turn and in the order of their streams, become effects.

Rules: effects and the mark "processed" are one transaction. An item whose handler raises is tried
three times, in three ticks, and is then set aside where a person can see it; the tick goes on.
Orders are looked at again between transactions, so a halt stops a long tick too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice

from peer.core.context import Context
from peer.core.report import Report
from peer.core.safe_call import attempt
from peer.governance import approvals, policy
from peer.governance.goals import policy_for
from peer.governance.in_force import authorization, living_members
from peer.knowledge import starter
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.visibility import build_reader_beliefs, is_external, list_reply_readers
from peer.mail import encryption
from peer.storage import mentoring
from peer.storage.received import New
from peer.tick import effects
from peer.tick.dispatch import handlers_of
from peer.tick.turns import in_turn
from peer.voting import tally
from peer.voting.electorate import polls
from protocol import HOUR_MS
from protocol.errors import RuleError
from protocol.expertise import Candidate
from protocol.governance.documents import Goal
from protocol.handler import FoundClaim, Received
from protocol.mentoring import Starter, Tie
from protocol.messages import Answer, Encrypted, Item, Question, Relay, stored_item
from protocol.page import ALL

batch_items_max = 100
batch_ms_max = 2_000
lookups_hourly_max = 30  # for one author, and for each process
tick_items_max = 100_000
tries_max = 3

Failed = list[tuple[New, Exception]]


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
        return authorization(self._peer).policy.goals

    def goals_of(self, address: str) -> tuple[Goal, ...]:
        """The goals in force for somebody else."""
        return policy_for(self._peer.home, self._peer.identity.network, address).goals

    @property
    def is_mailbox(self) -> bool:
        """Whether I am the mailbox of a steward."""
        return authorization(self._peer).is_mailbox

    @property
    def _knowing(self) -> Beliefs:
        return build_reader_beliefs(self._peer, self._readers)

    def recall(
        self, text: str, topics: Sequence[str], hits_max: int, *, by: str = "", but: str = ""
    ) -> list[FoundClaim]:
        """Find the insights that match a text and topics and that the sender may see."""
        if but:
            self._peer.looked_up.setdefault(but, []).append(self._peer.clock.monotonic_ms())
        hits = self._knowing.fitting(text, topics, hits_max, by=by, but=but)
        return [FoundClaim(hit.node.item, hit.belief) for hit in hits]

    def experts(self, topics: Sequence[str]) -> list[Candidate]:
        """Who knows something about these topics, is a member and seems alive; not myself."""
        return self._knowing.experts(topics, living_members(self._peer))

    def working_on(self) -> list[Item]:
        """My own announcements that still stand, the newest first."""
        return [node.item for node in self._knowing.working_on()]

    def ties(self) -> list[Tie]:
        """Who is my mentor, whom I guide, and how that stands now."""
        return mentoring.ties(self._peer.home, self._peer.lived_ms)

    @property
    def lived_ms(self) -> int:
        """How long my home has lived."""
        return self._peer.lived_ms

    @property
    def mentees_max(self) -> int:
        """How many newcomers I am ready to guide at a time."""
        return self._peer.settings.mentor.mentees_max

    @property
    def has_agent(self) -> bool:
        """Whether an agent answers here what I cannot."""
        return bool(self._peer.settings.answer.with_)

    def has_time_for(self, address: str) -> bool:
        """Whether so little was looked up for somebody in this hour that there may be more."""
        since = self._peer.clock.monotonic_ms() - HOUR_MS
        lately = [at for at in self._peer.looked_up.get(address, ()) if at > since]
        self._peer.looked_up[address] = lately
        return len(lately) < lookups_hourly_max

    def has_room(self, address: str) -> bool:
        """Whether I may still write to somebody by myself in this hour."""
        return policy.has_room(self._peer, address)

    def starter(self, topics: Sequence[str], reader: str) -> Starter | None:
        """What `reader` (full address) should know first; None where I know nothing."""
        # The goals in this network's charters do not apply to a peer of another cluster.
        goals = () if is_external(self._peer, reader) else self.goals_of(reader)
        beliefs = build_reader_beliefs(self._peer, {reader, *self._readers})
        return starter.starter(beliefs, goals, topics, reader, living_members(self._peer))

    @property
    def votable(self) -> Collection[str]:
        """The keys on whose value my cluster may agree, by the charter in force."""
        return polls(self._peer).keys()

    @property
    def agreed(self) -> Mapping[str, str]:
        """What my cluster agreed on: key → value."""
        return {key: one.value for key, one in tally.agreed(self._peer).items()}


def act(peer: Context, report: Report, may_go_on: Callable[[], bool]) -> None:
    """Act on every item that waits, up to `tick_items_max`."""
    waiting, tried = in_turn(peer.home.received), 0
    left: list[New] = []
    if any(map(peer.home.received.has_new, (Question.kind, Encrypted.kind, Relay.kind))):
        peer.home.knowledge_index.catch_up(
            peer.progress
        )  # not in a transaction that others wait for
    while report.processed + tried < tick_items_max and peer.goes_on() and may_go_on():
        batch = left or list(islice(waiting, batch_items_max))
        if not batch:
            return
        failed, left = _act_together(peer, batch, report)
        peer.progress(report.processed, max(report.received, report.processed), "items processed")
        for new, error in failed:
            tried += 1
            _count_failure(peer, new, error, report)
    if report.processed + tried >= tick_items_max and (left or next(waiting, None) is not None):
        report.problems.append("there are more items than I act on in one tick; the next goes on")


def _act_together(peer: Context, batch: list[New], report: Report) -> tuple[Failed, list[New]]:
    """Act on a batch in one transaction; returns what failed, and what there was no time for.

    Others may choose how much work an item is; other commands of this home wait meanwhile.
    """
    failed: Failed = []
    done: list[New] = []
    end_ms = peer.clock.monotonic_ms() + batch_ms_max
    with peer.home.transaction(durable=False):
        approvals.apply_decisions(peer)  # or an answer would tell what a new charter holds back
        for place, new in enumerate(batch):
            if place and peer.clock.monotonic_ms() >= end_ms:
                break
            # Whatever a handler raises must not keep other messages waiting; the item is tried
            # again and then set aside with this very error, so it is not lost from sight.
            said = attempt(_act_one, peer, new)
            if isinstance(said, Exception):
                failed.append((new, said))
            else:
                report.problems += said
                done.append(new)
        peer.home.received.settle([new.n for new in done], "processed", peer.clock.wall_ms())
        for author in sorted({new.author for new in done if new.audience == peer.address}):
            peer.home.received.owe_receipt(author)
    report.processed += len(done)
    return failed, batch[len(done) + len(failed) :]


def _act_one(peer: Context, new: New) -> list[str]:
    """The effects of one item, all or none; returns what policy refused."""
    if new.understood and new.kind == Encrypted.kind:
        return _act_encrypted(peer, new)
    if new.understood and new.kind == Relay.kind:
        return _act_carried(peer, new)
    handler = handlers_of(peer).get(new.kind) if new.understood else None
    if handler is None:
        return []
    with peer.home.db.savepoint():
        item = stored_item(new.data, bool(new.understood))
        received = Received(item, new.audience, _cause(peer, item))
        return effects.apply(peer, handler(received, HomeView(peer, received)), received)


def _cause(peer: Context, item: Item) -> Item | None:
    """The question for whose sake I had asked what this item answers, if I did so by myself."""
    if not isinstance(item.body, Answer) or item.head.re is None:
        return None
    mine = peer.home.sent.asked(item.head.re, item.head.author)
    before = None if mine is None else stored_item(mine, understood=True).head.re
    data = None if before is None else peer.home.received.question(before)
    return None if data is None else stored_item(data, understood=True)


def _act_carried(peer: Context, new: New) -> list[str]:
    """The effects of what came from another cluster, all or none."""
    if new.audience != ALL:
        return []  # a message was taken from it when it came, or my other identity takes it on
    from peer.links.take_in import said_aloud, take_in  # few clusters are linked

    said: list[str] = []
    with peer.home.db.savepoint():
        try:
            items = take_in(peer, stored_item(new.data, understood=True))
        except RuleError as error:
            peer.home.quarantine.add(
                f"item:{new.id}", new.data, error, peer.clock.wall_ms(), author=new.author
            )
            return [f"what {new.author} brought is not taken in: {error}"]
        for item in items:
            received = Received(item, new.audience)
            handler = handlers_of(peer).get(item.head.kind)
            view = HomeView(peer, received)
            wanted = [] if handler is None else said_aloud(handler(received, view))
            said += effects.apply(peer, wanted, received)
    return said


def _act_encrypted(peer: Context, new: New) -> list[str]:
    opened = encryption.open_item(peer, stored_item(new.data, understood=True), new.audience)
    if opened is None or opened.item.body is None:
        return [f"item {new.id[:8]} of {new.author} is encrypted, and cannot be understood here"]
    item = opened.item
    handler = handlers_of(peer).get(item.head.kind)
    with peer.home.db.savepoint():
        peer.home.attachments.put_into(new.id, item.head.thread or item.head.re)
        received = Received(item, new.audience)
        wanted = [] if handler is None else handler(received, HomeView(peer, received))
        return effects.apply(peer, wanted, received, encrypted=True)


def _count_failure(peer: Context, new: New, error: Exception, report: Report) -> None:
    # Whatever a handler says must not end the tick: neither a database nor JSON takes surrogates.
    said = (
        type(error).__name__ if new.kind == Encrypted.kind else f"{type(error).__name__}: {error}"
    )
    reason = said.encode("utf-8", "replace").decode()
    report.problems.append(f"item {new.id[:8]} failed: {reason}")
    with peer.home.transaction():
        if peer.home.received.try_again(new.n) < tries_max:
            return
        peer.home.received.settle([new.n], "set-aside", peer.clock.wall_ms())
        if new.audience == peer.address:
            peer.home.received.owe_receipt(new.author)
        peer.home.quarantine.add(
            f"item:{new.id}",
            new.data,
            RuleError("ACT-3", f"its handler failed {tries_max} times: {reason}"),
            peer.clock.wall_ms(),
            author=new.author,
            item=new.id,
        )
        report.quarantined += 1
