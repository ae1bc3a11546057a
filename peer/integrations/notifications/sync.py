"""Run a scan: read the Telegram chat, then send what each channel has not received."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from peer.core import lock, notification_scan
from peer.core.http import HttpRequestError, post_json
from peer.core.local_peer import LocalPeer
from peer.integrations.notifications import telegram
from peer.integrations.notifications.content import (
    Notification,
    list_action_notifications,
    list_report_notifications,
)
from peer.integrations.notifications.delivery import (
    Channel,
    SendError,
    deliver_notifications,
)
from peer.integrations.notifications.targets import list_apprise_channels
from peer.storage import state_keys
from soma_protocol.errors import UsageError

_LOCK = "notify.lock"
_MAX_CONSECUTIVE_SCANS = 3


def sync_notifications(peer: LocalPeer, *, retry_now: bool = False) -> None:
    """Process new Telegram messages and send pending notifications. Failures become problems.

    Args:
        peer: The local peer.
        retry_now: Whether to retry failed channels before their backoff has ended.
    """
    if peer.home.state.has(state_keys.EXPORTED_AT):
        return
    for _ in range(_MAX_CONSECUTIVE_SCANS):
        with lock.try_acquire(peer.folder, _LOCK) as is_locked:
            if not is_locked:
                return
            _run_scan(peer, retry_now)
        # Another worker may have finished a task meanwhile, and found the lock taken.
        if not notification_scan.is_scan_due(peer):
            return


def send_test_notification(peer: LocalPeer) -> dict[str, str | None]:
    """Send a test to every target in `notify.urls` and to Telegram.

    If any target works, the notifications that are waiting for a retry are sent too.

    Returns:
        The error of each target by its name, or None if the test was sent.

    Raises:
        UsageError: No target is configured.
    """
    channels = list_apprise_channels(peer)
    if peer.settings.telegram.chat:
        channels.append(telegram.build_channel(peer))
    if not channels:
        raise UsageError(
            "no notification target is configured",
            "add one with `peer config set notify.urls URL`",
        )
    test = Notification("test", f"This is a test. {peer.name} can notify you here.")
    errors = {channel.name: _try_send(channel, test) for channel in channels}
    if None in errors.values():
        sync_notifications(peer, retry_now=True)
    return errors


def _try_send(channel: Channel, notification: Notification) -> str | None:
    try:
        channel.send(notification)
    except SendError as error:
        return str(error)
    return None


def _run_scan(peer: LocalPeer, retry_now: bool) -> None:
    channel_names = set()
    if peer.settings.telegram.chat:
        telegram.process_chat(peer)
        channel_names.add(telegram.CHAT_CHANNEL)
    mark = notification_scan.mark_scan_start(peer)
    due_ms = peer.clock.wall_ms() + notification_scan.SCAN_INTERVAL_MS
    for channel, notifications in _list_deliveries(peer):
        retry_at_ms = deliver_notifications(peer, channel, notifications, retry_now=retry_now)
        due_ms = min(due_ms, retry_at_ms or due_ms)
        channel_names.add(channel.name)
    with peer.home.transaction(durable=False):
        peer.home.problems.resolve_all("notification", peer.clock.wall_ms(), keep=channel_names)
        notification_scan.record_scan(peer, mark, due_ms)


def _list_deliveries(peer: LocalPeer) -> Iterator[tuple[Channel, list[Notification]]]:
    """Yield each configured channel with the notifications that apply to it."""
    settings = peer.settings
    reports = list_report_notifications(peer)
    if settings.notify.urls or settings.telegram.chat:
        notifications = [*list_action_notifications(peer), *reports]
        for channel in list_apprise_channels(peer):
            yield channel, notifications
        if settings.telegram.chat:
            yield telegram.build_channel(peer), telegram.add_chat_notifications(peer, notifications)
    if settings.report.url:
        send = partial(_post_report, settings.report.url)
        yield Channel("report.url", "report_url", send, "check the setting report.url"), reports


def _post_report(url: str, report: Notification) -> None:
    try:
        post_json(url, {"text": report.text}, {})
    except HttpRequestError as error:
        raise SendError(str(error)) from error
