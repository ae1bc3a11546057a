"""Run a scan: read the Telegram chat, then send what each channel has not received."""

from __future__ import annotations

from collections.abc import Mapping

from peer.bus.mail.updates import flush_outbox
from peer.extensions.chat import notifier_exchange as notifiers
from peer.extensions.chat import scan as notification_scan
from peer.extensions.chat import telegram
from peer.extensions.chat.bots.base import SendError
from peer.extensions.chat.delivery import (
    Channel,
    deliver_notifications,
    list_sent_keys,
)
from peer.extensions.chat.settings import NOTIFY
from peer.extensions.chat.targets import list_url_channels
from peer.extensions.chat.wire import NotifierState, TelegramBot
from peer.home import lock
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat import ChatHooks, Notification, build_item_notification
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.kinds import REMOTE_KIND, load_kind
from peer.trust.approvals.store import ApprovalStore
from peer.trust.members import is_steward
from soma_protocol.errors import UsageError

_MAX_CONSECUTIVE_SCANS = 3


def sync_notifications(peer: LocalPeer, *, retry_now: bool = False) -> None:
    """Process new Telegram messages and send pending notifications. Failures become problems.

    Args:
        peer: The local peer.
        retry_now: Whether to retry failed channels before their backoff has ended.
    """
    for _ in range(_MAX_CONSECUTIVE_SCANS):
        with lock.try_acquire(peer.folder, notification_scan.SCAN_LOCK) as is_locked:
            if not is_locked:
                return
            _run_scan(peer, retry_now)
        # Another process may have had news meanwhile, and found the lock taken.
        if not notification_scan.is_scan_due(peer):
            return


def list_notifications(peer: LocalPeer) -> list[Notification]:
    """Return a notification for each item that only the user can resolve, and the extensions'."""
    # In a summarized list, items would disappear and return, and so be notified twice.
    items = list_action_items(peer, summarize=False)
    notifications = [build_item_notification(item) for item in items if item.severity == "critical"]
    notifications = _assign_approvals(peer, notifications)
    for hooks in list_hooks(ChatHooks):
        notifications = hooks.revise_notifications(peer, notifications)
    return notifications


def _assign_approvals(peer: LocalPeer, notifications: list[Notification]) -> list[Notification]:
    """Let the host of a shared request report it to all targets that it serves (ASK-21)."""
    rows = {row.id: row for row in peer.home[ApprovalStore].list_open("user")}
    assigned = []
    for entry in notifications:
        row = rows.get(entry.item.subject) if entry.item and entry.item.kind == "approval" else None
        if row is None:
            assigned.append(entry)
        elif row.kind == REMOTE_KIND:
            host = peer.full_address(row.details["host"])
            assigned.append(entry._replace(senders=frozenset([host])))
        else:
            assigned.append(entry._replace(is_shared=load_kind(peer, row.kind).is_shared))
    return assigned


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
    has_chat = _read_chat(peer)
    mark = notification_scan.mark_scan_start(peer)
    activities = [hooks.assess_activity(peer) for hooks in list_hooks(ChatHooks)]
    states = notifiers.load_states(peer)
    events = list_notifications(peer)
    now_ms = peer.clock.wall_ms()
    due_ms = now_ms + notification_scan.SCAN_INTERVAL_MS
    if has_chat:
        due_ms = now_ms + notification_scan.CHAT_SCAN_INTERVAL_MS
    channel_names = {telegram.CHAT_CHANNEL} if has_chat else set()
    for channel, notifications in _list_deliveries(peer, states, events):
        sent_keys = list_sent_keys(peer, channel)  # A channel forgets the keys that are left out.
        serving = {each for each, state in states.items() if channel.state_key in state.targets}
        due = [
            entry
            for entry in notifications
            if entry.key in sent_keys or not (entry.senders and entry.senders <= serving)
        ]
        retry_at_ms = deliver_notifications(peer, channel, due, retry_now=retry_now)
        due_ms = min(due_ms, retry_at_ms or due_ms)
        channel_names.add(channel.name)
    is_alone = bool(channel_names) and any(each.lacks_standby for each in activities)
    recipients = notifiers.publish_state(peer, lacks_standby=is_alone)
    flush_outbox(peer, recipients)
    if channel_names and any(each.may_stall for each in activities):
        due_ms = min(due_ms, now_ms + notification_scan.BUSY_SCAN_INTERVAL_MS)
    with peer.home.transaction(durable=False):
        peer.home.problems.resolve_all("notification", peer.clock.wall_ms(), keep=channel_names)
        notification_scan.record_scan(peer, mark, due_ms)


def find_bot_to_read(peer: LocalPeer) -> TelegramBot | None:
    """Return the bot in the settings, unless another machine reads it.

    Of the user's machines that have the same bot, a steward's or else the first reads it.
    """
    bot = notifiers.read_bot(peer.settings)
    readers = [
        address for address, state in notifiers.load_states(peer).items() if state.bot == bot
    ]
    first = min([peer.address, *readers], key=lambda other: (not is_steward(peer, other), other))
    return bot if first == peer.address else None


def _read_chat(peer: LocalPeer) -> bool:
    """Read the bot unless another thread or process does, and return whether this machine must."""
    bot = find_bot_to_read(peer)
    if bot is not None:
        with lock.try_acquire(peer.folder, notification_scan.READ_LOCK) as is_locked:
            if is_locked:
                telegram.process_chat(peer, bot)
    return bot is not None


def _list_deliveries(
    peer: LocalPeer, states: Mapping[str, NotifierState], events: list[Notification]
) -> list[tuple[Channel, list[Notification]]]:
    """Return each distinct channel with its notifications. Other machines' get only shared ones."""
    common = [event for event in events if not event.is_chat_only]
    deliveries = {
        channel.state_key: (channel, common)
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
