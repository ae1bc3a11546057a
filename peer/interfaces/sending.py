"""The steps that the operations which send or withdraw items have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from peer.bus.mail.send import Sent
from peer.bus.mail.sender import get_turn_journal
from peer.home.caller import get_turn_path, require_user
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.formatting.output import ID_CHARS, Verbatim, sanitize_line
from peer.interfaces.operation import IdLine, Note, Result
from peer.interfaces.parameters import Upload
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource
    from peer.bus.mail.cancel import Cancelled
    from peer.bus.mail.wake_report import NotWoken

TRACKING_ADVICE = "track it with `peer message trace"


class VerbatimNote(Note, Verbatim):
    """A note whose commands get no local options, because they are for another machine."""

    __slots__ = ()


def open_files(peer: LocalPeer, paths: Sequence[str]) -> list[AttachmentSource]:
    """Return the attachments that a caller has named, if it may send them."""
    uploads = [path.source for path in paths if isinstance(path, Upload)]
    if uploads or not paths:
        return uploads  # Skips a slow import.
    from peer.agents.files import open_attachments

    return open_attachments(peer, paths)


def report_sent(
    sent: Sent,
    notes: Iterable[str] = (),
    explain: Callable[[], Sequence[NotWoken]] = tuple,
    **fields: object,
) -> Result[Sent]:
    """Return the result that shows the IDs of sent items and their delivery state.

    Args:
        sent: The outcome of sending. If the items await an approval, that is the result's error.
        notes: Further lines that explain it.
        explain: Returns the recipients whose agents the items do not wake.
        **fields: Further fields of the JSON document.
    """
    explain = cache(explain)
    delivery = describe_delivery(sent)
    is_held = sent.state == "held"

    def format_lines() -> Iterator[str]:
        yield from map(IdLine, sent.ids)
        if not is_held:
            yield from [] if sent.warnings else [Note(delivery)]
            yield from (VerbatimNote(entry.describe()) for entry in explain())
            yield from map(Note, notes)

    def build_json() -> Row:
        optional = {
            "error": sent.error,
            "not_woken": explain(),
            "duplicate": sent.is_duplicate,
            "audience": sent.audience,
            "reason": sent.reason,
        }
        optional = {name: value for name, value in optional.items() if value}
        return {"ids": sent.ids, "to": sent.to, "state": sent.state, **fields, **optional}

    warnings = [delivery] if sent.warnings and not is_held else []
    error = HumanNeededError(delivery) if is_held else None
    return Result(sent, format_lines(), warnings, build_json, error)


def describe_delivery(sent: Sent) -> str:
    """Describe in one line whether a message awaits approval, is queued or was delivered."""
    recipients = sanitize_line(", ".join(sent.addresses or sent.to))
    if sent.state == "held":
        return _describe_held(sent)
    if sent.is_duplicate:
        return f"not sent again: {sent.ids[0][:ID_CHARS]} to {recipients} is the same"
    if sent.readers:
        return f"saved; {sent.readers}"
    warnings = "".join(f"{sanitize_line(warning)}; " for warning in sent.warnings)
    if sent.state == "queued":
        reason = f". Reason: {sanitize_line(sent.error)}" if sent.error else ""
        recipients = sent.audience or recipients
        outlook = sent.reason or "every tick retries the delivery"
        return f"{warnings}queued for {recipients}; {outlook}{reason}"
    if warnings:
        return f"{warnings}delivery to {recipients} is attempted anyway"
    if sent.audience:
        return f"published for {sent.audience}"
    if sent.to == ("all",):
        return "published; every member of the cluster can read it after their next tick"
    state = "on its way" if any("@" in recipient for recipient in sent.to) else "delivered"
    hint = f"; {TRACKING_ADVICE} {sent.ids[0][:ID_CHARS]}`"
    return f"{state} to {recipients}{'' if get_turn_path() else hint}"


def _describe_held(sent: Sent) -> str:
    """Tell the user which items need a steward's approval."""
    short_ids = [request_id[:ID_CHARS] for request_id in sent.waiting]
    if len(short_ids) == 1:
        return f"a steward has to approve this first, with `peer approve {short_ids[0]}`"
    return f"a steward has to approve {', '.join(short_ids)} first; `peer approve` lists them"


def check_may_withdraw(peer: LocalPeer, id: str, verb: str) -> None:
    """Refuse an agent that wants to withdraw an item of its user. Lessons are agents' work.

    Nor may an outsider's turn withdraw an item of other work.
    """
    from peer.knowledge.hooks import KnowledgeHooks

    message = peer.home.messages.get(id)
    for hooks in list_hooks(KnowledgeHooks):
        if reason := hooks.protected_kinds.get(message.kind):
            require_user(peer.caller, f"{verb} {message.id[:8]}, {reason}")
    if message.is_local and message.has_content and not message.agent:
        body = canonical.decode(message.data).get("body") or {}
        if not (message.kind == "insight" and body.get("task")):
            require_user(peer.caller, f"{verb} {message.id[:8]}, which no agent wrote")
    if journal := get_turn_journal(peer):
        journal.check_may_change(peer, message)


def report_cancelled(cancelled: Cancelled) -> Result[Any]:
    """Return the result that confirms that an item will not be sent."""
    if cancelled.previous_state == "expired":
        return Result(cancelled, [f"{cancelled.id} had expired and was removed from the outbox"])
    return Result(cancelled, [f"{cancelled.id} is cancelled and will not be sent"])
