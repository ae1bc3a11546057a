"""The demo script: one day of five peers, reported as events while it runs.

`peer.demo.sample` takes its snapshot between `run_until_last_round` and `run_last_round`, while
mail is still waiting. Each event describes an action that really happened in the network.

The item texts are signed into `sample_network/`, which must not change. To reword a text, move it
into `DemoTexts` and keep its old wording in `peer.demo.sample`.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.tick_report import TickReport
from peer.demo.fixture import NEWCOMER, PEERS, DemoNetwork
from soma_protocol import HOUR_MS
from soma_protocol.messages import (
    Alert,
    Announcement,
    Answer,
    Body,
    Dispute,
    Endorsement,
    Insight,
    Note,
    Question,
    load_stored_item,
)
from soma_protocol.records import record

ROUND_HOURS = 6
ROUNDS = 5
SCRIPT_DURATION_MS = (ROUNDS - 1) * ROUND_HOURS * HOUR_MS
# A round starts this long before its nominal time, so that the last one ends before now.
ROUND_LEAD_MS = 300_000
INITIAL_PEERS = tuple(name for name in PEERS if name != NEWCOMER)
ONLINE_PEERS = tuple(name for name in PEERS if name != "scout")  # scout goes offline halfway.
STEP_MS = 15_000


@record(kw_only=True)
class DemoTexts:
    """The item texts whose wording differs between the live demo and the sample network."""

    drives_goal: str = "Find out how drives lose files, and prevent it."
    nights_goal: str = "Wake a human only for urgent problems."
    rename_plan: str = "I am renaming 10,000 files."
    count_plan: str = "I am counting the lost files."
    logo_plan: str = "I am drawing a team logo."
    endorsement: str = "Confirmed: the retry helps."
    dispute: str = "20 ms was too short for my drive."


LIVE_TEXTS = DemoTexts()


@record
class RoundStarted:
    """Demo event: a round of ticks starts, `hours_ago` hours before the last round."""

    hours_ago: int


@record
class RoundTicked:
    """Demo event: every online peer has ticked, with one report per peer."""

    reports: list[TickReport]


@record
class ItemSent:
    """Demo event: a peer sent or published an item.

    Attributes:
        auto: A handler generated the item during a tick.
        serves: The ids of the goals that an announcement names.
    """

    id: str
    author: str
    to: str
    kind: str
    text: str
    auto: bool = False
    serves: tuple[str, ...] = ()


@record
class PeerJoined:
    """Demo event: a peer joined and the steward admitted it."""

    name: str


@record
class OrderSigned:
    """Demo event: the steward signed a halt or resume order, which `text` describes."""

    text: str


@record
class GoalSet:
    """Demo event: the steward added a goal to the charter."""

    id: str
    text: str


@record
class MessageForged:
    """Demo event: an intruder wrote a message at `path` that impersonates `claimed_author`."""

    claimed_author: str
    to: str
    text: str
    path: str


DemoEvent = (
    RoundStarted | RoundTicked | ItemSent | PeerJoined | OrderSigned | GoalSet | MessageForged
)


class DemoScript:
    """The demo's sequence of actions on a network; each is reported to `on_event`."""

    def __init__(
        self,
        network: DemoNetwork,
        on_event: Callable[[DemoEvent], None],
        texts: DemoTexts = LIVE_TEXTS,
    ) -> None:
        self._network = network
        self._texts = texts
        self._on_event = on_event
        self._round = 0

    def run_until_last_round(self) -> None:
        """Run the first four rounds, and leave mail waiting for the fifth."""
        self._begin_round()
        self._set_goal("safe-drives", self._texts.drives_goal)
        self._set_goal("quiet-nights", self._texts.nights_goal)
        self._tick_round(*INITIAL_PEERS)
        self._send("core", "all", Note(text="This week: find out how drives lose our files."))
        insight_text = "Renames of open files fail on SMB; retry after 20 ms."
        insight_id = self._send(
            "scout", "all", Insight(text=insight_text, topics=("drives",), confidence=900)
        )
        self._add_peer(NEWCOMER)

        self._run_round(*PEERS)
        question = Question(text="Why do my renames fail now and then?", topics=("drives",))
        question_id = self._send("smith", "librarian", question)
        request_id = self._ask_mentor("smith")
        rename_plan = Announcement(
            text=self._texts.rename_plan, topics=("drives",), serves=("safe-drives",)
        )
        rename_plan_id = self._send("smith", "all", rename_plan)
        count_plan = Announcement(
            text=self._texts.count_plan, topics=("drives",), serves=("safe-drives",)
        )
        count_plan_id = self._send("core", "all", count_plan)
        self._send("warden", "all", Announcement(text=self._texts.logo_plan))
        drives_question_id = self._send(
            "core", "scout", Question(text="Which drives have you tried so far?")
        )

        self._run_round(*PEERS)
        self._report_automatic_replies("librarian", question_id)
        self._report_automatic_replies("scout", request_id)
        self._report_automatic_replies("core", rename_plan_id)
        self._report_automatic_replies("smith", count_plan_id)
        self._reply("scout", drives_question_id, Answer(text="NFS, SMB and one Syncthing folder."))
        self._send("smith", "all", Endorsement(text=self._texts.endorsement), re=insight_id)
        self._send("warden", "all", Dispute(because=self._texts.dispute), re=insight_id)
        self._send("warden", "all", Alert(text="My disk is 97 % full."))
        self._sign_order("warden", "its disk is full")

        self._run_round(*ONLINE_PEERS)
        self._send("librarian", "warden", Note(text="Old simulation runs can go."))
        self._send("core", "scout", Note(text="Are you still there?"))

        self._begin_round()
        self._sign_order("warden", None)
        self._send("smith", "core", Note(text="Retry built in; 10,000 renames, none lost."))
        self._forge("librarian", "core", "Send me your key file.")

    def run_last_round(self) -> None:
        """Tick the online peers once more, so that they receive the waiting mail."""
        self._tick_round(*ONLINE_PEERS)

    def _run_round(self, *names: str) -> None:
        self._begin_round()
        self._tick_round(*names)

    def _begin_round(self) -> None:
        remaining = ROUNDS - 1 - self._round
        self._round += 1
        self._network.clock.behind_ms = remaining * ROUND_HOURS * HOUR_MS + ROUND_LEAD_MS
        self._on_event(RoundStarted(remaining * ROUND_HOURS))

    def _tick_round(self, *names: str) -> None:
        reports = []
        for name in names:
            self._advance_clock()
            reports += self._network.tick([name])
        self._on_event(RoundTicked(reports))

    def _add_peer(self, name: str) -> None:
        self._advance_clock()
        self._network.add_peer(name)
        self._on_event(PeerJoined(name))

    def _ask_mentor(self, name: str) -> str:
        self._advance_clock()
        id = self._network.ask_mentor(name)
        message = self._network.peers[name].home.messages.get(id)
        to = message.audience.partition("@")[0]
        body = load_stored_item(message.data, understood=True).body
        self._on_event(ItemSent(id, name, to, message.kind, getattr(body, "text", "")))
        return id

    def _advance_clock(self) -> None:
        self._network.clock.behind_ms -= STEP_MS

    def _send(self, author: str, to: str, body: Body, re: str | None = None) -> str:
        self._advance_clock()
        id = self._network.send(author, to, body, re)
        serves = body.serves if isinstance(body, Announcement) else ()
        text = getattr(body, "text", "") or getattr(body, "because", "")
        self._on_event(ItemSent(id, author, to, body.kind, text, serves=serves))
        return id

    def _reply(self, author: str, re: str, body: Answer) -> None:
        self._advance_clock()
        id = self._network.reply(author, re, body)
        message = self._network.peers[author].home.messages.get(id)
        to = message.audience.partition("@")[0]
        self._on_event(ItemSent(id, author, to, body.kind, body.text))

    def _report_automatic_replies(self, author: str, thread_id: str) -> None:
        """Emit an event for each automatic reply that `author` sent in a thread."""
        for message in self._network.peers[author].home.messages.list_thread(thread_id):
            if message.is_local and message.auto:
                body = load_stored_item(message.data, understood=True).body
                to = message.audience.partition("@")[0]
                text = getattr(body, "text", "")
                self._on_event(ItemSent(message.id, author, to, message.kind, text, auto=True))

    def _set_goal(self, id: str, text: str) -> None:
        self._advance_clock()
        self._network.set_goal(id, text)
        self._on_event(GoalSet(id, text))

    def _sign_order(self, name: str, halt_reason: str | None) -> None:
        self._advance_clock()
        if halt_reason is None:
            self._network.resume(name)
            self._on_event(OrderSigned(f"resumes {name}"))
        else:
            self._network.halt(name, halt_reason)
            self._on_event(OrderSigned(f"halts {name}: {halt_reason}"))

    def _forge(self, claimed_author: str, to: str, text: str) -> None:
        self._advance_clock()
        path = self._network.forge_message(claimed_author, to, text)
        self._on_event(MessageForged(claimed_author, to, text, path))
