"""Telegram, for the owner alone: what is typed in one chat is `peer do`, and answers come back.

Rules: only the private chat of the setting `telegram.chat` is heard, and nothing that is forwarded
there. Each text is done once, however often it is fetched. Results, reports, messages and what
needs a person are told once; twice where this is killed while it tells. Nothing is approved here:
that takes a steward's key. It is looked at when a worker begins, so at every tick.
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
from peer.tasks import queue
from peer.views.report import build_report, list_pending_actions
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import SomaError

LABEL = "telegram"
_NEXT_UPDATE_KEY = "telegram_next"
_SENT_KEYS_KEY = "telegram_told"  # in the home's state
_MAX_MESSAGE_CHARS = 2_000
_MAX_NOTIFICATIONS_PER_SYNC = 20  # it takes 4,096, and counts some characters twice
_HELP = """Write what is to be done, and an agent does it.
/report tells the last day
/show ID tells of a task
/reply ID TEXT answers a message
A yes is signed only where your key is."""


def sync_telegram(peer: Context) -> None:
    """Take what was typed, and say what is new; what goes wrong is tried again next time."""
    with lock.try_acquire(peer.folder, "telegram.lock") as mine:
        if not mine:
            return
        fault = ""
        try:
            _process_updates(peer)
            _send_notifications(peer)
        except HttpRequestError as error:
            fault = f"Telegram cannot be used: {error}"
        with peer.home.transaction(durable=False):
            if fault:
                mend = "see to telegram.token and telegram.chat in `peer config show`"
                peer.home.notices.open_or_update(LABEL, "warn", fault, mend, peer.clock.wall_ms())
            else:
                peer.home.notices.resolve(LABEL, peer.clock.wall_ms())


def _process_updates(peer: Context) -> None:
    updates = _call_bot_api(
        peer, "getUpdates", offset=peer.home.state.get_int(_NEXT_UPDATE_KEY)
    ).get("result")
    for update in updates if isinstance(updates, list) else ():
        match update:
            case {"update_id": int(number)}:
                text = _extract_owner_text(peer, update.get("message"))
                answer = text and _handle_text(peer, text, number)
                with peer.home.transaction():
                    peer.home.state.put(_NEXT_UPDATE_KEY, number + 1)
                _send_text(peer, answer)


def _extract_owner_text(peer: Context, message: object) -> str:
    """What the owner typed; empty for anything else. Groups have ids below 0."""
    match message:
        case {"forward_origin": _}:
            return ""
        case {"chat": {"id": int(chat)}, "text": str(text)} if chat > 0:
            return text if str(chat) == peer.settings.telegram.chat else ""
    return ""


def _handle_text(peer: Context, text: str, update_id: int) -> str:
    """Do what was typed; returns what to say to it."""
    try:
        match text.split(maxsplit=2):
            case ["/reply", to, said]:
                sent = send_reply(
                    peer,
                    to,
                    said,
                    in_transaction=lambda: peer.home.state.put(_NEXT_UPDATE_KEY, update_id + 1),
                )
                return "it waits for a steward's yes" if sent.state == "held" else "sent"
            case ["/report"]:
                return "\n".join(build_report(peer, 24).lines())
            case ["/show", id_]:
                return _format_task(peer.home.tasks.get(id_))
            case [word, *_] if word.startswith("/"):
                return _HELP
        task = queue.add_task(
            peer, text, key=f"{LABEL}:{update_id}", options=TaskOptions(labels=(LABEL,))
        )
    except SomaError as error:
        return str(error)
    return f"{task.id[:8]} " + (
        "waits for a steward's yes" if task.awaiting_approval else "will be done"
    )


def _send_notifications(peer: Context) -> None:
    news = dict(_list_notifications(peer))
    told = [
        key
        for key in canonical.decode(peer.home.state.get_bytes(_SENT_KEYS_KEY) or b"[]")
        if key in news
    ]
    for key in [key for key in news if key not in told][:_MAX_NOTIFICATIONS_PER_SYNC]:
        _send_text(peer, news[key])
        told.append(key)
        with peer.home.transaction():
            peer.home.state.put(_SENT_KEYS_KEY, canonical.encode(told))


def _list_notifications(peer: Context) -> Iterator[tuple[str, str]]:
    """What is to be told unless it was, each with what it is known by."""
    for need in list_pending_actions(peer):
        if need["level"] == "human":
            text = one_line(need["text"], 500)
            yield f"{need['key']} {text}", f"! {text}\n→ {one_line(need['mend'], 500)}"
    for task in reversed(peer.home.tasks.list_recent(peer.clock.wall_ms() - 7 * DAY_MS)):
        if task.state == "done" and not task.options.keeper:
            if task.method == "report":
                yield task.id, task.result or ""
            elif LABEL in task.options.labels:
                yield task.id, _format_task(task)
    rows = peer.home.messages.list_inbox(include_read=False, limit=1_000)
    for one in Mailbox(peer.home, peer.identity).to_messages(rows):
        if one.kind not in ("request", "escalation"):  # they are among the needs
            said = "\n(encrypted, so it stays at home)" if one.encrypted else _quote_text(one.text)
            yield one.id, f"{one.sender} writes (/reply {one.id[:8]} TEXT){said}"


def _format_task(task: Task) -> str:
    said = _quote_text(task.result or task.reason)
    return f"{task.id[:8]} {task.state}: {one_line(task.text, 80)}{said}"


def _quote_text(text: str) -> str:
    """What somebody else wrote, behind a margin; of very much the beginning."""
    lines = text.splitlines()
    rows = [line[at : at + 1_000] for line in lines for at in range(0, len(line) or 1, 1_000)]
    said = "".join(f"\n| {row}" for row in rows)
    return said if len(said) <= 3 * _MAX_MESSAGE_CHARS else f"{said[: 3 * _MAX_MESSAGE_CHARS]}…"


def _send_text(peer: Context, text: str) -> None:
    """In as many messages as it takes, of whole lines."""
    chat = peer.settings.telegram.chat
    plain = {"is_disabled": True}  # no link is fetched
    while text := text.strip():
        part = (
            text
            if len(text) <= _MAX_MESSAGE_CHARS
            else text[:_MAX_MESSAGE_CHARS].rsplit("\n", 1)[0]
        )
        _call_bot_api(peer, "sendMessage", chat_id=chat, text=part, link_preview_options=plain)
        text = text[len(part) :]


def _call_bot_api(peer: Context, method: str, **parameters: Any) -> dict[str, Any]:
    at = peer.settings.telegram
    return post_json(f"{at.url.rstrip('/')}/bot{read_secret(at.token)}/{method}", parameters, {})
