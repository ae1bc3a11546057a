"""A Telegram bot through which the user submits tasks and receives results.

Only the private chat in the setting `telegram.chat` is accepted, and forwarded messages are
ignored. Plain text is handled like `peer do`, and is idempotent however often it is fetched.
Results, reports, messages and requests for attention are sent once, or twice if the process is
killed while sending. Nothing can be approved here, because that needs a steward's key.

Telegram is polled whenever a worker starts, and therefore at every tick.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from peer.core import lock
from peer.core.context import Context
from peer.core.http import HttpRequestError, post_json, read_secret
from peer.core.text import one_line
from peer.mail.mailbox import Mailbox
from peer.mail.replies import send_reply
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import submit
from peer.views.report import build_report, list_pending_actions
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import SomaError

LABEL = "telegram"
_NEXT_UPDATE_KEY = "telegram_next"
_SENT_KEYS_KEY = "telegram_told"  # The keys of the notifications that have been sent.
_MAX_MESSAGE_CHARS = 2_000  # Telegram allows 4,096, but counts some characters twice.
_MAX_NOTIFICATIONS_PER_SYNC = 20
_HELP = """Send any text to run it as a task.
/report summarizes the last 24 hours
/show ID shows a task
/reply ID TEXT replies to a message
Approvals must be signed on the machine that has your steward key."""


def sync_telegram(peer: Context) -> None:
    """Process new Telegram messages and send pending notifications; retry errors next time."""
    with lock.try_acquire(peer.folder, "telegram.lock") as is_locked:
        if not is_locked:
            return
        problem = ""
        try:
            _process_updates(peer)
            _send_notifications(peer)
        except HttpRequestError as error:
            problem = f"cannot use Telegram: {error}"
        with peer.home.transaction(durable=False):
            if problem:
                remedy = "check telegram.token and telegram.chat with `peer config show`"
                peer.home.notices.open_or_update(
                    LABEL, "warn", problem, remedy, peer.clock.wall_ms()
                )
            else:
                peer.home.notices.resolve(LABEL, peer.clock.wall_ms())


def _process_updates(peer: Context) -> None:
    updates = _call_bot_api(
        peer, "getUpdates", offset=peer.home.state.get_int(_NEXT_UPDATE_KEY)
    ).get("result")
    for update in updates if isinstance(updates, list) else ():
        match update:
            case {"update_id": int(update_id)}:
                text = _extract_owner_text(peer, update.get("message"))
                answer = text and _handle_text(peer, text, update_id)
                with peer.home.transaction():
                    peer.home.state.put(_NEXT_UPDATE_KEY, update_id + 1)
                _send_text(peer, answer)


def _extract_owner_text(peer: Context, message: object) -> str:
    """Return the text if the user typed it in the configured private chat, otherwise ""."""
    match message:
        case {"forward_origin": _}:
            return ""
        # Groups have negative IDs.
        case {"chat": {"id": int(chat)}, "text": str(text)} if chat > 0:
            return text if str(chat) == peer.settings.telegram.chat else ""
    return ""


def _handle_text(peer: Context, text: str, update_id: int) -> str:
    """Run a bot command or add a task, and return the reply for the chat."""
    try:
        match text.split(maxsplit=2):
            case ["/reply", message_id, reply_text]:
                sent = send_reply(
                    peer,
                    message_id,
                    reply_text,
                    in_transaction=lambda: peer.home.state.put(_NEXT_UPDATE_KEY, update_id + 1),
                )
                return (
                    "the reply is waiting for a steward's approval"
                    if sent.state == "held"
                    else "sent"
                )
            case ["/report"]:
                return "\n".join(build_report(peer, 24).lines())
            case ["/show", task_id]:
                return _format_task(peer.home.tasks.get(task_id))
            case [word, *_] if word.startswith("/"):
                return _HELP
        task = submit.add_task(
            peer, text, key=f"{LABEL}:{update_id}", options=TaskOptions(labels=(LABEL,))
        )
    except SomaError as error:
        return str(error)
    return f"task {task.id[:8]} " + (
        "is waiting for a steward's approval" if task.awaiting_approval else "is queued"
    )


def _send_notifications(peer: Context) -> None:
    notifications = dict(_list_notifications(peer))
    sent_keys = [
        key
        for key in canonical.decode(peer.home.state.get_bytes(_SENT_KEYS_KEY) or b"[]")
        if key in notifications
    ]
    for key in [key for key in notifications if key not in sent_keys][:_MAX_NOTIFICATIONS_PER_SYNC]:
        _send_text(peer, notifications[key])
        sent_keys.append(key)
        with peer.home.transaction():
            peer.home.state.put(_SENT_KEYS_KEY, canonical.encode(sent_keys))


def _list_notifications(peer: Context) -> Iterator[tuple[str, str]]:
    """Yield a deduplication key and a text for everything that the user should be notified of."""
    for action in list_pending_actions(peer):
        if action.level == "human":
            text = one_line(action.text, 500)
            yield f"{action.key} {text}", f"! {text}\n→ {one_line(action.remedy, 500)}"
    for task in reversed(peer.home.tasks.list_recent(peer.clock.wall_ms() - 7 * DAY_MS)):
        if task.state == "done" and not task.options.coordinator:
            if task.method == "report":
                yield task.id, task.result or ""
            elif LABEL in task.options.labels:
                yield task.id, _format_task(task)
    rows = peer.home.messages.list_inbox(include_read=False, limit=1_000)
    for message in Mailbox(peer.home, peer.identity).to_messages(rows):
        # These are already listed as pending actions.
        if message.kind not in ("request", "escalation"):
            body = (
                "\n(encrypted, so it is not sent to Telegram)"
                if message.encrypted
                else _quote_text(message.text)
            )
            yield message.id, f"Message from {message.sender} (/reply {message.id[:8]} TEXT){body}"


def _format_task(task: Task) -> str:
    outcome = _quote_text(task.result or task.reason)
    return f"{task.id[:8]} {task.state}: {one_line(task.text, 80)}{outcome}"


def _quote_text(text: str) -> str:
    """Prefix each line of untrusted text with `|`, and truncate very long text."""
    lines = text.splitlines()
    rows = [
        line[offset : offset + 1_000]
        for line in lines
        for offset in range(0, len(line) or 1, 1_000)
    ]
    quoted = "".join(f"\n| {row}" for row in rows)
    return (
        quoted if len(quoted) <= 3 * _MAX_MESSAGE_CHARS else f"{quoted[: 3 * _MAX_MESSAGE_CHARS]}…"
    )


def _send_text(peer: Context, text: str) -> None:
    """Send a text to the chat, split at line breaks into as many messages as necessary."""
    chat = peer.settings.telegram.chat
    no_preview = {"is_disabled": True}  # Telegram must not fetch links.
    while text := text.strip():
        part = (
            text
            if len(text) <= _MAX_MESSAGE_CHARS
            else text[:_MAX_MESSAGE_CHARS].rsplit("\n", 1)[0]
        )
        _call_bot_api(peer, "sendMessage", chat_id=chat, text=part, link_preview_options=no_preview)
        text = text[len(part) :]


def _call_bot_api(peer: Context, method: str, **parameters: Any) -> dict[str, Any]:
    settings = peer.settings.telegram
    return post_json(
        f"{settings.url.rstrip('/')}/bot{read_secret(settings.token)}/{method}", parameters, {}
    )
