"""Carry orders and questions about tasks between the machines of one user (ORDER-1 to ORDER-4).

The sender stores one `control`, for one machine, and a repeated command waits for that same
one. The receiver's tick applies it in the same transaction that marks it as applied, and
replies once it is in effect. A kill at any point therefore neither loses nor repeats an order.

`show`, `log` and `diff` travel the same way. Their reply has the output as an attachment.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from peer.agents.board_rows import RequestSummary
from peer.agents.requests.kinds import Reading, Selection, WorkKind
from peer.bus.mail.attachments import (
    AttachmentSource,
    join_attachments,
    register_attachments,
    store_attachments,
)
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message
from peer.home.caller import RUN_VARIABLES, Caller, get_turn_path
from peer.home.extension_points import list_hooks
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.sanitize import sanitize_text
from peer.home.storage import state_keys
from peer.home.storage.database import Store
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import one_line
from peer.trust.governance.escalations import compose_automatic
from peer.trust.policy import is_from_own_machine, list_own_machines
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    ShareError,
    SomaError,
    UsageError,
)
from soma_protocol.messages import Attachment, Control, ControlResult, Item, build_item, item_id
from soma_protocol.records import replace

MAX_READING_BYTES = 4 << 20  # As JSON, with both the text and the document.
PARTS = ("show", "log", "diff")
_MAX_SCANNED_ITEMS = 100
_NEW, _APPLIED = "new", "applied"


class Exchange(NamedTuple):
    """A `control` that this machine has sent, with the name of its recipient and any reply."""

    message: StoredMessage
    order: Control
    machine: str
    reply: Item | None

    @property
    def result(self) -> ControlResult | None:
        """The body of the reply."""
        body = self.reply.body if self.reply else None
        return body if isinstance(body, ControlResult) else None

    @property
    def is_pending(self) -> bool:
        """Whether a reply may still come."""
        return self.reply is None and self.message.state not in ("dropped", "expired", "cancelled")


class _ExchangeStore(Store):
    def list_latest_ids(self, thread: str) -> list[str]:
        sql = "SELECT id FROM item WHERE thread = ? AND thread <> id ORDER BY row_id DESC LIMIT ?"
        return [str(row[0]) for row in self._db.read(sql, thread, _MAX_SCANNED_ITEMS)]


def list_exchanges(peer: LocalPeer, thread: str) -> list[Exchange]:
    """Return the latest orders that this machine has sent in a thread, oldest first."""
    messages = peer.home.messages.get_many(peer.home[_ExchangeStore].list_latest_ids(thread))
    items = [
        (message, load_stored_item(message.data, understood=True))
        for message in sorted(messages.values(), key=lambda message: message.row_id)
        if message.understood and message.has_content
    ]
    replies = {
        (item.head.re, item.head.author): item
        for _, item in items
        if isinstance(item.body, ControlResult)
    }
    return [
        Exchange(
            message,
            item.body,
            peer.short_name(message.audience),
            replies.get((message.id, message.audience)),
        )
        for message, item in items
        if message.is_local and isinstance(item.body, Control)
    ]


def choose_machine(viewer: LocalPeer, row: RequestSummary, action: str) -> str:
    """Return the other machine that gets an order or a question about some work, or "".

    A coordinator of the same user acts for the holder, which may sleep. A result is the holder's
    affair, though, because only that knows whether it is merged.
    """
    machines = [viewer.name, *list_own_machines(viewer)]
    if row.kind == "request" or row.version is None or row.holder not in machines[1:]:
        return ""
    names = [row.holder]
    if row.coordinator in machines and action != "reject":
        has_result = row.needs in ("review", "merge") or row.state == "done"
        names.insert(len(names) if has_result else 0, row.coordinator)
    name = next((name for name in names if not viewer.home.neighbours.is_silent(name)), names[0])
    return "" if name == viewer.name else name


def get_thread(order: Control) -> str:
    """Return the thread of a `control`. Each question has its own, apart from the orders."""
    if order.action not in PARTS:
        return order.request or ""
    return item_id(canonical.encode(wire.dump(order)))


def send_control(viewer: LocalPeer, machine: str, order: Control) -> str:
    """Send an order or a question to another machine unless it is under way, and return its id.

    Raises:
        HumanNeededError: The caller is a turn or a task, which reaches only its own work.
        UsageError: It is a question, and the network is not encrypted.
    """
    if viewer.caller.task or get_turn_path() or any(map(os.environ.get, RUN_VARIABLES)):
        raise HumanNeededError(f"only the user can reach the tasks of {machine}")
    if order.action in PARTS and not viewer.is_encrypted:
        raise UsageError(
            "this network is not encrypted, so a task's details stay on its machine",
            f"run this on {machine}",
        )
    thread = get_thread(order)
    exchanges = list_exchanges(viewer, thread)
    for last in exchanges[-1:]:
        # A reply can be lost. Only a note would have its effect twice if it were sent again.
        is_recent = viewer.clock.wall_ms() - last.message.stored_at < DAY_MS
        is_awaited = order.action == "tell" or (is_recent and last.machine == machine)
        if last.order == order and last.is_pending and is_awaited:
            return last.message.id
    outdated = [each.reply.id for each in exchanges if each.reply][:-1]
    release = partial(viewer.home.attachments.release, outdated)
    sent = send_items(viewer, [machine], [order], thread=thread, priority=1, in_transaction=release)
    return sent.ids[0]


def build_error(refusal: ControlResult) -> SomaError:
    """Return the error that a holder has reported."""
    error = SomaError(sanitize_text(refusal.text))
    error.exit_code = refusal.exit_code or error.exit_code
    return error


def find_answered(viewer: LocalPeer, question: Control) -> Exchange | None:
    """Return the latest time that this machine has asked a question and got a reply, or None."""
    exchanges = list_exchanges(viewer, get_thread(question))
    return next((each for each in reversed(exchanges) if each.reply), None)


def load_reading(viewer: LocalPeer, exchange: Exchange) -> Reading:
    """Return the untrusted output in the reply to a question, or raise the holder's error."""
    assert exchange.reply
    assert exchange.result
    if not exchange.result.is_applied:
        raise build_error(exchange.result)
    try:
        data = join_attachments(viewer, exchange.reply.head.attachments)
        lines, document, warnings = json.loads(data)
        return Reading([*map(str, lines)], dict(document), [*map(str, warnings)])
    except (ValueError, TypeError) as error:
        raise SomaError(f"the reply of {exchange.machine} is invalid", "try again") from error


