"""What the common options and the environment say: the peer that a command works with."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

from peer.api.identity import Locator

if TYPE_CHECKING:
    from peer.api.inbox import Reading
    from peer.api.outbox import Writing
    from peer.api.peer import Peer
    from peer.core.context import Context
    from peer.storage import Home
    from peer.storage.paths import Identity


class Where(Locator):
    """See `peer.cli.options`. `json`: one JSON document is wanted."""

    def __init__(
        self, *, home: str | None, network: str | None, name: str | None, json: bool
    ) -> None:
        # What a person pipes into a command still comes from somebody at a terminal.
        by_person = any(one is not None and one.isatty() for one in (sys.stdin, sys.stderr))
        super().__init__(
            home=home, network=network, name=name, environment=os.environ, by_person=by_person
        )
        self.json = json

    def peer(self) -> Peer:
        """The identity's peer, as programs use it; a frozen shared folder ends the process."""
        from peer.api.peer import Peer

        return Peer(*self.identity(), ends_when_frozen=True)

    def writing(self) -> Writing:
        """The same as far as it writes: a command that is typed often loads no more than that."""
        from peer.api.outbox import Writing

        return Writing(*self.identity(), ends_when_frozen=True)

    def reading(self) -> Reading:
        """The same as far as it reads."""
        from peer.api.inbox import Reading

        return Reading(*self.identity(), ends_when_frozen=True)

    def running(self) -> Context:
        """The same as the phases of a tick see it: for commands that programs do not have."""
        return self.peer().running

    def mailbox(self) -> tuple[Home, Identity]:
        """The home of the identity: quick to open, and without its key."""
        from peer.storage import home_in

        folder, identity = self.identity()
        return home_in(folder), identity


def now() -> int:
    """This machine's wall clock, ms."""
    from peer.core.clock import SystemClock

    return SystemClock().wall_ms()
