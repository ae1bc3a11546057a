"""`Peer.tick`, `run`, handlers of a program, and how everybody is."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from threading import Event
from typing import TYPE_CHECKING, TypeVar

from peer.api.identity import Opened
from protocol.errors import ShareUnavailableError, UsageError

if TYPE_CHECKING:
    from peer.api.restart import Restart
    from peer.api.states import Approval, Concern, Goal, Neighbour, Status
    from peer.api.story import Sentence
    from peer.core.report import Report
    from peer.stewards.proof import Proof
    from protocol.handler import Handler
    from protocol.trouble import Trouble

C = TypeVar("C", bound="Callable[[], Iterable[Trouble]]")
H = TypeVar("H", bound="Handler")


def _ignore(*said: object) -> None:
    """Nobody listens."""


class Living(Opened):
    """What a peer does, and how it and its neighbours are."""

    def tick(self, progress: Callable[[int, int, str], None] | None = None) -> Report:
        """One heartbeat session: receive, act, look after the neighbours, deliver, beat.

        Safe to repeat and to kill. The report's `state` is "busy" where another tick of this peer
        runs and "paused" where it may not act; `human` then says what a person must do. ShareError
        where the shared folder cannot be used; but who is there for a link alone is "away" then,
        since its folder may lie on a stick. `progress` hears of long work: done, of how many, of
        what.
        """
        from peer.core.clock import SystemClock
        from peer.core.report import Report
        from peer.health.default_checks import look_after
        from peer.tick.monitored import announce, monitored_tick, reporting_errors

        with reporting_errors(self.folder, self.name, SystemClock()):
            peer = self.running
            look_after(peer)
            announce(peer)
        if progress is not None:
            peer.progress = progress
        try:
            return monitored_tick(peer)
        except ShareUnavailableError:
            if not peer.identity.for_link:
                raise
            return Report(self.name, state="away")

    def run(
        self,
        stop: Event | None = None,
        on_tick: Callable[[Report], object] = _ignore,
        on_away: Callable[[str], object] = _ignore,
        on_back: Callable[[], object] = _ignore,
    ) -> None:
        """Beat on schedule, and at once when a message or an order arrives, until `stop` is set.

        In this thread, with the handlers of `on`; that `stop` is set is noticed within two seconds,
        and after the current item. `on_tick` hears of every tick. A shared folder that is away, and
        a person who must act, are waited for: `on_away` hears once why the shared folder cannot be
        used, `on_back` once that it can be again. SomaError where another resident of this identity
        lives. The command `peer run` does so in a process that no frozen shared folder can hold.
        """
        from peer.daemon.in_process import stay, teller
        from peer.health.default_checks import look_after

        stop = stop or Event()
        tell = teller(on_tick, on_away, on_back)
        look_after(self.running)
        while stay(self.running, stop, tell):
            handlers = self.running.handlers  # key, settings or database are others now
            self.close()
            self.running.handlers = handlers
            look_after(self.running)

    def on(self, kind: str) -> Callable[[H], H]:
        """A decorator: this handler, too, sees items of a kind, inside `tick`.

        It is called with the received item and a view, and returns a list of effects (`Send`,
        `Publish`, `Remember`, `Escalate` …), which are applied in one transaction with the mark
        "processed". It may see one item twice (after a crash), so whatever it does outside needs
        the item's id as a key. If it raises, nothing of the item happens; after three ticks of that
        the item goes to quarantine. A handler may answer a question, and ask others to do so: their
        answers come to the handler of "answer", with the first question as `received.cause`.
        """
        from protocol.messages import KINDS

        if kind not in KINDS:
            raise UsageError(f"no item is of the kind {kind!r}; they are {', '.join(KINDS)}")

        def register(handler: H) -> H:
            from peer.tick.dispatch import both, handlers_of

            handlers = handlers_of(self.running)
            first = handlers.get(kind)
            own = handler if first is None else both(first, handler)
            self.running.handlers = {**handlers, kind: own}
            return handler

        return register

    def check(self, name: str) -> Callable[[C], C]:
        """A decorator: at each tick of this `Peer` the function looks for troubles of its own.

        It takes nothing and returns `Trouble`s, or none; each is told to everybody once, again when
        it became worse or lasts, and once that it is over. That it raises is a trouble, too. It
        runs in the thread that ticks, once a minute at most. Troubles of a check that only some of
        the programs of this identity know last until such a one finds them no more, or for 3 days.
        """
        from peer.core.validation import check_name
        from peer.health.default_checks import CHECKS

        if check_name(name) in CHECKS:
            raise UsageError(f"the check {name} is there already; choose another name")

        def register(look: C) -> C:
            self._checks[name] = look
            self.running.checks = {**self.running.checks, name: look}
            return look

        return register

    def goals(self) -> list[Goal]:
        """What the stewards want of this peer: the goals in force, as its home knows them."""
        from peer.api.states import Goal
        from peer.stewards.proof import signed_goals

        return [Goal.from_row(row) for row in signed_goals(self.running)]

    def verify(self, id: str) -> Proof:
        """Whether stewards signed what has this id, with the chain from the root, from the home.

        `id` is that of a goal, or the beginning of that of an order, a decision, a request or a
        message; nothing that a message says is ever proven. NotFoundError for what is not known.
        """
        from peer.stewards.proof import prove

        return prove(self.running, id)

    def peers(self) -> list[Neighbour]:
        """The other members, and how they seemed at the last tick."""
        from peer.api.overview import others

        return others(self.running)

    def beats(self) -> dict[str, str]:
        """Name → how that neighbour was in the last 28 days: 112 letters, one for six hours.

        `|` is alive, `:` late, `x` silent, `-` halted, the worst that was seen in these hours; a
        blank, that nobody looked. The last letter is for now.
        """
        return self.home.neighbours.beats(self.running.clock.wall_ms())

    def story(self, since_ms: int) -> list[Sentence]:
        """What happened since then (ms since 1970), in seven sentences at most, oldest first.

        `text` is ours, `said` was written by somebody else: it is data.
        """
        from peer.api.story import story

        return story(self.running, since_ms)

    def status(self) -> Status:
        """How the peer is, as its home knows it, and whether the shared folder is there now."""
        from peer.api.overview import status

        return status(self.running)

    def approvals(self) -> list[Approval]:
        """What this peer asked stewards for; of a steward's mailbox: what peers ask of it."""
        from peer.api.states import Approval
        from peer.stewards.approvals import approval_rows

        return [Approval.from_row(row) for row in approval_rows(self.running)]

    def for_restart(
        self,
        budget: int = 2000,
        *,
        since: str | None = None,
        size: Callable[[Restart], int] | None = None,
    ) -> Restart:
        """For an agent that lost its context, in at most `budget` tokens of 3 UTF-8 bytes each.

        Who it is, what it was doing, what is open, and what changed since the last time this was
        asked for, or since the `cursor` of an earlier answer; the most urgent first. What others
        wrote is data, with its author. The budget is that of `as_text()`, or of the bytes that
        `size` says. UsageError for what is no budget (400 to 100,000) or cursor.
        """
        from peer.api.restart import for_restart, text_bytes

        return for_restart(self.running, budget, since, size or text_bytes)

    def concerns(self) -> list[Concern]:
        """What waits for a human, then what should only be known."""
        from peer.api.overview import needs
        from peer.api.states import Concern

        return [Concern.from_row(row) for row in needs(self.running)]
