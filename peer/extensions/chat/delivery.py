"""Send each notification once per channel, and retry a failing channel with backoff.

There is no queue. Each scan lists the notifications that apply, and a channel records the keys
that it has received. A problem that is resolved before the channel recovers is therefore not sent.
A notification is sent twice only if the process is killed, or the service times out, after the
service accepted it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from peer.extensions.chat.bots.base import SendError
from peer.extensions.chat.state_keys import (
    NOTIFICATION_BACKOFF,
    NOTIFICATION_DUE_AT,
    NOTIFICATIONS_SENT,
)
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.text import format_count, format_minute, format_timestamp
from peer.interfaces.chat import ChatHooks, Notification
from soma_protocol import HOUR_MS, canonical

FIRST_RETRY_DELAY_MS = 60_000
MAX_RETRY_DELAY_MS = HOUR_MS
_MAX_NOTIFICATIONS_PER_SCAN = 20


class Channel(NamedTuple):
    """A recipient of notifications.

    Attributes:
        name: The name to show to the user. It is not secret.
        state_key: The target's fingerprint, under which the home stores the channel's progress.
        send: Sends one notification, or raises `SendError`.
        remedy: The advice to show if sending fails.
    """

    name: str
    state_key: str
    send: Callable[[Notification], None]
    remedy: str


class _Backoff(NamedTuple):
    delay_ms: int = 0
    retry_at_ms: int = 0
    error: str = ""
    failed_key: str = ""


def open_detector(peer: LocalPeer) -> SecretDetector:
    """Return the detector of the secrets that a text for the user may contain."""
    directories = [path for hooks in list_hooks(ChatHooks) for path in hooks.list_directories(peer)]
    return SecretDetector(peer, directories)


def list_sent_keys(peer: LocalPeer, channel: Channel) -> list[str]:
    """Return the keys of the current notifications that this machine has sent to a channel."""
    stored = peer.home.state.get(NOTIFICATIONS_SENT[channel.state_key])
    return list(canonical.decode(stored or b"[]"))


def is_failing(peer: LocalPeer, target: str) -> bool:
    """Return whether a notification to the target with a fingerprint waits for a retry."""
    return bool(_load_backoff(peer, target).error)


def end_backoff(peer: LocalPeer, target: str) -> None:
    """Make a scan due that retries the target with a fingerprint, which has just worked."""
    backoff = _load_backoff(peer, target)
    if backoff.retry_at_ms:
        ended = canonical.encode(list(backoff._replace(retry_at_ms=0)))
        with peer.home.transaction(durable=False):
            peer.home.state.put_all({NOTIFICATION_BACKOFF[target]: ended, NOTIFICATION_DUE_AT: 0})


def _load_backoff(peer: LocalPeer, target: str) -> _Backoff:
    return _Backoff(*canonical.decode(peer.home.state.get(NOTIFICATION_BACKOFF[target]) or b"[]"))


def deliver_notifications(
    peer: LocalPeer, channel: Channel, notifications: Sequence[Notification], *, retry_now: bool
) -> int | None:
    """Send the notifications that a channel has not received, and report a failure as a problem.

    Args:
        peer: The local peer.
        channel: The recipient.
        notifications: All notifications that currently apply to the channel.
        retry_now: Whether to ignore the backoff after an earlier failure.

    Returns:
        The Unix time in milliseconds at which to continue, or None if everything was sent.
    """
    state = peer.home.state
    sent_key = NOTIFICATIONS_SENT[channel.state_key]
    backoff_key = NOTIFICATION_BACKOFF[channel.state_key]
    by_key = {notification.key: notification for notification in notifications}
    # Forgetting a resolved problem lets it be notified again if it returns.
    sent = [key for key in list_sent_keys(peer, channel) if key in by_key]
    unsent = [key for key in by_key if key not in sent]
    backoff = _load_backoff(peer, channel.state_key)
    if backoff.failed_key in unsent:  # The service may reject that one text forever.
        position = unsent.index(backoff.failed_key) + 1
        unsent = unsent[position:] + unsent[:position]
    is_waiting = 0 < backoff.retry_at_ms - peer.clock.wall_ms() <= backoff.delay_ms

    if retry_now or not is_waiting or not unsent:
        detector = open_detector(peer) if unsent else SecretDetector()
        try:
            for key in unsent[:_MAX_NOTIFICATIONS_PER_SCAN]:
                channel.send(by_key[key]._replace(text=detector.mask(by_key[key].text)))
                sent.append(key)
                with peer.home.transaction():
                    state.put(sent_key, canonical.encode(sent))
            backoff = _Backoff()
        except SendError as error:
            delay_ms = min(2 * backoff.delay_ms or FIRST_RETRY_DELAY_MS, MAX_RETRY_DELAY_MS)
            backoff = _Backoff(delay_ms, peer.clock.wall_ms() + delay_ms, str(error), key)

    unsent_count = len(by_key) - len(sent)
    with peer.home.transaction(durable=False):
        state.put_all(
            {sent_key: canonical.encode(sent), backoff_key: canonical.encode(list(backoff))}
        )
        _update_problem(peer, channel, unsent_count, backoff)
    if not unsent_count:
        return None
    return backoff.retry_at_ms or peer.clock.wall_ms() + FIRST_RETRY_DELAY_MS


def _update_problem(
    peer: LocalPeer, channel: Channel, unsent_count: int, backoff: _Backoff
) -> None:
    now_ms = peer.clock.wall_ms()
    if not backoff.error:
        peer.home.problems.resolve("notification", now_ms, channel.name)
        return
    subject = format_count(unsent_count, "notification was", "notifications were")
    retry_time = format_minute(format_timestamp(backoff.retry_at_ms))
    # The severity `critical` would make this problem a notification itself.
    peer.home.problems.open_or_update(
        "notification",
        "warn",
        f"{subject} not sent to {channel.name}: {backoff.error}",
        f"{channel.remedy}; it is tried again after {retry_time} UTC",
        now_ms,
        channel.name,
    )
