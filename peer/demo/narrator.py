"""Print the demo's events as they happen, followed by a summary.

The output is plain text, with one line per event where it fits. Every number comes from a tick
report or a home. The events are in `peer.demo.script`.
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
WIDTH = 80


def _summarize_first_line(text: str) -> str:
    first, *remaining = text.strip().split("\n")
    return f"{first} … ({len(remaining)} more lines)" if remaining else first


class Narrator:
    """Printer of demo events, which also collects the data for the final summary."""

    def __init__(self, network: DemoNetwork, print_line: PrintLine) -> None:
        self._network = network
        self._print_line = print_line
        self._sent: list[ItemSent] = []
        self._reports: list[TickReport] = []

    def print_event(self, event: DemoEvent) -> None:
        """Print one demo event."""
        match event:
            case RoundStarted(hours_ago=hours):
                self._print_line("")
                self._print_line(f"{hours} hours ago" if hours else "Now")
            case RoundTicked(reports=reports):
                self._reports = reports
                self._print_round(reports)
            case ItemSent(author=author, to=to, kind=kind, text=text):
                self._sent.append(event)
                suffix = " [automatic]" if event.auto else ""
                if event.serves:
                    suffix = f" [serves {', '.join(event.serves)}]"
                summary = text if kind != "mentoring" else _summarize_first_line(text)
                self._print_item(author, to, kind, summary + suffix)
            case GoalSet(id=id, text=text):
                self._print_wrapped(f"  {STEWARD:<9}   ", f"sets the goal {id}: {text}")
            case PeerJoined(name=name):
                self._print_line(f"  {name:<9}   joins; {STEWARD} admits it by its fingerprint")
            case OrderSigned(text=text):
                self._print_line(f"  {STEWARD:<9}   {text} [signed with the steward's key]")
            case MessageForged(claimed_author=claimed_author, to=to, text=text):
                self._print_item(
                    "intruder", to, "forgery", f"{text} [impersonating {claimed_author}]"
                )

    def get_first_question(self) -> ItemSent:
        """Return the first question that a peer sent during the demo."""
        return next(sent for sent in self._sent if sent.kind == "question")

    def _print_item(self, author: str, to: str, kind: str, text: str) -> None:
        self._print_wrapped(f"  {author:<9} → {to:<9}  {kind:<12}  ", text)

    def _print_wrapped(self, head: str, text: str) -> None:
        """Print a text after `head`, with continuation lines indented to the same column."""
        for line in textwrap.wrap(text, WIDTH - len(head), break_on_hyphens=False):
            self._print_line(head + line)
            head = " " * len(head)

    def _print_round(self, reports: list[TickReport]) -> None:
        names = ", ".join(report.peer for report in reports)
        label = "all five" if len(reports) == len(PEERS) else names
        counts = ", ".join(
            f"{total} {counter}"
            for counter, total in (
                ("received", sum(report.received for report in reports)),
                ("processed", sum(report.processed for report in reports)),
                ("delivered", sum(report.delivered for report in reports)),
                ("quarantined", sum(report.quarantined for report in reports)),
            )
            if total
        )
        self._print_wrapped("  tick        ", f"{label}: {counts or 'nothing new'}")
        for report in reports:
            if report.state == "paused":
                self._print_line(
                    f"  {report.peer:<9}   is halted: it receives messages but does not process "
                    "them"
                )
            for entry in self._network.peers[report.peer].home.quarantine.list_all():
                self._print_line(f"  {report.peer:<9}   rejects {os.path.basename(entry.file)}")
                self._print_wrapped(" " * 14, f"rule {entry.rule}: {entry.reason}")

    def print_summary(self) -> None:
        """Print the final delivery, liveness and knowledge summaries."""
        self._print_delivery_table()
        self._print_health()
        self._print_knowledge()

    def _print_delivery_table(self) -> None:
        self._print_line("")
        self._print_line(
            "Delivery of each message        delivered received  processed acknowledged"
        )
        for sent in self._sent:
            if sent.to == "all":
                continue
            outgoing = self._network.peers[sent.author].home.messages.get(sent.id)
            incoming = self._find_received(sent)
            times = [
                outgoing.placed_at,
                incoming.stored_at if incoming else None,
                incoming.processed_at if incoming else None,
                outgoing.covered_at,
            ]
            ages = "".join(f"{self._format_age(time_ms):<10}" for time_ms in times).rstrip()
            self._print_line(f"  {sent.author:<9} → {sent.to:<9} {sent.kind:<9} {ages}")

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
        report = self._reports[-1]
        self._print_line("")
        self._print_line(f"Peer liveness, as seen by {report.peer}")
        for row in report.peers:
            age_hours = row["last_seen_s"] * 1000 // HOUR_MS
            description = (
                f"no heartbeat for {age_hours} h, expected every 6 h"
                if age_hours
                else "seen just now"
            )
            self._print_line(f"  {row['name']:<9}   {row['state']:<8} {description}")

    def _print_knowledge(self) -> None:
        home = self._network.peers["core"].home
        self._print_line("")
        self._print_line("Knowledge and notices of core")
        for sent in self._sent:
            if sent.kind == "insight":
                self._print_claim(sent.id)
        mentor = get_mentoring_status(self._network.peers[NEWCOMER]).mentor
        if mentor is not None:
            self._print_line(f"  mentor      {mentor.name} mentors {NEWCOMER}")
        for notice in home.notices.list_open():
            self._print_wrapped(f"  {notice.level:<9}   ", notice.text)

    def _print_claim(self, claim_id: str) -> None:
        peer = self._network.peers["core"]
        claim = Provenance(
            Beliefs(peer.home, peer.address, self._network.clock.wall_ms())
        ).explain_claim(claim_id)
        self._print_line(f"  insight     {claim.text}")
        endorsers = ", ".join(claim.supported_by)
        details = f"by {claim.sender}, certainty {claim.certainty:.2f}, endorsed by {endorsers}"
        self._print_line(f"              {details}")
        for dispute in claim.disputed_by:
            self._print_line(f"              disputed by {dispute['from']}: {dispute['because']}")
