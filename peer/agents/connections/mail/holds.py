"""Hold the mails that no rule may cover, and those that the thread has overtaken (MAIL-5..7).

The sender of a mail may be a thief or a robot. A rule therefore covers less than it says: only a
reply to the request's own mail that can tell its recipient nothing about the mail of others.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any

from peer.agents.connections.mail.store import MailStore, StoredMail, derive_mail_id
from peer.agents.connections.mail.threads import (
    describe_author,
    is_own_address,
    list_history,
    remove_subaddress,
)
from peer.agents.connections.mail.tools import list_addresses, normalize_mail_arguments
from peer.agents.connections.store import StoredCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import SENDING_TOOLS, Connection
from peer.agents.turns.store import TurnStore
from peer.home.clock import read_horizon_ms
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import NotFoundError, UsageError

MAX_REPLIES_PER_DAY = 5  # To one address or conversation, before no rule covers a further one.
_MAX_SHOWN_MAILS = 3
_SUBJECT_CHARS = 80
_NO_REPLY_ADDRESS = re.compile(r"(?:no|do[-_.]*no?t)repl|(?<![a-z])(?:no|do[-_.]*no?t)[-_.]+repl")
_READ_OTHERS = "its request has read mail of another correspondent"


def require_mail(agent: LocalPeer, connection: Connection, mail_id: str) -> StoredMail:
    """Return the mail that an argument names, or raise `NotFoundError`."""
    mail = agent.home[MailStore].find(mail_id)
    if mail is None or mail.connection != connection.name or mail.state in ("queued", "draft"):
        raise NotFoundError(
            f"{connection.name} has no mail with the ID {one_line(mail_id, 40)}",
            "use the whole ID from your briefing, or from `search`",
        )
    return mail


def address_call(agent: LocalPeer, connection: Connection, call: Call) -> Call:
    """Return a normalized call in which a reply has its recipients as `to` and `cc`.

    Raises:
        NotFoundError: The call names an unknown mail.
        UsageError: That mail has no address to reply to, or a reply names another one.
    """
    arguments = json.loads(call.data)
    if "id" not in arguments:
        return call
    mail = require_mail(agent, connection, arguments["id"])
    others = [
        address
        for address in mail.recipients.split()
        if address not in mail.correspondents and not is_own_address(connection, address)
    ]
    if call.method == "reply" and not {*list_addresses(arguments, "cc")} <= {*others}:
        raise UsageError(
            "a reply is copied only to the mail's recipients", "set `all`, or use send"
        )
    if arguments.pop("all", False):
        arguments["cc"] = [*list_addresses(arguments, "cc"), *others]
    if call.method != "reply" and (call.method != "draft" or "to" in arguments):
        return normalize_mail_arguments(call._replace(data=json.dumps(arguments)))
    if not mail.correspondents:
        raise UsageError("this mail has no valid address to reply to", "tell your owner")
    if list_addresses(arguments, "to") not in ([], mail.correspondents):
        raise UsageError("a reply goes to the mail's sender", "leave out `to`, or use send")
    data = json.dumps(arguments | {"to": mail.correspondents}, ensure_ascii=False)
    return normalize_mail_arguments(call._replace(data=data))


def list_written_addresses(
    agent: LocalPeer, connection: Connection, arguments: dict[str, Any], request_id: str
) -> list[str]:
    """Return the addresses to which the mail that a call answers was written, `To` before `Cc`.

    If those have any of the mailbox's, return only these. Otherwise it may have come as a Bcc, so
    the addresses to which it was delivered follow.
    """
    answered = _list_answered_mails(agent, arguments, list_history(agent, request_id))
    if not answered:
        return []
    mail = answered[-1]
    named = _list_forms(mail.recipients if mail.is_incoming else mail.sender)
    own = [address for address in named if address in connection.addresses]
    return own or list(dict.fromkeys([*named, *_list_forms(mail.delivered_to * mail.is_incoming)]))


def _list_forms(addresses: str) -> list[str]:
    return [form for address in addresses.split() for form in (address, remove_subaddress(address))]


def choose_sender(
    agent: LocalPeer, connection: Connection, arguments: dict[str, Any], request_id: str
) -> str:
    """Return the address from which a call's mail leaves (MAIL-14)."""
    written = list_written_addresses(agent, connection, arguments, request_id)
    return next((each for each in written if each in connection.addresses), connection.address)


