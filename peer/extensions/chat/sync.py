"""Run a scan: read the Telegram chat, then send what each channel has not received."""

from __future__ import annotations

from collections.abc import Mapping

from peer.bus.mail.updates import flush_outbox
from peer.extensions.chat import machine_commands, stalls, task_events, telegram
from peer.extensions.chat import notifier_exchange as notifiers
from peer.extensions.chat import scan as notification_scan
from peer.extensions.chat.content import (
    Notification,
)
from peer.extensions.chat.delivery import (
    Channel,
    SendError,
    deliver_notifications,
    list_sent_keys,
)
from peer.extensions.chat.senders import is_left_to_coordinator
from peer.extensions.chat.settings import NOTIFY
from peer.extensions.chat.targets import list_url_channels
from peer.extensions.chat.wire import NotifierState
from peer.extensions.tasks.storage.standby import StandbyStore
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_steward
from soma_protocol.errors import UsageError

_LOCK = "notify.lock"
_MAX_CONSECUTIVE_SCANS = 3


def sync_notifications(peer: LocalPeer, *, retry_now: bool = False) -> None:
    """Process new Telegram messages and send pending notifications. Failures become problems.

    Args:
        peer: The local peer.
        retry_now: Whether to retry failed channels before their backoff has ended.
    """
    for _ in range(_MAX_CONSECUTIVE_SCANS):
        with lock.try_acquire(peer.folder, _LOCK) as is_locked:
            if not is_locked:
                return
            _run_scan(peer, retry_now)
        # Another worker may have finished a task meanwhile, and found the lock taken.
        if not notification_scan.is_scan_due(peer):
            return


def send_test_notification(peer: LocalPeer) -> dict[str, str | None]:
    """Send a test to the targets of this machine and of the user's other machines.

    If any target works, the notifications that are waiting for a retry are sent too.

    Returns:
        The error of each target by its name, or None if the test was sent.

    Raises:
        UsageError: No target is configured.
    """
    channels = [channel for channel, _ in _list_deliveries(peer, notifiers.load_states(peer), [])]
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
    notifiers.share_targets(peer)
    open_tasks = task_events.list_open_tasks(peer)
    has_chat = _read_chat(peer)
    mark = notification_scan.mark_scan_start(peer)
    states = notifiers.load_states(peer)
    events = list(task_events.list_notifications(peer))
    now_ms = peer.clock.wall_ms()
    due_ms = now_ms + notification_scan.SCAN_INTERVAL_MS
    channel_names = {telegram.CHAT_CHANNEL} if has_chat else set()
    for channel, notifications in _list_deliveries(peer, states, events):
        sent_keys = list_sent_keys(peer, channel)  # A channel forgets the keys that are left out.
        due = [
            entry
            for entry in notifications
            if entry.key in sent_keys
            or not is_left_to_coordinator(peer, states, entry, channel.state_key)
        ]
        retry_at_ms = deliver_notifications(peer, channel, due, retry_now=retry_now)
        due_ms = min(due_ms, retry_at_ms or due_ms)
        channel_names.add(channel.name)
    is_alone = bool(channel_names) and stalls.lacks_standby(peer)
    recipients = notifiers.publish_state(peer, lacks_standby=is_alone)
    flush_outbox(peer, recipients)
    is_busy = (
        (has_chat and _expects_commands(peer))
        or any(task.state not in ("needs_input", "review") for task in open_tasks)
        or any(state.lacks_standby for state in states.values())
        or peer.home[StandbyStore].list_active()
    )
    if channel_names and is_busy:
        due_ms = min(due_ms, now_ms + notification_scan.BUSY_SCAN_INTERVAL_MS)
    with peer.home.transaction(durable=False):
        peer.home.problems.resolve_all("notification", peer.clock.wall_ms(), keep=channel_names)
        notification_scan.record_scan(peer, mark, due_ms)


def _expects_commands(peer: LocalPeer) -> bool:
    """Return whether this machine has anything that a command in the chat could refer to."""
    return bool(get_authorization(peer).list_agents() or machine_commands.list_chat_tasks(peer))


def _read_chat(peer: LocalPeer) -> bool:
    """Read the bot in the settings, and return whether this machine does so.

    Of the user's machines that have the same bot, a steward's or else the first reads it.
    """
    bot = notifiers.read_bot(peer.settings)
    readers = [
        address for address, state in notifiers.load_states(peer).items() if state.bot == bot
    ]
    first = min([peer.address, *readers], key=lambda other: (not is_steward(peer, other), other))
    if bot is None or first != peer.address:
        return False
    telegram.process_chat(peer, bot)
    return True


def _list_deliveries(
    peer: LocalPeer, states: Mapping[str, NotifierState], events: list[Notification]
) -> list[tuple[Channel, list[Notification]]]:
    """Return each distinct channel with its notifications. Other machines' get only shared ones."""
    deliveries = {
        channel.state_key: (channel, events)
        for channel in list_url_channels(peer, peer.settings[NOTIFY].urls)
    }
    if bot := notifiers.read_bot(peer.settings):
        channel = telegram.build_channel(bot)
        deliveries[channel.state_key] = channel, telegram.add_chat_notifications(peer, events)
    shared_events = [event for event in events if event.is_shared]
    for address in sorted(states.keys() - {peer.address}):
        state = states[address]
        channels = list_url_channels(peer, " ".join(state.urls), peer.short_name(address))
        if state.bot:
            channels.append(telegram.build_channel(state.bot, peer.short_name(address)))
        for channel in channels:
            deliveries.setdefault(channel.state_key, (channel, shared_events))
    return [*deliveries.values()]
