"""Let several machines that see the same event send it only once.

The machines take turns: first the coordinator, then any other witnesses and the submitter. Each
waits `TURN_MS` for every machine before it, and stays quiet if one of them reports that it has sent
the notification. This also covers a machine that has died or cannot reach the service.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping, Sequence

from peer.extensions.chat.content import Notification
from peer.extensions.chat.state_keys import NOTIFICATION_AGES
from peer.extensions.chat.wire import NotifierState
from peer.extensions.tasks.lifecycle.leases import coordinator_lease_ms
from peer.extensions.tasks.policy.notifiers import is_own_machine
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol import HOUR_MS, canonical

TURN_MS = 5 * 60_000
_MAX_STEP_MS = 2 * 60_000  # A machine that wakes up must first have time to receive the reports.


class Turns:
    """The decisions of one scan.

    Attributes:
        sent: The fingerprints to add to `NotifierState.sent`.
        ongoing: The new value of `NotifierState.ongoing`.
        is_waiting: Whether a notification is left to another machine for now.
    """

    def __init__(
        self, peer: LocalPeer, states: Mapping[str, NotifierState], events: Sequence[Notification]
    ) -> None:
        self._peer = peer
        self._states = states
        self._own = {address for address in states if is_own_machine(peer, address)}
        self._reported = {name: {*state.sent, *state.ongoing} for name, state in states.items()}
        self._ages_ms = _update_ages(peer, [event.key for event in events if event.senders])
        self.sent: list[str] = []
        self.ongoing: list[str] = []
        self.is_waiting = False

    def select_due(
        self, target: str, notifications: Sequence[Notification], sent_keys: Collection[str]
    ) -> list[Notification]:
        """Return the notifications for a target that this machine has sent, or should send now."""
        due = []
        for entry in notifications:
            if not entry.senders or entry.key in sent_keys:
                due.append(entry)
            elif self._is_reported(target, entry):
                continue
            elif self._ages_ms[entry.key] >= self._compute_delay_ms(target, entry):
                due.append(entry)
            else:
                self.is_waiting = True
        return due

    def record_sent(
        self, target: str, notifications: Sequence[Notification], sent_keys: Collection[str]
    ) -> None:
        """Collect the notifications about shared tasks that a target has accepted."""
        for entry in notifications:
            if entry.senders and entry.key in sent_keys:
                (self.ongoing if entry.can_return else self.sent).append(_identify(target, entry))

    def _is_reported(self, target: str, entry: Notification) -> bool:
        return any(
            _identify(target, entry) in fingerprints
            for address, fingerprints in self._reported.items()
            if address in self._own or target in self._states[address].targets
        )

    def _compute_delay_ms(self, target: str, entry: Notification) -> int:
        peer = self._peer
        holders = {address for address, state in self._states.items() if target in state.targets}
        senders = [*entry.senders, peer.address]
        # A machine that ticks rarely needs longer to notice an event and to report it.
        return entry.delay_ms + sum(
            min(max(TURN_MS, coordinator_lease_ms(peer, address) // 2), HOUR_MS)
            for address in senders[: senders.index(peer.address)]
            if address in holders or (holders & self._own and is_own_machine(peer, address))
        )


def _identify(target: str, entry: Notification) -> str:
    return hashlib.sha256(f"{target} {entry.key}".encode()).hexdigest()[:16]


def _update_ages(peer: LocalPeer, keys: Sequence[str]) -> dict[str, int]:
    """Return the milliseconds for which this machine has been awake since it saw each event."""
    now_ms = peer.clock.monotonic_ms()
    stored = peer.home.state.get(NOTIFICATION_AGES)
    scanned_ms, earlier = canonical.decode(stored or b"[0,{}]")
    step_ms = min(abs(now_ms - scanned_ms), _MAX_STEP_MS)
    ages_ms = {key: earlier.get(key, -step_ms) + step_ms for key in keys}
    with peer.home.transaction(durable=False):
        peer.home.state.put(NOTIFICATION_AGES, canonical.encode([now_ms, ages_ms]))
    return ages_ms