def explain_hold(agent: LocalPeer, connection: Connection, call: Call, request_id: str) -> str:
    """Return why no rule may let a mailbox's call pass, or "". No rule can change the answer."""
    if not (connection.imap and call.method in SENDING_TOOLS):
        return ""
    arguments = json.loads(call.data)
    history = list_history(agent, request_id)
    seen = [*history, *agent.home[MailStore].list_read(request_id)]
    recipients = list_addresses(arguments, "to", "cc")
    answered = _list_answered_mails(agent, arguments, history)
    reasons = [*_list_loop_risks(agent, connection, answered[-1], recipients)] if answered else []
    if any(is_own_address(connection, address) for address in recipients):
        reasons.append("it goes to this mailbox itself")
    if any(mail.has_joined_unverified for mail in history):
        reasons.append("its request has an unverified mail that claims to be from this mailbox")
    if call.method == "reply":
        is_in_request = any(mail.id == arguments["id"] for mail in history)
        reasons += _list_leak_risks(arguments, seen, is_in_request=is_in_request)
        reasons += filter(None, [explain_redirection(agent, connection, call, request_id)])
    elif any(mail.is_incoming for mail in history):
        others = [mail for mail in seen if mail.request_id != request_id]
        reasons += [] if _is_known_to(recipients, others) else [_READ_OTHERS]
    return f"no rule covers it, because {' and '.join(reasons)}" if reasons else ""


def explain_redirection(
    agent: LocalPeer, connection: Connection, call: Call, request_id: str
) -> str:
    """Return a clause if a reply goes neither to a valid sender nor to a form's visitor, or ""."""
    if call.method != "reply":
        return ""
    arguments = json.loads(call.data)
    answered = _list_answered_mails(agent, arguments, list_history(agent, request_id))
    # A reply to the agent's own mail goes where that went, which may have been a `Reply-To`.
    sender = next((mail.sender for mail in reversed(answered) if mail.is_incoming), None)
    if sender is None or sender in connection.forms or list_addresses(arguments, "to") == [sender]:
        return ""
    if not sender:
        return "the mail's sender is invalid, or has failed your server's check"
    return f"it goes to the mail's Reply-To, and the mailbox's `forms` lacks the sender {sender}"


def _list_answered_mails(
    agent: LocalPeer,
    arguments: dict[str, Any],
    history: Sequence[StoredMail],
) -> list[StoredMail]:
    """Return a request's mails from a call's recipients, and then the mail that the call names."""
    recipients = set(list_addresses(arguments, "to", "cc"))
    # A robot must not be kept going with new mails in place of replies either.
    mails = [mail for mail in history if mail.is_incoming and recipients & {*mail.correspondents}]
    named = agent.home[MailStore].find(arguments.get("id", ""))
    return [*mails, named] if named else mails


def _is_known_to(recipients: Collection[str], mails: Sequence[StoredMail]) -> bool:
    return all({*recipients} <= {*mail.correspondents} for mail in mails)


def _list_loop_risks(
    agent: LocalPeer, connection: Connection, mail: StoredMail, recipients: Sequence[str]
) -> Iterator[str]:
    # A form is a program, but the reply goes to its visitor.
    is_for_visitor = mail.automatic == "generated" and mail.is_from_form(connection.forms)
    if mail.automatic == "list" and mail.is_incoming:
        yield "it answers a list"
    elif mail.automatic and mail.is_incoming and not is_for_visitor:
        yield "it answers a mail that is marked as automatic"
    if any(map(_NO_REPLY_ADDRESS.search, recipients)):
        yield "it goes to a no-reply address"
    recent = agent.home[MailStore].list_recent(mail.connection, agent.clock.wall_ms() - DAY_MS)
    horizon_ms = read_horizon_ms(agent.clock)
    sent = [entry for entry in recent if not entry.is_incoming and entry.stored_at <= horizon_ms]
    addresses = [address for entry in sent for address in entry.correspondents]
    if any(addresses.count(address) >= MAX_REPLIES_PER_DAY for address in recipients):
        yield f"this address has had {MAX_REPLIES_PER_DAY} mails within a day"
    # A ticket system may answer each mail from a new address.
    elif sum(entry.message_id in mail.parents for entry in sent) >= MAX_REPLIES_PER_DAY:
        yield f"this conversation has had {MAX_REPLIES_PER_DAY} mails within a day"