def describe_orders(viewer: LocalPeer, row: RequestSummary) -> RequestSummary:
    """Return a row with the orders that await their confirmation, or with a recent refusal."""
    exchanges = list_exchanges(viewer, row.id)
    last = {each.order.action: each for each in exchanges}
    pending = [each for each in last.values() if each.is_pending]
    texts = [
        f"“{each.order.action}” is pending until {each.machine} confirms it" for each in pending
    ]
    for each in exchanges[-1:]:
        is_recent = viewer.clock.wall_ms() - each.message.stored_at < DAY_MS
        if each.result and not each.result.is_applied and is_recent:
            texts.append(f"“{each.order.action}” was refused: {each.result.text}")
    is_cancelling = row.state != "cancelled" and "cancel" in last and last["cancel"].is_pending
    return replace(
        row,
        reason="; ".join(filter(None, [*texts, row.reason])),
        is_cancelling=row.is_cancelling or is_cancelling,
    )


def receive_control(host: LocalPeer, item: Item) -> str | None:
    """Note a `control` for `answer_controls` inside a transaction, or return why it is refused."""
    if not is_from_own_machine(host, host.home.messages.get(item.id)):
        return f"message {item.id[:8]} is refused: only your own machines can control your tasks"
    host.home.state.put(state_keys.RECEIVED_CONTROL[item.id], _NEW)
    return None


def answer_controls(host: LocalPeer) -> None:
    """Apply the received orders in their order, and reply to those that have had their effect."""
    for message, order in _list_received(host):
        key = state_keys.RECEIVED_CONTROL[message.id]
        outcome = call_safely(_obey, host, message, order)
        if isinstance(outcome, ShareError):
            raise outcome
        if isinstance(outcome, Exception):
            if host.home.state.get(key) == _APPLIED and not isinstance(outcome, NotFoundError):
                continue  # The order stands, and a later tick confirms it.
            text = one_line(str(outcome), limits.line_chars_max)
            code = getattr(outcome, "exit_code", None)
            outcome = ControlResult(is_applied=False, text=text, exit_code=code), ()
        result, files = outcome
        if result is not None:
            head = compose_automatic(host, result, attachments=files).head
            reply = build_item(replace(head, re=message.id, thread=message.thread), result)
            with host.home.transaction():
                host.home.state.delete(key)
                host.home.sent.add([reply], message.author, host.clock.wall_ms())
                register_attachments(host, [reply])


def _list_received(host: LocalPeer) -> Iterator[tuple[StoredMessage, Control]]:
    ids = host.home.state.list_suffixes(state_keys.RECEIVED_CONTROL)
    messages = {each: find_message(host, each) for each in ids}
    for lost_id in [each for each in ids if messages[each] is None]:
        with host.home.transaction():
            host.home.state.delete(state_keys.RECEIVED_CONTROL[lost_id])
    for message in sorted(filter(None, messages.values()), key=lambda message: message.row_id):
        body = load_stored_item(message.data, understood=True).body
        assert isinstance(body, Control)
        yield message, body


def _obey(
    host: LocalPeer, message: StoredMessage, order: Control
) -> tuple[ControlResult | None, tuple[Attachment, ...]]:
    """Return the reply to a `control` with its files, or None while the order is not in effect."""
    viewer = replace(host, caller=Caller(program=message.agent, is_relayed=True))
    kind, row = _find_held(host, order.request or "")
    if order.action in PARTS:
        if not host.is_encrypted:
            raise UsageError("this network is not encrypted", f"run this on {host.name}")
        reading = kind.read(viewer, row.id, order.action, order.options or {})
        data = json.dumps([reading.lines, reading.document, reading.warnings]).encode()
        if len(data) > MAX_READING_BYTES:
            raise UsageError(
                f"the output is larger than {MAX_READING_BYTES >> 20} MiB",
                f"ask for a part of it, or run this on {host.name}",
            )
        files = store_attachments(
            host, [AttachmentSource("output.json", lambda: [data])], message.id
        )
        return ControlResult(is_applied=True, text=""), files
    key = state_keys.RECEIVED_CONTROL[message.id]
    if host.home.state.get(key) == _NEW:
        kind.order(viewer, row, order, partial(host.home.state.put, key, _APPLIED))
    return kind.confirm(viewer, row.id, order.action), ()


def _find_held(host: LocalPeer, work_id: str) -> tuple[WorkKind, RequestSummary]:
    for kind in list_hooks(WorkKind) if work_id else ():
        for row in kind.list(host, Selection((work_id,))).requests:
            if row.version is not None:
                return kind, row
    raise NotFoundError(f"{host.name} does not hold task {work_id[:8]}", "see `peer request list`")
