"""An idle tick after 100,000 processed messages, compared with one after 10."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from benchmarks.measure import Target, Trial, compare, measure
from benchmarks.network import Network, deliver, find_tmpfs, make_notes, receive, temporary_network
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.tick.phases import run_tick

ROUNDS = 60
FEW = 10
MANY = 100_000
BATCH = 5_000
FACTOR = 1.2
RECEIVED_MANY = f"recipient of {MANY:,}"
SENT_MANY = f"sender of {MANY:,}"
RECEIVED_FEW = f"recipient of {FEW}"
SENT_FEW = f"sender of {FEW}"
TARGETS = (
    f"{RECEIVED_MANY} messages: an idle tick takes at most {FACTOR} times as long as with {FEW}",
    f"{SENT_MANY} messages: an idle tick takes at most {FACTOR} times as long as with {FEW}",
)


def run(rounds: int) -> None:
    """Build both histories and compare the idle ticks of the senders and the recipients.

    A memory-backed file system is used if possible, because disk noise would hide the growth.
    """
    with ExitStack() as stack:
        few = stack.enter_context(network_with_history(FEW))
        many = stack.enter_context(network_with_history(MANY))
        recipient_trials: dict[str, Trial] = {
            RECEIVED_FEW: _make_idle_trial(few.peers["librarian"]),
            RECEIVED_MANY: _make_idle_trial(many.peers["librarian"]),
        }
        sender_trials: dict[str, Trial] = {
            SENT_FEW: _make_idle_trial(few.peers["core"]),
            SENT_MANY: _make_idle_trial(many.peers["core"]),
        }
        compare(
            "Idle tick of the recipient",
            RECEIVED_FEW,
            recipient_trials,
            [Target(RECEIVED_MANY, at_most=FACTOR)],
            rounds,
        )
        compare(
            "Idle tick of the sender",
            SENT_FEW,
            sender_trials,
            [Target(SENT_MANY, at_most=FACTOR)],
            rounds,
        )


@contextmanager
def network_with_history(count: int) -> Iterator[Network]:
    """Yield a network in which `librarian` has processed `count` short messages from `core`."""
    with temporary_network(("core", "librarian"), parent=find_tmpfs()) as network:
        core = network.peers["core"]
        librarian = network.peers["librarian"]
        for start in range(0, count, BATCH):
            size = min(BATCH, count - start)
            deliver(core, librarian, make_notes(size, size=40))
            receive(librarian, size)
        for _ in range(2):
            for peer in (core, librarian):
                run_tick(peer)
        yield network


def _make_idle_trial(peer: LocalPeer) -> Trial:
    return lambda: measure(lambda: run_tick(peer))
