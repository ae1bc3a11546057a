"""Decide which thread and request a mail joins (MAIL-3).

Every header can be forged. So a mail joins a thread only if it knows the ID of one of its mails and
also comes from a participant. One that claims the mailbox's own address joins as unverified.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from peer.agents.connections.mail.store import MailStore, StoredMail
from peer.agents.definition.config import Connection, load_agent_config
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer

OWN_STATES = ("sending", "sent")
_SUBADDRESS = re.compile(r"(?<=.)\+[^@]*(?=@)")  # The "+tag" of RFC 5233.
_SUBJECT_PREFIXES = re.compile(r"^(?:\w{1,4} ?: ?)+")  # Such as "Re: " and "AW: ".


def remove_subaddress(address: str) -> str:
    """Return an address without its `+tag`."""
    return _SUBADDRESS.sub("", address)


def is_own_address(connection: Connection, address: str) -> bool:
    """Return whether an address is the mailbox's or an alias, with any subaddress."""
    return remove_subaddress(address) in map(remove_subaddress, connection.addresses)


def find_parent(
    agent: LocalPeer, connection: Connection, mail: StoredMail, *, is_from_mailbox: bool = False
) -> StoredMail | None:
    """Return the stored mail whose thread and request a new one joins, or None.

    A mail that `is_from_mailbox`, truly or not, need not come from a participant.
    """
    store = agent.home[MailStore]
    ids = mail.parents.split()
    candidates = [known for known in store.list_by_message_id(connection.name, ids) if known.thread]

    def rank(parent: StoredMail) -> tuple[bool, bool, bool, int]:
        # A stranger can copy the ID of another's mail, but not put one among the agent's own.
        is_same_sender = parent.sender == mail.sender
        position = -ids.index(parent.message_id)
        return not parent.request_id, parent.is_incoming, not is_same_sender, position

    for parent in sorted(candidates, key=rank):
        is_returned = mail.automatic == "bounce" and parent.state in OWN_STATES
        # A draft needs no approval. Only an answer to it shows that the owner has sent it.
        thread = [known for known in store.list_thread(parent.thread) if known.state != "draft"]
        participants = list_participants([*thread, parent], connection)
        writer = mail.reply_to if mail.is_from_form(connection.forms) else mail.sender
        if is_returned or is_from_mailbox or writer in participants:
            return parent
    return None


def find_parent_by_subject(agent: LocalPeer, answer: StoredMail) -> StoredMail | None:
    """Return the mail that one in Sent answers, if its mail program has written no references."""
    if not lacks_references(answer):
        return None
    recent = agent.home[MailStore].list_recent(answer.connection, 0)
    return match_by_subject(answer, [mail for mail in recent if mail.is_incoming])


def lacks_references(mail: StoredMail) -> bool:
    """Return whether only its subject shows that a mail is an answer."""
    return not mail.parents and _SUBJECT_PREFIXES.sub("", mail.subject) != mail.subject


def match_by_subject(answer: StoredMail, mails: Sequence[StoredMail]) -> StoredMail | None:
    """Return the last of some mails that has an answer's subject and came from its recipient."""
    subject = _SUBJECT_PREFIXES.sub("", answer.subject)
    matches = [
        mail
        for mail in mails
        if mail.received_at <= answer.received_at
        if _SUBJECT_PREFIXES.sub("", mail.subject) == subject
        if not {*mail.correspondents}.isdisjoint(answer.recipients.split())
    ]
    return matches[-1] if matches else None


def list_participants(thread: Sequence[StoredMail], connection: Connection) -> set[str]:
    """Return the addresses that may continue a thread. Any sender can claim the mailbox's own."""
    mails = [
        mail for mail in thread if mail.automatic != "bounce" and not mail.has_joined_unverified
    ]
    addresses = {address for mail in mails for address in mail.participants}
    return {address for address in addresses if not is_own_address(connection, address)}


def find_open_request_id(agent: LocalPeer, parent: StoredMail | None) -> str:
    """Return the request of a mail, or else its thread's latest that is not cancelled, or ""."""
    if parent is None:
        return ""
    thread = agent.home[MailStore].list_thread(parent.thread)
    for mail in (parent, *(each for each in reversed(thread) if each.state == "received")):
        request = agent.home[TurnStore].find_request(mail.request_id)
        if request and not request.cancelled_at:
            return request.id
    return ""


def list_history(agent: LocalPeer, request_id: str) -> list[StoredMail]:
    """Return the mails of a request's threads that are known to have been sent or received.

    A mail in Sent stands for its copy in the inbox, which a mail program may send as a Bcc.
    """
    mails = agent.home[MailStore].list_of_request(request_id)
    filed_ids = {mail.message_id for mail in mails if mail.state == "manual"} - {""}
    return [
        mail
        for mail in mails
        if mail.state in ("received", "manual", "sent")
        if not (mail.has_joined_unverified and mail.message_id in filed_ids)
    ]


def is_in_sight(agent: LocalPeer, mail: StoredMail, request_id: str) -> bool:
    """Return whether a mail is in a request's threads, or was exchanged with its correspondent."""
    threads = {each.thread for each in agent.home[MailStore].list_of_request(request_id)}
    return mail.thread in threads or find_correspondent(agent, request_id) in mail.correspondents


def find_correspondent(agent: LocalPeer, request_id: str) -> str:
    """Return the only address from which a request has received mail, or ""."""
    connections = load_agent_config(agent.home).connections
    forms = [address for connection in connections for address in connection.forms]
    mails = [mail for mail in list_history(agent, request_id) if mail.is_incoming]
    addresses = {mail.identify_writer(forms) for mail in mails}
    return addresses.pop() if len(addresses) == 1 else ""


def describe_author(mail: StoredMail) -> str:
    """Return a phrase such as "from ADDRESS" about a mail in a thread."""
    if mail.is_incoming:
        return f"from {mail.author}"
    recipients = ", ".join(mail.correspondents)
    if mail.state == "manual":
        return f"from this mailbox to {recipients} (in Sent, but not on record as the agent's)"
    return f"from the agent to {recipients}"
