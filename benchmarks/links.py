"""Links: what a member of two clusters pays for carrying, and for how many live behind the link."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from benchmarks.measure import Target, Turn, contest, timed
from benchmarks.network import Network, memory, network
from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.gossip.forward import forward_knowledge
from peer.mail.send import send_items
from peer.stewards.signing import load_current_roster
from peer.storage import ingest
from peer.tick.phases import run_tick
from soma_protocol import canonical
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, Roster
from soma_protocol.messages import Insight, ItemHead, build_item
from soma_protocol.page import ALL

ROUNDS = 7
ITEMS = 400  # what a link carries in a day
FEW = 10
MANY = 1_000
TAKE_IN = f"taking in {ITEMS} insights"
CARRY = "carrying them on"
HERE = f"a link to {FEW} peers"
THERE = f"a link to {MANY:,} peers"
TARGETS = (
    f"{CARRY}: at most 2 times as long as {TAKE_IN}",
    f"{THERE}: at most 1.2 times as long to look at as {HERE}",
)


def run(rounds: int) -> None:
    """Print both tables."""
    with _linked("lab", "eu") as (lab, gate):
        ada = lab.peers["ada"]
        inside = lab.peers["gate"]

        def take_in() -> float:
            _publish(ada, ITEMS)
            seconds = timed(lambda: run_tick(inside))
            _carry(gate)
            _forget_budget(gate)
            return seconds

        def carry_on() -> float:
            _publish(ada, ITEMS)
            run_tick(inside)
            seconds = timed(lambda: _carry(gate))
            _forget_budget(gate)  # of a week, which would end these rounds
            return seconds

        turns: dict[str, Turn] = {TAKE_IN: take_in, CARRY: carry_on}
        contest("A day's knowledge of a link", TAKE_IN, turns, [Target(CARRY, at_most=2)], rounds)
    with _linked("lab", "eu") as few, _linked("lab", "eu") as many:
        for (made, gate), authors in ((few, FEW), (many, MANY)):
            _crowd(made.peers["gate"], authors)
            forward_knowledge(gate, TickReport("gate"))
            waiting = [one.id for _, one in gate.home.relays.list_pending()]
            with gate.home.transaction(durable=False):
                gate.home.relays.remove_pending(
                    "lab", waiting
                )  # their authors never published a page
        turns = {HERE: lambda: _one_claim(*few), THERE: lambda: _one_claim(*many)}
        contest("One claim over a link", HERE, turns, [Target(THERE, at_most=1.2)], 3 * rounds)


@contextmanager
def _linked(source: str, target: str) -> Iterator[tuple[Network, Context]]:
    """A network, and the identity in another one that carries from there without waiting."""
    with (
        network(("ada", "gate"), memory(), source) as here,
        network(("gate",), memory(), target) as there,
    ):
        for made, other in ((here, there), (there, here)):
            _let_carry(made, other.peers["gate"].identity.cluster)
            gate = made.peers["gate"]
            gate.folder = None
            gate.linked = {other.peers["gate"].identity.cluster: other.peers["gate"]}
            gate.next_beat_ms = 0
        for made in (here, there):
            run_tick(made.peers["gate"])
        yield here, there.peers["gate"]


def _let_carry(made: Network, cluster: str) -> None:
    """The steward gives the role of a link."""
    current = load_current_roster(made.signing)
    assert isinstance(current.body, Roster)
    members = tuple(
        replace(one, roles=(LINK_ROLE_PREFIX + cluster,)) if one.name == "gate" else one
        for one in current.body.members
    )
    made.signing.sign(
        replace(current.body, version=current.number + 1, prev=current.digest, members=members)
    )


def _publish(author: Context, count: int) -> None:
    now = author.clock.monotonic_ms()
    send_items(author, [ALL], [Insight(text=f"fact {now} {number}") for number in range(count)])


def _carry(gate: Context) -> None:
    report = TickReport("gate")
    forward_knowledge(gate, report)
    if not report.published:
        raise RuntimeError("nothing was carried")


def _forget_budget(gate: Context) -> None:
    with gate.home.transaction(durable=False):
        gate.home.db.write("UPDATE carried SET day = day - 30")


def _one_claim(made: Network, gate: Context) -> float:
    _publish(made.peers["ada"], 1)
    run_tick(made.peers["gate"])
    return timed(lambda: _carry(gate))


def _crowd(home: Context, authors: int) -> None:
    """So many peers live there, and each said something once."""
    with home.home.transaction():
        for number in range(authors):
            head = ItemHead(
                author=f"peer-{number}@{home.identity.cluster}",
                kind=Insight.kind,
                salt=canonical.encode_base32(home.entropy.random_bytes(16)),
                at=home.clock.wall_ms(),
            )
            said = build_item(head, Insight(text=f"what peer {number} knows"))
            ingest.ingest_knowledge(home, said, ALL)
