"""Run a scan: read the chats, then send what each channel has not received."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress

from peer.bus.mail.updates import flush_outbox
from peer.channels import notifier_exchange as notifiers
from peer.channels import scan as notification_scan
from peer.channels.bots.base import SendError
from peer.channels.delivery import Channel, deliver_notifications
from peer.channels.notification import ChatHooks, Notification
from peer.channels.quiet_hours import find_quiet_end_ms, read_quiet_hours
from peer.channels.scan import READ_LOCK, is_scan_due
from peer.channels.silence import has_dead_host
from peer.channels.state_keys import CHAT_LEASED_SINCE, NOTIFICATION_DUE_AT, NOTIFIER_STATE
from peer.channels.target_state import HANDOVER_MS, load_progress
from peer.channels.targets import list_channels, list_person_channels
from peer.channels.wire import NotifierState
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.config.settings import load_settings
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.news import list_notifications, open_agents
from peer.interfaces.chat.reading import read_chats
from peer.interfaces.chat.resumptions import add_resumptions
from peer.trust.members import is_own_machine
from soma_protocol.errors import UsageError

_MAX_CONSECUTIVE_SCANS = 3
_MAX_LINGER_MS = 40_000


def sync_notifications(peer: LocalPeer, *, retry_now: bool = False) -> None:
    """Process new chat messages and send pending notifications. Failures become problems.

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


def sync_until_idle(peer: LocalPeer) -> None:
    """Scan, and stay for the short waits of a retry or an open chat, since no tick may follow."""
    sync_notifications(peer)
    deadline_ms = peer.clock.monotonic_ms() + _MAX_LINGER_MS
    with lock.try_acquire(peer.folder, notification_scan.LINGER_LOCK) as is_locked:
        while is_locked:
            wait_ms = peer.home.state.get(NOTIFICATION_DUE_AT) - peer.clock.wall_ms()
            if not 0 < wait_ms <= deadline_ms - peer.clock.monotonic_ms():
                return
            sleep_ms(wait_ms)
            if peer.is_outdated():  # A target may have been removed.
                return
            sync_notifications(peer)


def send_test_notification(peer: LocalPeer) -> dict[str, str | None]:
    """Send a test to the targets of this machine and of the user's other machines.

    If any target works, the notifications that are waiting for a retry are sent too.

    Returns:
        The error of each target by its name, or None if the test was sent.

    Raises:
        UsageError: No target is configured.
    """
    test = f"This is a test. {peer.name} can notify you here."
    with ExitStack() as stack:
        errors = {channel.name: _try_send(channel, test) for channel in list_channels(peer, stack)}
    if not errors:
        raise UsageError(
            "no notification target is configured",
            "add one with `peer config set notify.urls URL`",
        )
    if None in errors.values():
        sync_notifications(peer, retry_now=True)
    return errors


def _try_send(channel: Channel, text: str) -> str | None:
    try:
        channel.send_text(text)
    except SendError as error:
        return str(error)
    return None


def _run_scan(peer: LocalPeer, retry_now: bool) -> None:
    notifiers.share_targets(peer)
    chat_subjects = read_chats(peer)
    mark = notification_scan.mark_scan_start(peer)
    activities = [hooks.assess_activity(peer) for hooks in list_hooks(ChatHooks)]
    with ExitStack() as stack:
        channels = [*list_channels(peer, stack), *list_person_channels(peer, stack)]
        times_ms = _serve_channels(peer, channels, retry_now) if channels else []
    is_alone = bool(channels) and any(each.lacks_standby for each in activities)
    flush_outbox(peer, notifiers.publish_state(peer, lacks_standby=is_alone))
    interval_ms = notification_scan.SCAN_INTERVAL_MS
    if channels and (any(each.may_stall for each in activities) or has_dead_host(peer)):
        interval_ms = notification_scan.BUSY_SCAN_INTERVAL_MS
    elif chat_subjects:
        interval_ms = notification_scan.CHAT_SCAN_INTERVAL_MS
    now_ms = peer.clock.wall_ms()
    subjects = chat_subjects | {channel.name for channel in channels}
    with peer.home.transaction(durable=False):
        peer.home.problems.resolve_all("notification", now_ms, keep=subjects)
        notification_scan.record_scan(peer, mark, min([now_ms + interval_ms, *times_ms]))


