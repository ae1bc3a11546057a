"""An idle tick after 100,000 processed messages against one after 10."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from benchmarks.measure import Target, Turn, contest, timed
from benchmarks.network import Network, deliver, memory, messages, network, receive
from peer.core.context import Context
from peer.tick.phases import run_tick

ROUNDS = 60
FEW = 10
MANY = 100_000
BATCH = 5_000
FACTOR = 1.2
READ = f"a reader of {MANY:,}"
WROTE = f"an author of {MANY:,}"
READ_FEW = f"a reader of {FEW}"
WROTE_FEW = f"an author of {FEW}"
TARGETS = (
    f"{READ} messages: an idle tick takes at most {FACTOR} times as long as that of {READ_FEW}",
    f"{WROTE} messages: the same against {WROTE_FEW}",
)


def run(rounds: int) -> None:
    """Build both histories through the API, then let all four peers tick in turns.

    In memory where that can be had: it is growth that counts, and a disk has moods.
    """
    with ExitStack() as stack:
        few = stack.enter_context(past(FEW))
        many = stack.enter_context(past(MANY))
        read: dict[str, Turn] = {
            READ_FEW: _idle(few.peers["librarian"]),
            READ: _idle(many.peers["librarian"]),
        }
        wrote: dict[str, Turn] = {
            WROTE_FEW: _idle(few.peers["core"]),
            WROTE: _idle(many.peers["core"]),
        }
        contest(
            "An idle tick of who received", READ_FEW, read, [Target(READ, at_most=FACTOR)], rounds
        )
        contest(
            "An idle tick of who sent", WROTE_FEW, wrote, [Target(WROTE, at_most=FACTOR)], rounds
        )


@contextmanager
def past(count: int) -> Iterator[Network]:
    """Two peers, one of which received `count` short messages of the other and processed them."""
    with network(("core", "librarian"), within=memory()) as made:
        core = made.peers["core"]
        librarian = made.peers["librarian"]
        for start in range(0, count, BATCH):
            size = min(BATCH, count - start)
            deliver(core, librarian, messages(size, size=40))
            receive(librarian, size)
        for _ in range(2):
            for peer in (core, librarian):
                run_tick(peer)
        yield made


def _idle(peer: Context) -> Turn:
    return lambda: timed(lambda: run_tick(peer))