def _list_leak_risks(
    arguments: dict[str, Any], seen: Sequence[StoredMail], *, is_in_request: bool
) -> Iterator[str]:
    if not is_in_request:
        yield "it answers a mail of another request"
    elif not _is_known_to(list_addresses(arguments, "to"), seen):
        yield _READ_OTHERS
    elif not all({*list_addresses(arguments, "cc")} <= mail.participants for mail in seen):
        yield "its request has read mail that a Cc recipient has not got"
    if "attachments" in arguments:
        yield "it has attachments"


def list_unseen_mails(agent: LocalPeer, call: StoredCall) -> list[StoredMail]:
    """Return the mails in a call's thread that neither the agent nor its approver has seen.

    A turn's briefing has the threads of its request as they were when the turn began. Later turns
    count only if they could withdraw the call, which they cannot while it waits for a server.
    """
    turns, store = agent.home[TurnStore], agent.home[MailStore]
    turn = turns.find_turn(call.turn_id)
    if turn is None or call.method not in SENDING_TOOLS:
        return []
    arguments = json.loads(call.data)
    recipients = set(list_addresses(arguments, "to", "cc"))
    answered = store.find(arguments.get("id", ""))
    was_queued = bool(call.reason)  # An approval clears the reason.
    briefed = [
        record for record in turns.list_request_turns(turn.request_id) if record.outcome == "done"
    ]
    briefed = [record for record in briefed if record.id <= turn.id or not was_queued]
    briefed_at = max(record.started_at for record in (turn, *briefed))
    journal_ids = {record.journal_id for record in (turn, *briefed)}
    inputs = {cause.subject for key in journal_ids for cause in turns.list_inputs(key)}
    history = list_history(agent, turn.request_id)
    threads = {mail.thread for mail in history if recipients & mail.participants}
    unseen = [
        mail
        for mail in history
        if mail.thread in threads and mail.stored_at >= briefed_at and mail.run not in inputs
    ]
    if answered and answered.thread not in threads:
        thread = store.list_thread(answered.thread)
        unseen += [mail for mail in thread if mail.stored_at > answered.stored_at]
    read_ids = set() if was_queued else {mail.id for mail in store.list_read(turn.request_id)}
    return [
        mail
        for mail in unseen
        if mail.state in ("received", "manual") and mail.id not in read_ids
        if mail.stored_at > call.shown_until
    ]


def describe_unseen_mails(mails: Sequence[StoredMail]) -> str:
    """Return the lines that tell the approver, and the agent, why a mail is held again."""
    lines = [f"it was NOT sent, because its thread has newer mail ({len(mails)})"]
    return "\n".join([*lines, *(_quote_mail("new", mail) for mail in mails[-_MAX_SHOWN_MAILS:])])


def find_unconfirmed_mail(agent: LocalPeer, call: StoredCall) -> StoredMail | None:
    """Return a call's mail if it was submitted up to its end, and the server's answer is lost."""
    mail = agent.home[MailStore].find(derive_mail_id(call.idempotency_key or call.id))
    return mail if mail and mail.state == "sending" else None


def list_mail_notes(agent: LocalPeer, call: StoredCall) -> Iterator[str]:
    """Yield the mail that a call answers or moves, for its approver."""
    if mail := agent.home[MailStore].find(json.loads(call.data).get("id", "")):
        yield _quote_mail("it moves the" if call.method == "move" else "it answers the", mail)


def _quote_mail(label: str, mail: StoredMail) -> str:
    subject = one_line(mail.subject, _SUBJECT_CHARS)
    text = f"{label} mail {describe_author(mail)}, which says: {subject} | {mail.text}"
    return one_line(text.removesuffix(" | "), limits.line_chars_max)
