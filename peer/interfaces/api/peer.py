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

Most methods are operations, which `peer.interfaces.operations` defines and documents. Each is
imported when it is first used.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

from peer.home.caller import UNREGISTERED, Caller, get_agent_name, refuse_framework_shell
from peer.interfaces.handle import PeerHandle
from peer.interfaces.locator import Locator


class _Deferred:
    """A name within `peer.interfaces`. In a class, it is the method that has this name."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __getattr__(self, name: str) -> _Deferred:
        if name.startswith("_"):
            raise AttributeError(name)
        return _Deferred(f"{self._path}.{name}")

    def __get__(self, peer: PeerHandle | None, owner: type) -> Any:
        module, _, name = self._path.rpartition(".")
        return getattr(import_module(f"peer.interfaces.{module}"), name).__get__(peer, owner)


if TYPE_CHECKING:
    import peer.interfaces.operations.knowledge.add
    import peer.interfaces.operations.knowledge.feed
    import peer.interfaces.operations.knowledge.mute
    import peer.interfaces.operations.knowledge.search
    import peer.interfaces.operations.knowledge.show
    import peer.interfaces.operations.member.list
    import peer.interfaces.operations.message.reply
    import peer.interfaces.operations.message.show
    import peer.interfaces.operations.message.trace
    import peer.interfaces.operations.request
    import peer.interfaces.operations.send
    import peer.interfaces.operations.status.show
    import peer.interfaces.operations.status.spend  # noqa: F401
    from peer.bus.mail.replies import Stage
    from peer.home.local_peer import LocalPeer
    from peer.home.tick_report import TickReport
    from peer.interfaces import operations, reading
else:
    operations, reading = _Deferred("operations"), _Deferred("reading")


class Peer(PeerHandle):
    """A local identity that sends and receives messages and shares knowledge."""

    send = operations.send.send
    reply = operations.message.reply.reply
    alert = operations.message.reply.alert
    erase = operations.message.reply.erase
    trace = operations.message.trace.trace_message
    save = operations.message.show.save_files
    inbox = reading.list_inbox
    outbox = reading.list_outbox
    message = reading.get_message
    thread = reading.list_thread
    mark_read = reading.mark_read
    list_requests = operations.request.list_requests
    get_request = operations.request.show_request
    cancel_request = operations.request.cancel_request
    retry_request = operations.request.retry_request
    take_request = operations.request.take_request
    share = operations.knowledge.add.share
    ask = operations.knowledge.add.ask
    rate = operations.knowledge.add.rate
    retract = operations.knowledge.add.retract
    feed = operations.knowledge.feed.feed
    mute = operations.knowledge.mute.mute
    recall = operations.knowledge.search.recall
    why = operations.knowledge.show.why
    peers = operations.member.list.show_members
    status = operations.status.show.show
    action_items = operations.status.show.attention
    spending = operations.status.spend.spending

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
            HumanNeededError: OpenClaw or Hermes has started the process outside a turn.
        """
        refuse_framework_shell()
        locator = Locator(home=home, network=network, name=name, environment=os.environ)
        peer = cls(*locator.identity(), exit_on_hang=exit_on_hang)
        peer.local  # noqa: B018 - Fail now if the home or the key is unusable.
        if get_agent_name(peer.caller):
            peer.caller = Caller(UNREGISTERED)
        return peer

    @classmethod
    def from_local(cls, local: LocalPeer) -> Self:
        """Wrap an open `LocalPeer`, and keep its caller."""
        peer = cls(local.folder or "", local.identity, local=local)
        peer.caller = local.caller
        return peer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def tick(self, progress: Callable[[int, int, str], None] | None = None) -> TickReport:
        """Run one tick: receive, process, check liveness, deliver and write a heartbeat.

        Its agents and bridges are ticked too. A tick is safe to repeat and to kill.

        Args:
            progress: Called during long work with the completed count, the total and a label.

        Returns:
            The tick's report. Its `state` is "busy" if another tick of this peer is running, and
            "paused" if the peer may not act; `required_action` then describes the required action.
            A peer that only links two clusters reports "outage" instead of raising if its shared
            folder is unavailable, because that may be a removable drive.

        Raises:
            ShareError: The shared folder cannot be used.
        """
        from peer.home.clock import SystemClock
        from peer.service.tick.failures import watching_tick
        from peer.service.tick.hosts import tick_peer
        from peer.service.tick.recorder import reporting_errors

        with watching_tick(self.folder):
            with reporting_errors(self.folder, self.name, SystemClock()):
                peer = self.local
            if progress is not None:
                peer.progress = progress
            return tick_peer(peer)

    def wait(
        self,
        ids: Sequence[str],
        stage: Stage = "processed",
        timeout: float = 60.0,
        on_poll: Callable[[], object] = lambda: None,
    ) -> None:
        """Block until every given message has reached a delivery stage.

        The peer and its agents are ticked meanwhile, unless the service does that.

        Args:
            ids: The ids of sent messages.
            stage: "received", "processed" or "answer".
            timeout: The maximum time to wait, in seconds.
            on_poll: Called after news on this machine, and otherwise every few seconds.

        Raises:
            TimedOutError: A message did not reach the stage in time.
        """
        from threading import Event

        from peer.agents.runner.launcher import release_slot
        from peer.bus.mail.replies import wait_for_stage
        from peer.home.processes.wakeups import listen_for_wakeups
        from peer.home.validation import validate_timeout
        from peer.service.tick.request import Poller

        news = Event()
        poller = Poller(self.local, awaits_answer=stage == "answer")

        def sleep(seconds: float) -> None:
            poller.wait_and_sync(news, seconds)
            on_poll()

        with release_slot(self.local), listen_for_wakeups(self.local.folder, news.set):
            wait_for_stage(self.local, ids, stage, validate_timeout(timeout), sleep)
