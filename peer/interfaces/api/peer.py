"""The `Peer` class, the entry point of the Python API. The command line is built on it.

    from peer import Peer

    with Peer.open(name="core") as peer:
        peer.send("librarian", "hello")
        peer.tick()
        for message in peer.inbox():
            print(message.sender, message.text)

A failed call raises an error from `soma_protocol.errors` whose message suggests a fix. The
equivalent command exits with that error's `exit_code`.

A `Peer` keeps no thread or process, and can only be used in the thread that created it. Any number
of threads and processes may each open one for the same identity: sequence numbers stay unique, and
only one tick runs at a time.

An extension's API is a class in its module `api`, which wraps a `Peer`.

The mixins import their dependencies lazily, because every command loads this module.
"""

from __future__ import annotations

import os
from typing import Self

from peer.interfaces.api.inbox import InboxApi
from peer.interfaces.api.knowledge import KnowledgeApi
from peer.interfaces.api.outbox import OutboxApi
from peer.interfaces.api.reputation import ReputationApi
from peer.interfaces.api.runtime import RuntimeApi
from peer.interfaces.locator import Locator
from peer.kernel.base.caller import UNREGISTERED, Caller, get_agent_name


class Peer(OutboxApi, InboxApi, KnowledgeApi, ReputationApi, RuntimeApi):
    """A local identity that sends and receives messages and shares knowledge.

    Attributes:
        warning: The reason why the last `inbox` call could not receive new messages, or None.
    """

    @classmethod
    def open(
        cls,
        *,
        home: str | None = None,
        network: str | None = None,
        name: str | None = None,
        exit_on_hang: bool = False,
    ) -> Self:
        """Open a peer in a home. Arguments can be omitted as long as only one peer matches.

        Args:
            home: The home directory. Defaults to PEER_HOME.
            network: The path of the shared folder. Defaults to PEER_NETWORK.
            name: The peer's name. Defaults to PEER_AGENT, then to PEER_NAME.
            exit_on_hang: Exit the process with code 5 once the shared folder has not responded for
                a minute. By default, a call blocks until it responds. Use this only if the peer is
                all that the process runs.

        Raises:
            NotFoundError: No peer matches.
            UsageError: Several peers match.
            WrongShareError: The shared folder does not belong to this home.
            HomeError: The home cannot be used.
        """
        locator = Locator(home=home, network=network, name=name, environment=os.environ)
        peer = cls(*locator.identity(), exit_on_hang=exit_on_hang)
        peer.local  # noqa: B018 - Fail now if the home or the key is unusable.
        if get_agent_name(peer.caller):
            peer.caller = Caller(UNREGISTERED)
        return peer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()
