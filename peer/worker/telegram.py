"""Telegram, for the owner alone: what is typed in one chat is `peer do`, and answers come back.

Rules: only the private chat of the setting `telegram.chat` is heard, and nothing that is forwarded
there. Each text is done once, however often it is fetched. Results, reports, messages and what
needs a person are told once; twice where this is killed while it tells. Nothing is approved here:
that takes a steward's key. It is looked at when a worker begins, so at every tick.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from peer.api.report import report, waiting
from peer.core import lock
from peer.core.context import Context
from peer.core.rows import one_line
from peer.mail.inbox import Mailbox
from peer.mail.replies import reply
from peer.storage.task_options import Options
from peer.storage.tasks import Task
from peer.tasks import queue
from peer.worker.post import FaultError, called, secret
from protocol import DAY_MS, canonical
from protocol.errors import SomaError

LABEL = "telegram"
_NEXT, _TOLD = "telegram_next", "telegram_told"  # in the home's state
_CHARS, _AT_ONCE = 2_000, 20  # it takes 4,096, and counts some characters twice
_HELP = """Write what is to be done, and an agent does it.
/report tells the last day
/show ID tells of a task
/reply ID TEXT answers a message
A yes is signed only where your key is."""


def sync(peer: Context) -> None:
    """Take what was typed, and say what is new; what goes wrong is tried again next time."""
    with lock.held(peer.folder, "telegram.lock") as mine:
        if not mine:
            return
        fault = ""
        try:
            _hear(peer)
            _tell(peer)
        except FaultError as error:
            fault = f"Telegram cannot be used: {error}"
        with peer.home.transaction(durable=False):
            if fault:
                mend = "see to telegram.token and telegram.chat in `peer config show`"
                peer.home.concerns.renew(LABEL, "warn", fault, mend, peer.clock.wall_ms())
            else:
                peer.home.concerns.resolve(LABEL, peer.clock.wall_ms())


def _hear(peer: Context) -> None:
    updates = _call(peer, "getUpdates", offset=peer.home.state.number(_NEXT)).get("result")
    for update in updates if isinstance(updates, list) else ():
        match update:
            case {"update_id": int(number)}:
                text = _typed(peer, update.get("message"))
                answer = text and _take(peer, text, number)
                with peer.home.transaction():
                    peer.home.state.put(_NEXT, number + 1)
                _say(peer, answer)


def _typed(peer: Context, message: object) -> str:
    """What the owner typed; empty for anything else. Groups have ids below 0."""
    match message:
        case {"forward_origin": _}:
            return ""
        case {"chat": {"id": int(chat)}, "text": str(text)} if chat > 0:
            return text if str(chat) == peer.settings.telegram.chat else ""
    return ""


def _take(peer: Context, text: str, update: int) -> str:
    """Do what was typed; returns what to say to it."""
    try:
        match text.split(maxsplit=2):
            case ["/reply", to, said]:
                sent = reply(peer, to, said, along=lambda: peer.home.state.put(_NEXT, update + 1))
                return "it waits for a steward's yes" if sent.state == "held" else "sent"
            case ["/report"]:
                return "\n".join(report(peer, 24).lines())
            case ["/show", id_]:
                return _task(peer.home.tasks.get(id_))
            case [word, *_] if word.startswith("/"):
                return _HELP
        task = queue.add(peer, text, key=f"{LABEL}:{update}", options=Options(labels=(LABEL,)))
    except SomaError as error:
        return str(error)
    return f"{task.id[:8]} " + ("waits for a steward's yes" if task.held else "will be done")


def _tell(peer: Context) -> None:
    news = dict(_news(peer))
    told = [key for key in canonical.decode(peer.home.state.data(_TOLD) or b"[]") if key in news]
    for key in [key for key in news if key not in told][:_AT_ONCE]:
        _say(peer, news[key])
        told.append(key)
        with peer.home.transaction():
            peer.home.state.put(_TOLD, canonical.encode(told))


def _news(peer: Context) -> Iterator[tuple[str, str]]:
    """What is to be told unless it was, each with what it is known by."""
    for need in waiting(peer):
        if need["level"] == "human":
            text = one_line(need["text"], 500)
            yield f"{need['key']} {text}", f"! {text}\n→ {one_line(need['mend'], 500)}"
    for task in reversed(peer.home.tasks.lately(peer.clock.wall_ms() - 7 * DAY_MS)):
        if task.state == "done" and not task.options.keeper:
            if task.method == "report":
                yield task.id, task.result or ""
            elif LABEL in task.options.labels:
                yield task.id, _task(task)
    rows = peer.home.messages.inbox(everything=False, newest=1_000)
    for one in Mailbox(peer.home, peer.identity).messages(rows):
        if one.kind not in ("request", "escalation"):  # they are among the needs
            said = "\n(encrypted, so it stays at home)" if one.encrypted else _quoted(one.text)
            yield one.id, f"{one.sender} writes (/reply {one.id[:8]} TEXT){said}"


def _task(task: Task) -> str:
    said = _quoted(task.result or task.why)
    return f"{task.id[:8]} {task.state}: {one_line(task.text, 80)}{said}"


def _quoted(text: str) -> str:
    """What somebody else wrote, behind a margin; of very much the beginning."""
    lines = text.splitlines()
    rows = [line[at : at + 1_000] for line in lines for at in range(0, len(line) or 1, 1_000)]
    said = "".join(f"\n| {row}" for row in rows)
    return said if len(said) <= 3 * _CHARS else f"{said[: 3 * _CHARS]}…"


def _say(peer: Context, text: str) -> None:
    """In as many messages as it takes, of whole lines."""
    chat, plain = peer.settings.telegram.chat, {"is_disabled": True}  # no link is fetched
    while text := text.strip():
        part = text if len(text) <= _CHARS else text[:_CHARS].rsplit("\n", 1)[0]
        _call(peer, "sendMessage", chat_id=chat, text=part, link_preview_options=plain)
        text = text[len(part) :]


def _call(peer: Context, method: str, **said: Any) -> dict[str, Any]:
    at = peer.settings.telegram
    return called(f"{at.url.rstrip('/')}/bot{secret(at.token)}/{method}", said, {})
