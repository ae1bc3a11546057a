"""Send each notification once per channel, in order, and retry a failing channel with backoff.

There is no queue. Each scan lists the notifications that apply, and a channel records the keys
that it has received. A problem that is resolved before the channel recovers is therefore not sent,
but a message always is. Progress is stored after each request, so one is repeated only if the
process is killed, or the service times out, after the service accepted it.

If a service refuses a notification, a short notice is sent in its place. If it refuses that too,
the fault is the channel's, and everything waits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.bus.health.crash_log import log_crash
from peer.channels.bots.base import SendError
from peer.channels.notification import ChatHooks, Notification
from peer.channels.read_marks import record_delivery
from peer.channels.state_keys import NOTIFICATION_DUE_AT
from peer.channels.target_state import Backoff, Progress, load_progress, save_progress
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.secrets import SecretDetector
from peer.home.text import format_count
from soma_protocol import DAY_MS, HOUR_MS

FIRST_RETRY_DELAY_MS = 2_000
MAX_RETRY_DELAY_MS = 30_000
_LATE_RETRY_DELAY_MS = 120_000  # After an hour of failures.
_MAX_BLOCKING_MS = 15 * 60_000  # After this, one notification may be the cause of the failures.
_MAX_NOTIFICATIONS_PER_SCAN = 20

Request = Callable[[], None]


class Channel(NamedTuple):
    """A recipient of notifications.

    Attributes:
        name: The name to show to the user. It is not secret.
        state_key: The target's fingerprint, under which the home stores the channel's progress.
        prepare: Returns the requests that send a notification, always the same ones. It and they
            may raise `SendError`.
        remedy: The advice to show if sending fails.
        is_own: Whether the target is in this machine's settings.
        service: The chat service, if it is a bot.
        person: The invited person whom it reaches, or "" for the user.
        bot_key: For such a person, the `state_key` of the user's chat with the same bot.
    """

    name: str
    state_key: str
    prepare: Callable[[Notification], Sequence[Request]]
    remedy: str
    is_own: bool
    service: str = ""
    person: str = ""
    bot_key: str = ""

    def send_text(self, text: str) -> None:
        """Send a text that has no secrets, or raise `SendError`."""
        for request in self.prepare(Notification("", text)):
            request()


def open_detector(peer: LocalPeer) -> SecretDetector:
    """Return the detector of the secrets that a text for the user may contain."""
    directories = [path for hooks in list_hooks(ChatHooks) for path in hooks.list_directories(peer)]
    return SecretDetector(peer, directories)


def end_backoff(peer: LocalPeer, target: str) -> None:
    """Make a scan due that retries the target with a fingerprint, which has just worked."""
    with peer.home.transaction(durable=False):
        progress = load_progress(peer, target)
        if progress.backoff.retry_at_ms:
            progress.backoff = progress.backoff._replace(retry_at_ms=0)
            save_progress(peer, target, progress)
            peer.home.state.put(NOTIFICATION_DUE_AT, 0)


def deliver_notifications(
    peer: LocalPeer, channel: Channel, notifications: Sequence[Notification], *, retry_now: bool
) -> int | None:
    """Send the notifications that a channel has not received, and report a failure as a problem.

    Args:
        peer: The local peer.
        channel: The recipient.
        notifications: All notifications that currently apply to the channel, oldest first.
        retry_now: Whether to ignore the backoff after an earlier failure.

    Returns:
        The Unix time in milliseconds at which to continue, or None if everything was sent.
    """
    progress = load_progress(peer, channel.state_key)
    now_ms = peer.clock.wall_ms()
    is_handed_over = progress.is_out_of_reach() and not channel.is_own
    unsent = _select_unsent(progress, notifications, now_ms, keeps_backlog=not is_handed_over)
    due = [entry for entry in unsent if not entry.held_until_ms]
    is_waiting = 0 < progress.backoff.retry_at_ms - now_ms <= progress.backoff.delay_ms
    if due and (retry_now or not is_waiting):
        mask = open_detector(peer).mask
        try:
            for entry in due[:_MAX_NOTIFICATIONS_PER_SCAN]:
                _send_notification(peer, channel, progress, entry, mask)
        except SendError as error:
            progress.backoff = _extend_backoff(progress.backoff, error, peer.clock.wall_ms())
    due_count = sum(
        entry.key not in progress.sent and entry.resumes in ("", *progress.stopped) for entry in due
    )
    if not (due_count or is_waiting or is_handed_over):
        progress.backoff = Backoff()
    with peer.home.transaction(durable=False):
        save_progress(peer, channel.state_key, progress)
        _update_problem(peer, channel, due_count, progress.backoff.error)
    times_ms = [entry.held_until_ms for entry in unsent if entry.held_until_ms]
    if due_count:
        times_ms.append(progress.backoff.retry_at_ms or peer.clock.wall_ms() + FIRST_RETRY_DELAY_MS)
    return min(times_ms, default=None)


def _select_unsent(
    progress: Progress, notifications: Sequence[Notification], now_ms: int, *, keeps_backlog: bool
) -> list[Notification]:
    """Return the notifications that a channel lacks, and drop what it need not remember."""
    current = {
        entry.key: entry
        for entry in notifications
        if entry.item or not entry.at_ms or entry.at_ms >= progress.since_ms
        if entry.resumes in ("", *progress.stopped)
    }
    for entry in notifications:  # Further agents may have stopped for a reason that is known.
        if entry.key in progress.sent:
            _record_stops(progress, entry)
    # Forgetting a resolved problem lets it be notified again if it returns.
    progress.sent = {key: at for key, at in progress.sent.items() if at >= progress.since_ms} | {
        key: entry.at_ms for key, entry in current.items() if key in progress.sent or entry.is_seen
    }
    progress.parts = {key: count for key, count in progress.parts.items() if key in current}
    unsent = [entry for key, entry in current.items() if key not in progress.sent]
    backlog_ms = [entry.at_ms for entry in unsent if entry.at_ms and keeps_backlog]
    progress.since_ms = max(progress.since_ms, min([now_ms - DAY_MS, *backlog_ms]))
    return unsent


def _send_notification(
    peer: LocalPeer,
    channel: Channel,
    progress: Progress,
    entry: Notification,
    mask: Callable[[str], str],
) -> None:
    def commit(*, is_delivered: bool = False) -> None:
        progress.backoff, progress.has_worked = Backoff(), True
        with peer.home.transaction():
            save_progress(peer, channel.state_key, progress)
            if is_delivered and channel.service and not channel.person:
                record_delivery(peer, channel.state_key, entry)

    def send_rest() -> None:
        requests = _prepare_requests(peer, channel, entry)
        for index in range(progress.parts.get(entry.key, 0), len(requests)):
            requests[index]()
            if index + 1 < len(requests):
                progress.parts[entry.key] = index + 1
                commit()

    if (text := mask(entry.text)) != entry.text:  # Nobody may approve what is partly hidden.
        entry = entry._replace(text=text, approval=None)
    entry = entry._replace(actions=tuple(map(mask, entry.actions)))
    is_delivered = False
    try:
        send_rest()
        is_delivered = True
    except SendError as error:
        is_stuck = progress.backoff.measure_ms(peer.clock.wall_ms()) >= _MAX_BLOCKING_MS
        if not (error.is_permanent or (is_stuck and not error.retry_after_ms)):
            raise
        channel.send_text(_describe_refusal(peer, entry, is_partial=entry.key in progress.parts))
        if not error.is_permanent:  # An outage may have ended just before the notice.
            with suppress(SendError):
                send_rest()
                is_delivered = True
    progress.parts.pop(entry.key, None)
    if not entry.resumes:
        progress.sent[entry.key] = entry.at_ms
    _record_stops(progress, entry)
    commit(is_delivered=is_delivered)


def _record_stops(progress: Progress, entry: Notification) -> None:
    progress.stopped = sorted({*progress.stopped, *entry.stops} - {entry.resumes})


def _prepare_requests(peer: LocalPeer, channel: Channel, entry: Notification) -> Sequence[Request]:
    """Treat a text that crashes its formatting as refused, so that it blocks no other."""
    result = call_safely(channel.prepare, entry)
    if not isinstance(result, Exception):
        return result
    if isinstance(result, SendError):
        raise result
    with suppress(type(result)), log_crash(peer, "formatting of a notification"):
        raise result
    raise SendError(f"formatting failed with {type(result).__name__}", is_permanent=True)


def _describe_refusal(peer: LocalPeer, entry: Notification, *, is_partial: bool) -> str:
    subject = "the rest of a notification" if is_partial else "a notification"
    source = f" from {entry.agent}" if entry.agent else ""
    return f"! Could not send {subject}{source}.\n→ {suggest_reading(peer.name, entry)}"


def suggest_reading(machine: str, notification: Notification) -> str:
    """Return the advice on where to find all that a notification reports."""
    if notification.person:
        return "ask the agent's owner about it"
    if notification.message_id:
        place = notification.recipient or machine
        return f"on {place}, run: peer message show {notification.message_id[:8]}"
    return f"on {machine}, run: peer {'approve' if notification.approval else 'status'}"


def _extend_backoff(previous: Backoff, error: SendError, now_ms: int) -> Backoff:
    delay_ms = min(2 * previous.delay_ms or FIRST_RETRY_DELAY_MS, MAX_RETRY_DELAY_MS)
    if previous.measure_ms(now_ms) > HOUR_MS:
        delay_ms = _LATE_RETRY_DELAY_MS
    delay_ms = min(error.retry_after_ms, DAY_MS) or delay_ms
    return Backoff(previous.failed_at_ms or now_ms, delay_ms, now_ms + delay_ms, str(error))


def _update_problem(peer: LocalPeer, channel: Channel, unsent_count: int, error: str) -> None:
    now_ms = peer.clock.wall_ms()
    if not (error and unsent_count):
        peer.home.problems.resolve("notification", now_ms, channel.name)
        return
    subject = format_count(unsent_count, "notification was", "notifications were")
    # The severity `critical` would make this problem a notification itself.
    peer.home.problems.open_or_update(
        "notification",
        "warn",
        f"{subject} not sent to {channel.name}: {error}",
        f"sending is retried; if it keeps failing, {channel.remedy}",
        now_ms,
        channel.name,
    )
