"""Read a chat: handle each new event, send the drafts to their agents, and send the replies.

An event's cursor is stored with its effect and its reply, or after an effect that can safely be
repeated. An event that fails is answered and passed. Replies wait in the home while the service is
down, and a kill repeats at most one part of one. Each invited person has a `Chat` of their own.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial

from peer.bus.health.crash_log import log_crash
from peer.channels.bots.accounts import open_bot
from peer.channels.bots.base import Event, SendError
from peer.channels.delivery import end_backoff, open_detector
from peer.channels.election import Duty, list_duties
from peer.channels.formatting import format_reply
from peer.channels.notifier_exchange import identify_target
from peer.channels.progress import Chat, Outcome
from peer.channels.read_marks import mark_delivered_read
from peer.channels.scan import READ_LOCK
from peer.channels.state_keys import CHAT_LEASED_SINCE, TELEGRAM_NEXT_UPDATE
from peer.channels.wire import BotAccount, Service
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage.state_keys import RESTORED_AT
from peer.interfaces.chat.buttons import handle_press
from peer.interfaces.chat.commands import handle_message
from peer.interfaces.chat.drafts import send_draft
from peer.interfaces.chat.invitations import accept_code
from peer.interfaces.chat.lease import LeaseKeeper
from peer.interfaces.conversation import SENT
from peer.trust.people import list_joined
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError

MIN_BACKOFF_MS = 2_000
MAX_BACKOFF_MS = 60_000
_RETRY_INTERVAL_MS = 5_000  # For drafts and replies.
_ELECTION_INTERVAL_MS = 10_000
_OLD_PAGE_EVENTS = 100
_MAX_PAGES = 100
_LONG_PAGE_EVENTS = 50  # More may follow. A service returns 100, of which some may be joined.


def read_chats(peer: LocalPeer) -> set[str]:
    """Read this machine's chats once, unless another thread or process reads them.

    Returns:
        For each of the chats, the subject of the problem that reports its failure.
    """
    duties = list_duties(peer)
    _forget_lost_leases(peer, duties)
    for duty in duties:
        with lock.try_acquire(peer.folder, READ_LOCK) as is_locked:
            if not is_locked:
                break
            try:
                with open_bot(duty.account) as bot:
                    _run_round(Chat(peer, bot), duty)
            except SendError as error:
                _report_state(peer, duty.account, error)
    return {_get_subject(duty.account) for duty in duties}


def _forget_lost_leases(peer: LocalPeer, duties: list[Duty]) -> None:
    """Stop standing in at the bots that were removed, or paired with this machine."""
    leased = {*peer.home.state.list_suffixes(CHAT_LEASED_SINCE)}
    for service in leased - {duty.account.service for duty in duties if duty.reader}:
        with peer.home.transaction():
            peer.home.state.delete(CHAT_LEASED_SINCE[service])


def keep_reading(peer: LocalPeer, service: Service) -> Generator[Callable[[], None]]:
    """Handle a service's events as they arrive, and yield each wait. Requires `READ_LOCK`."""
    backoff_ms = 0
    while True:
        duty = next((each for each in list_duties(peer) if each.account.service == service), None)
        if duty is None:
            yield partial(sleep_ms, _ELECTION_INTERVAL_MS)
            continue
        try:
            # The connection ends with the reading, since it would collect another reader's presses.
            with open_bot(duty.account) as bot:
                chat = Chat(peer, bot)
                while (is_current := duty in list_duties(peer)) and _run_round(chat, duty):
                    backoff_ms = 0
                    progress = chat.load()
                    if progress.replies or any(draft.agent for draft in progress.drafts):
                        yield partial(sleep_ms, _RETRY_INTERVAL_MS)
                    else:
                        yield partial(bot.wait, progress.cursor)
            if is_current:
                yield partial(sleep_ms, _ELECTION_INTERVAL_MS)
        except SendError as error:
            _report_state(peer, duty.account, error)
            backoff_ms = min(2 * backoff_ms or MIN_BACKOFF_MS, MAX_BACKOFF_MS)
            yield partial(sleep_ms, max(backoff_ms, min(error.retry_after_ms, HOUR_MS)))


def _run_round(chat: Chat, duty: Duty) -> bool:
    """Do all that is due, and return whether this machine is the reader.

    Raises:
        SendError: The events cannot be fetched.
    """
    lease = LeaseKeeper(chat, duty)
    if lease.review() and not (duty.reader or _skip_events_before_restore(chat)):
        return True
    for _ in range(_MAX_PAGES):  # Anyone can write to a bot, and the next round may be a tick away.
        if not (lease.may_read and _handle_page(chat, lease)):
            break
    # A "stop" among these events has discarded the messages before it, which never start a turn.
    chats = [chat, *_open_people(chat).values()]
    for each in chats:
        _send_drafts(each)
    lease.finish()
    for each in chats:
        _try_replies(each)
    return lease.may_read


def _open_people(chat: Chat) -> dict[str, Chat]:
    """Let the bot read the present people, and return their chats by the service's user ID."""
    people = list_joined(chat.peer, chat.bot.account.service)
    chat.bot.people = {person.user: person.start for person in people}
    return {person.user: chat.open_for(person) for person in people}


def _handle_page(chat: Chat, lease: LeaseKeeper) -> bool:
    """Handle the next events of all of a bot's chats, and return whether more may follow."""
    chats = _open_people(chat) | {"": chat}
    events = _receive_events(chat)
    for event in filter(lambda each: each.has_content or each is events[-1], events):
        outcome, has_joined = Outcome(chats[event.user], **lease.list_changes(event)), False
        if event.invitation:
            has_joined = accept_code(chat, event.invitation, outcome)
        else:
            _handle_event(chats[event.user], event, outcome)
        if event.has_content and not lease.review():
            return False
        if has_joined:
            return True  # The newcomer's further messages were read as a stranger's.
    if any(event.has_content for event in events) and not events[-1].has_content:
        lease.confirm_page()
    return len(events) >= _LONG_PAGE_EVENTS


