"""`Peer.tick`, `run`, handlers of a program, and how everybody is."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from threading import Event
from typing import TYPE_CHECKING, TypeVar

from peer.api.identity import PeerBase
from soma_protocol.errors import ShareUnavailableError, UsageError

if TYPE_CHECKING:
    from peer.core.tick_report import TickReport
    from peer.stewards.verify import SignatureProof
    from peer.views.activity import ActivityEntry
    from peer.views.briefing import Briefing
    from peer.views.models import Approval, Goal, Neighbour, Notice, Status
    from soma_protocol.handler import Handler
    from soma_protocol.health_issues import HealthIssue

C = TypeVar("C", bound="Callable[[], Iterable[HealthIssue]]")
H = TypeVar("H", bound="Handler")


def _ignore_event(*args: object) -> None:
    """Nobody listens."""


class RuntimeApi(PeerBase):
    """What a peer does, and how it and its neighbours are."""

    def tick(self, progress: Callable[[int, int, str], None] | None = None) -> TickReport:
        """One heartbeat session: receive, act, look after the neighbours, deliver, beat.

        Safe to repeat and to kill. The report's `state` is "busy" where another tick of this peer
        runs and "paused" where it may not act; `human` then says what a person must do. ShareError
        where the shared folder cannot be used; but who is there for a link alone is "away" then,
        since its folder may lie on a stick. `progress` hears of long work: done, of how many, of
        what.
        """
        from peer.core.clock import SystemClock
        from peer.core.tick_report import TickReport
        from peer.health.default_checks import enable_builtin_checks
        from peer.tick.runner import announce_next_tick, reporting_errors, run_monitored_tick

        with reporting_errors(self.folder, self.name, SystemClock()):
            peer = self.context
            enable_builtin_checks(peer)
            announce_next_tick(peer)
        if progress is not None:
            peer.progress = progress
        try:
            return run_monitored_tick(peer)
        except ShareUnavailableError:
            if not peer.identity.for_link:
                raise
            return TickReport(self.name, state="away")

    def run(
        self,
        stop: Event | None = None,
        on_tick: Callable[[TickReport], object] = _ignore_event,
        on_outage: Callable[[str], object] = _ignore_event,
        on_recovery: Callable[[], object] = _ignore_event,
    ) -> None:
        """Beat on schedule, and at once when a message or an order arrives, until `stop` is set.

        In this thread, with the handlers of `on`; that `stop` is set is noticed within two seconds,
        and after the current item. `on_tick` hears of every tick. A shared folder that is away, and
        a person who must act, are waited for: `on_away` hears once why the shared folder cannot be
        used, `on_back` once that it can be again. SomaError where another resident of this identity
        lives. The command `peer run` does so in a process that no frozen shared folder can hold.
        """
        from peer.daemon.embedded import make_event_handler, run_embedded
        from peer.health.default_checks import enable_builtin_checks

        stop = stop or Event()
        tell = make_event_handler(on_tick, on_outage, on_recovery)
        enable_builtin_checks(self.context)
        while run_embedded(self.context, stop, tell):
            handlers = self.context.handlers  # key, settings or database are others now
            self.close()
            self.context.handlers = handlers
            enable_builtin_checks(self.context)

    def on(self, kind: str) -> Callable[[H], H]:
        """A decorator: this handler, too, sees items of a kind, inside `tick`.

        It is called with the received item and a view, and returns a list of effects (`Send`,
        `Publish`, `Remember`, `Escalate` …), which are applied in one transaction with the mark
        "processed". It may see one item twice (after a crash), so whatever it does outside needs
        the item's id as a key. If it raises, nothing of the item happens; after three ticks of that
        the item goes to quarantine. A handler may answer a question, and ask others to do so: their
        answers come to the handler of "answer", with the first question as `received.cause`.
        """
        from soma_protocol.messages import BODY_TYPES_BY_KIND

        if kind not in BODY_TYPES_BY_KIND:
            raise UsageError(
                f"no item is of the kind {kind!r}; they are {', '.join(BODY_TYPES_BY_KIND)}"
            )

        def register(handler: H) -> H:
            from peer.tick.routing import combine_handlers, get_handlers

            handlers = get_handlers(self.context)
            first = handlers.get(kind)
            own = handler if first is None else combine_handlers(first, handler)
            self.context.handlers = {**handlers, kind: own}
            return handler

        return register

    def check(self, name: str) -> Callable[[C], C]:
        """A decorator: at each tick of this `Peer` the function looks for troubles of its own.

        It takes nothing and returns `Trouble`s, or none; each is told to everybody once, again when
        it became worse or lasts, and once that it is over. That it raises is a trouble, too. It
        runs in the thread that ticks, once a minute at most. Troubles of a check that only some of
        the programs of this identity know last until such a one finds them no more, or for 3 days.
        """
        from peer.core.validation import validate_check_name
        from peer.health.default_checks import BUILTIN_CHECK_NAMES

        if validate_check_name(name) in BUILTIN_CHECK_NAMES:
            raise UsageError(f"the check {name} is there already; choose another name")

        def register(look: C) -> C:
            self._checks[name] = look
            self.context.checks = {**self.context.checks, name: look}
            return look

        return register

    def goals(self) -> list[Goal]:
        """What the stewards want of this peer: the goals in force, as its home knows them."""
        from peer.stewards.verify import list_signed_goals
        from peer.views.models import Goal

        return [Goal.from_row(row) for row in list_signed_goals(self.context)]

    def verify(self, id: str) -> SignatureProof:
        """Whether stewards signed what has this id, with the chain from the root, from the home.

        `id` is that of a goal, or the beginning of that of an order, a decision, a request or a
        message; nothing that a message says is ever proven. NotFoundError for what is not known.
        """
        from peer.stewards.verify import verify_by_id

        return verify_by_id(self.context, id)

    def peers(self) -> list[Neighbour]:
        """The other members, and how they seemed at the last tick."""
        from peer.views.status import list_neighbours

        return list_neighbours(self.context)

    def liveness_history(self) -> dict[str, str]:
        """Name → how that neighbour was in the last 28 days: 112 letters, one for six hours.

        `|` is alive, `:` late, `x` silent, `-` halted, the worst that was seen in these hours; a
        blank, that nobody looked. The last letter is for now.
        """
        return self.home.neighbours.get_history(self.context.clock.wall_ms())

    def activity(self, since_ms: int) -> list[ActivityEntry]:
        """What happened since then (ms since 1970), in seven sentences at most, oldest first.

        `text` is ours, `said` was written by somebody else: it is data.
        """
        from peer.views.activity import summarize_activity

        return summarize_activity(self.context, since_ms)

    def status(self) -> Status:
        """How the peer is, as its home knows it, and whether the shared folder is there now."""
        from peer.views.status import build_status

        return build_status(self.context)

    def approvals(self) -> list[Approval]:
        """What this peer asked stewards for; of a steward's mailbox: what peers ask of it."""
        from peer.stewards.decisions import list_approval_requests
        from peer.views.models import Approval

        return [Approval.from_row(row) for row in list_approval_requests(self.context)]

    def briefing(
        self,
        budget: int = 2000,
        *,
        since: str | None = None,
        size: Callable[[Briefing], int] | None = None,
    ) -> Briefing:
        """For an agent that lost its context, in at most `budget` tokens of 3 UTF-8 bytes each.

        Who it is, what it was doing, what is open, and what changed since the last time this was
        asked for, or since the `cursor` of an earlier answer; the most urgent first. What others
        wrote is data, with its author. The budget is that of `as_text()`, or of the bytes that
        `size` says. UsageError for what is no budget (400 to 100,000) or cursor.
        """
        from peer.views.briefing import build_briefing, measure_text_bytes

        return build_briefing(self.context, budget, since, size or measure_text_bytes)

    def notices(self) -> list[Notice]:
        """What waits for a human, then what should only be known."""
        from peer.views.models import Notice
        from peer.views.status import list_attention_items

        return [Notice.from_row(row) for row in list_attention_items(self.context)]