def _serve_channels(peer: LocalPeer, channels: Sequence[Channel], retry_now: bool) -> list[int]:
    """Send all that is due, and return the Unix times at which channels have more to do."""
    progress = {channel: load_progress(peer, channel.state_key) for channel in channels}
    times_ms = []
    since_ms = min(each.since_ms for each in progress.values())
    with ExitStack() as stack:
        listed = list_notifications(peer, open_agents(peer, stack), since_ms)
        stopped = {name for each in progress.values() for name in each.stopped}
        listed = add_resumptions(peer, listed, stopped)
        states = notifiers.load_states(peer)
        entries = _apply_quiet_hours(peer, states, listed)
        # A channel that fails may do so slowly.
        for channel in sorted(channels, key=lambda each: bool(progress[each].backoff.error)):
            selected = list(_select_for_channel(peer, states, channel, entries))
            times_ms.append(deliver_notifications(peer, channel, selected, retry_now=retry_now))
    return [*filter(None, times_ms)]


def _apply_quiet_hours(
    peer: LocalPeer, states: Mapping[str, NotifierState], entries: list[Notification]
) -> list[Notification]:
    now_ms = peer.clock.wall_ms()
    periods = [state.quiet_hours for address, state in states.items() if address != peer.address]
    periods.append(read_quiet_hours(peer.settings, now_ms))
    end_ms = find_quiet_end_ms([*filter(None, periods)], now_ms)
    return [
        entry._replace(held_until_ms=end_ms) if end_ms and not entry.is_urgent else entry
        for entry in entries
    ]


def _select_for_channel(
    peer: LocalPeer,
    states: Mapping[str, NotifierState],
    channel: Channel,
    entries: Sequence[Notification],
) -> Iterator[Notification]:
    """Yield this machine's news, and for its own target the news that others cannot send there."""
    target = channel.bot_key or channel.state_key
    progress = load_progress(peer, channel.state_key)
    serving = {address for address, state in states.items() if target in state.targets}
    is_shared = target in notifiers.identify_targets(*states.values())
    # A machine that has since been removed or restored has sent its messages at the time.
    former = {*peer.home.state.list_suffixes(NOTIFIER_STATE)} - states.keys()
    known_at_ms = progress.since_ms + HANDOVER_MS
    is_new = is_shared and peer.clock.wall_ms() < known_at_ms
    leased_since_ms = channel.service and peer.home.state.get(CHAT_LEASED_SINCE[channel.service])
    for entry in entries:
        if entry.person != channel.person:
            continue
        is_read_here = channel.is_own or (leased_since_ms and leased_since_ms <= entry.at_ms)
        if entry.is_chat_only and not (channel.service and is_read_here):
            continue
        missing = entry.senders - serving - (former if is_shared and entry.at_ms else set())
        if not entry.senders or entry.key in progress.sent:  # A key that is left out is forgotten.
            yield entry
        elif missing and channel.is_own:
            may_learn = is_new and all(is_own_machine(peer, address) for address in missing)
            yield entry._replace(held_until_ms=known_at_ms) if may_learn else entry


def send_due(peer: LocalPeer) -> None:
    """Send the due notifications, unless the service does. A tick must not wait for this."""
    # The holder of the lock scans too.
    if not is_scan_due(peer) or lock.is_held(peer.folder, READ_LOCK):
        return
    if peer.folder is not None:  # A target that the user has removed must not be used again.
        with suppress(UsageError):
            peer.settings = load_settings(peer.folder, os.environ)
    sync_notifications(peer)
