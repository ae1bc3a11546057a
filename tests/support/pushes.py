"""Count the pushes of in-memory peers whose shared folder behaves like a git remote."""

from __future__ import annotations

from functools import partial

from soma_protocol.errors import ShareUnavailableError
from tests.simulation.simulator.batching import BatchingView
from tests.simulation.simulator.drive import Drive
from tests.simulation.simulator.rng import SeededRng
from tests.support.network import Network


class PushCounter:
    """The remote of a network's peers, which must then tick with `tick_on_current_share`.

    Attributes:
        pushes: The peer's name and the wall-clock time of each attempted push.
        is_refusing: Whether pushes fail.
    """

    def __init__(self, network: Network) -> None:
        self.pushes: list[tuple[str, int]] = []
        self.is_refusing = False
        self._clock = network.clock
        drive = Drive(lambda: 0, lambda ms: None)
        drive.store = network.memory
        for name, peer in network.peers.items():
            view = drive.mount(name, SeededRng(name))
            view.interceptors["counter"] = partial(self._count, name)
            peer.raw_share = BatchingView(view)

    def _count(self, name: str, op: str, path: str) -> None:
        if op == "flush":
            self.pushes.append((name, self._clock.wall_ms()))
            if self.is_refusing:
                raise ShareUnavailableError("the host is limiting requests")
