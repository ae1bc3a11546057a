"""The narrator of the demo: events become lines as they happen, and a summary at the end.

Rules: plain text, one event one line where it fits; every number is read from a report or a home.
Not here: what happens (`peer.demo.script`).
"""

from __future__ import annotations

import os
import textwrap
from collections.abc import Callable

from peer.core.tick_report import TickReport
from peer.demo.fixture import NEWCOMER, PEERS, STEWARD, DemoNetwork
from peer.demo.script import (
    DemoEvent,
    GoalSet,
    ItemSent,
    MessageForged,
    OrderSigned,
    PeerJoined,
    RoundStarted,
    RoundTicked,
)
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.mentoring.relations import get_mentoring_status
from peer.knowledge.provenance import Provenance
from peer.storage.messages import StoredMessage
from soma_protocol import HOUR_MS
from soma_protocol.errors import NotFoundError

PrintLine = Callable[[str], None]
WIDTH = 96


def _summarize_first_line(text: str) -> str:
    first, *more = text.strip().split("\n")
    return f"{first} … ({len(more)} lines more)" if more else first


class Narrator:
    """Turns events into lines, and remembers what the summary needs."""

    def __init__(self, network: DemoNetwork, print_line: PrintLine) -> None:
        self._network = network
        self._print_line = print_line
        self._sent: list[ItemSent] = []
        self._reports: list[TickReport] = []

    def print_event(self, event: DemoEvent) -> None:
        """Tell one event."""
        match event:
            case RoundStarted(hours_ago=hours):
                self._print_line("")
                self._print_line(f"{hours} hours ago" if hours else "Now")
            case RoundTicked(reports=reports):
                self._reports = reports
                self._print_round(reports)
            case ItemSent(author=author, to=to, kind=kind, text=text):
                self._sent.append(event)
                marks = " [automatic]" if event.auto else ""
                if event.serves:
                    marks = f" [serves {', '.join(event.serves)}]"
                said = text if kind != "mentoring" else _summarize_first_line(text)
                self._print_item(author, to, kind, said + marks)
            case GoalSet(id=id, text=text):
                self._print_line(f"  {STEWARD:<9}   sets the goal {id}: {text}")
            case PeerJoined(name=name):
                self._print_line(f"  {name:<9}   joins; {STEWARD} admits it by its fingerprint")
            case OrderSigned(text=text):
                self._print_line(f"  {STEWARD:<9}   {text} [takes a steward's key]")
            case MessageForged(claimed_author=pretended, to=to, text=text):
                self._print_item("intruder", to, "forgery", f"{text} [in {pretended}'s name]")

    def get_first_question(self) -> ItemSent:
        """The first question that was asked."""
        return next(said for said in self._sent if said.kind == "question")

    def _print_item(self, author: str, to: str, kind: str, text: str) -> None:
        head = f"  {author:<9} → {to:<9}  {kind:<12}  "
        for line in textwrap.wrap(text, WIDTH - len(head)):
            self._print_line(head + line)
            head = " " * len(head)

    def _print_round(self, reports: list[TickReport]) -> None:
        names = ", ".join(report.peer for report in reports)
        who = "all five" if len(reports) == len(PEERS) else names
        counts = ", ".join(
            f"{total} {word}"
            for word, total in (
                ("received", sum(r.received for r in reports)),
                ("processed", sum(r.processed for r in reports)),
                ("delivered", sum(r.delivered for r in reports)),
                ("refused", sum(r.quarantined for r in reports)),
            )
            if total
        )
        self._print_line(f"  tick        {who}: {counts or 'all quiet'}")
        for report in reports:
            if report.state == "paused":
                self._print_line(f"  {report.peer:<9}   is halted: it receives, and processes none")
            for caught in self._network.peers[report.peer].home.quarantine.list_all():
                self._print_line(f"  {report.peer:<9}   refuses {os.path.basename(caught.file)}")
                self._print_line(f"              by {caught.rule}: {caught.reason}")

    def print_summary(self) -> None:
        """What stands at the end of the day."""
        self._print_delivery_table()
        self._print_health()
        self._print_knowledge()

    def _print_delivery_table(self) -> None:
        self._print_line("")
        self._print_line(
            "How far each message got        delivered received  processed acknowledged"
        )
        for said in self._sent:
            if said.to == "all":
                continue
            mine = self._network.peers[said.author].home.messages.get(said.id)
            theirs = self._find_received(said)
            times = [
                mine.placed_at,
                theirs.stored_at if theirs else None,
                theirs.processed_at if theirs else None,
                mine.covered_at,
            ]
            ages = "".join(f"{self._format_age(at):<10}" for at in times).rstrip()
            self._print_line(f"  {said.author:<9} → {said.to:<9} {said.kind:<9} {ages}")

    def _find_received(self, sent: ItemSent) -> StoredMessage | None:
        try:
            return self._network.peers[sent.to].home.messages.get(sent.id)
        except NotFoundError:
            return None

    def _format_age(self, timestamp_ms: int | None) -> str:
        if timestamp_ms is None:
            return "–"
        hours = (self._network.clock.wall_ms() - timestamp_ms) // HOUR_MS
        return f"{hours} h ago" if hours else "now"

    def _print_health(self) -> None:
        last = self._reports[-1]
        self._print_line("")
        self._print_line(f"Who is well, as {last.peer} sees it")
        for row in last.peers:
            silent = row["last_seen_s"] * 1000 // HOUR_MS
            seen = f"silent for {silent} h, expected after 6 h" if silent else "seen just now"
            self._print_line(f"  {row['name']:<9}   {row['state']:<8} {seen}")

    def _print_knowledge(self) -> None:
        home = self._network.peers["core"].home
        self._print_line("")
        self._print_line("What core learned")
        for said in self._sent:
            if said.kind == "insight":
                self._print_claim(said.id)
        guide = get_mentoring_status(self._network.peers[NEWCOMER]).mentor
        if guide is not None:
            self._print_line(f"  mentor      {guide.name} guides {NEWCOMER}")
        for concern in home.notices.list_open():
            self._print_line(f"  {concern.level:<9}   {concern.text}")

    def _print_claim(self, id_: str) -> None:
        peer = self._network.peers["core"]
        claim = Provenance(
            Beliefs(peer.home, peer.address, self._network.clock.wall_ms())
        ).explain_claim(id_)
        self._print_line(f"  insight     {claim.text}")
        backers = ", ".join(claim.supported_by)
        say = f"of {claim.sender}, certainty {claim.certainty:.2f}, endorsed by {backers}"
        self._print_line(f"              {say}")
        for one in claim.disputed_by:
            self._print_line(f"              disputed by {one['from']}: {one['because']}")