def _try_replies(chat: Chat) -> None:
    if 0 < chat.load().retry_at_ms - chat.peer.clock.wall_ms() <= HOUR_MS:
        return
    failure = None
    try:
        _send_replies(chat)
    except SendError as error:  # Commands still work, so reading must not back off.
        if error.retry_after_ms:
            chat.save(retry_at_ms=chat.peer.clock.wall_ms() + min(error.retry_after_ms, HOUR_MS))
        failure = error
    if not chat.person:  # The channel of a person's notifications reports that it is unreachable.
        _report_state(chat.peer, chat.bot.account, failure)


def _skip_events_before_restore(chat: Chat) -> bool:
    """Pass over the events that the old machine may have handled, and return whether that is done.

    A restored cursor is old, so they would become new requests, which are not in doubt (BACKUP-8).
    """
    restored_at = chat.peer.home.state.get(RESTORED_AT)
    if restored_at <= chat.load().restored_at:
        return True
    chat.bot.require_latest_pairing()  # Otherwise the notice would ask for messages in vain.
    people = _open_people(chat).values()
    if restored_at > chat.bot.account.paired_at:  # A later pairing passes over them itself.
        for _ in range(_MAX_PAGES):
            if events := chat.bot.receive(chat.load().cursor):
                chat.save(cursor=events[-1].cursor)
            if len(events) < _LONG_PAGE_EVENTS:
                break
        else:
            return False
    elif not chat.load().cursor:  # The backup did not have this chat.
        chat.save(restored_at=restored_at)
        return True
    notice = "Restored from a backup. Send any message again that is still unanswered."
    for each in (*people, chat):
        each.save(format_reply(notice), restored_at=restored_at, drafts=[])
    return True


def _receive_events(chat: Chat) -> list[Event]:
    """Return the next events, without the content of the last page that version 0.5 handled.

    Its position is no cursor, because Telegram restarts its numbers after a week without updates.
    """
    end = chat.peer.home.state.get(TELEGRAM_NEXT_UPDATE)
    handled = {*map(chat.bot.identify_event, range(max(end - _OLD_PAGE_EVENTS, 0), end))}
    events = chat.bot.receive(chat.load().cursor)
    return [Event(event.id, event.cursor) if event.id in handled else event for event in events]


def _handle_event(chat: Chat, event: Event, outcome: Outcome) -> None:
    is_spent = False  # After a failure, the user can press again.
    with _answer_failure(chat, outcome):
        if event.has_content and not chat.person:
            mark_delivered_read(chat.peer, identify_target(chat.bot.account))
        if event.refusal:
            outcome.commit(format_reply(event.refusal))
        elif event.button_data:
            is_spent = handle_press(chat, event.button_data, outcome)
        elif event.text.strip() or event.files:
            handle_message(chat, event, outcome)
        else:
            outcome.commit()
    if event.button_data:
        chat.bot.acknowledge(event, remove_buttons=is_spent)


def _send_drafts(chat: Chat) -> None:
    for draft in chat.load().drafts:
        outcome = Outcome(chat, drafts=[each for each in chat.load().drafts if each.id != draft.id])
        with _answer_failure(chat, outcome):
            send_draft(chat, draft, outcome)


@contextmanager
def _answer_failure(chat: Chat, outcome: Outcome) -> Iterator[None]:
    """Commit a step that fails with the reason as its reply, so that it blocks no other."""
    try:
        with log_crash(chat.peer, "handling of a chat message"):
            try:
                yield
            except SomaError as error:
                outcome.commit(format_reply(f"Not done: {error}"))
    except Exception as error:  # noqa: BLE001 - One bad event must not block a later "stop".
        problem = f"That failed with {type(error).__name__}, and may be partly done"
        outcome.commit(format_reply(f"{problem}. The log on {chat.peer.name} has the details."))


def _send_replies(chat: Chat) -> None:
    while (progress := chat.load()).replies:
        reply, *later = progress.replies
        if (text := open_detector(chat.peer).mask(reply.text)) != reply.text:
            reply = reply._replace(text=text, spans=())
        parts = chat.bot.split(reply)
        for index in range(progress.sent_part_count, len(parts)):
            try:
                chat.bot.send_part(parts[index])
            except SendError as error:
                if error.is_permanent:
                    chat.save(replies=later, sent_part_count=0)
                raise
            if index + 1 < len(parts):
                chat.save(sent_part_count=index + 1)
        chat.save(replies=later, sent_part_count=0)
        if not chat.person:
            end_backoff(chat.peer, identify_target(chat.bot.account))
        if reply.text == SENT and not later:
            chat.bot.show_typing()


def _get_subject(account: BotAccount) -> str:
    return f"{account.service}-chat"


def _report_state(peer: LocalPeer, account: BotAccount, error: SendError | None) -> None:
    now_ms, subject = peer.clock.wall_ms(), _get_subject(account)
    with peer.home.transaction(durable=False):
        if error is None:
            peer.home.problems.resolve("notification", now_ms, subject)
            return
        problem = f"cannot use {account.label}: {error.problem}"
        remedy = error.remedy or f"check {account.service}.token with `peer config show`"
        peer.home.problems.open_or_update("notification", "warn", problem, remedy, now_ms, subject)
