"""Log in to a mailbox's servers, and identify a mail by its content (MAIL-2).

A sender chooses the `Message-ID`, and a server can renumber its mails. So an id is a hash of the
mail's size and of its start, which includes all that the servers have added to its header.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from typing import NamedTuple

from peer.agents.connections.mail.store import StoredMail
from peer.agents.connections.mail.threads import OWN_STATES
from peer.agents.connections.mailbox.imap import ImapSession, MailEntry
from peer.agents.connections.mailbox.login import LoginRejectedError, MailLogin
from peer.agents.connections.mailbox.parsing import ParsedMail, parse_mail
from peer.agents.connections.mailbox.records import copy_headers
from peer.agents.connections.mailbox.smtp import check_smtp_login
from peer.agents.connections.oauth import fetch_access_token
from peer.agents.connections.secrets import fill_template, mask_text
from peer.agents.definition.config import Connection, Routine
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical
from soma_protocol.errors import SomaError

MAX_MAIL_BYTES = 40 << 20  # Common providers accept 25 MB of files, which grow by a third.
IDENTIFYING_BYTES = 256 << 10
_ID_BYTES = 10
_MAX_CANDIDATES = 50  # Of one search, that are compared with the mail or the sender it seeks.


class FetchedMail(NamedTuple):
    """A mail from the server: a record in the state `found`, and its content without secrets."""

    record: StoredMail
    parsed: ParsedMail
    is_too_large: bool


def use_login[T](agent: LocalPeer, connection: Connection, action: Callable[[MailLogin], T]) -> T:
    """Return the result of an action that logs in. A rejected token is refreshed once.

    Raises:
        NotSentError: A secret is missing, or a server rejects the login or cannot be reached.
    """
    user = fill_template(agent, connection.user) or connection.address
    token = fetch_access_token(agent, connection) if connection.oauth else ""
    try:
        try:
            return action(MailLogin(user, fill_template(agent, connection.password), token))
        except LoginRejectedError:
            if not token:
                raise
        return action(MailLogin(user, "", fetch_access_token(agent, connection, rejected=token)))
    except LoginRejectedError as error:
        key = connection.password.removeprefix("${").removesuffix("}") or connection.name
        command = f"`peer agent secret {agent.name} {key}`"
        fix = f"store the right password, or an app password, with {command}"
        if token:
            fix = f"check the scopes, and log in again with {command}"
        raise LoginRejectedError(error.problem, f"check `user`, and {fix}") from None


def open_session(agent: LocalPeer, connection: Connection) -> ImapSession:
    """Return a session with a mailbox's IMAP server. Raises the errors of `use_login`."""
    return use_login(agent, connection, lambda login: ImapSession(connection.imap, login))


def fetch_mail(
    agent: LocalPeer,
    connection: Connection,
    session: ImapSession,
    folder: str,
    entry: MailEntry,
    *,
    is_whole: bool = True,
) -> FetchedMail | None:
    """Return a mail of the selected folder, or None if it is gone.

    Args:
        agent: The agent, whose secrets are masked in the subject and the text.
        connection: The mailbox.
        session: Its session.
        folder: The name of the selected folder.
        entry: The mail.
        is_whole: False if its start suffices. Only that is fetched of a mail that is too large.

    Raises:
        NotSentError: The server fails.
    """
    is_too_large = entry.size > MAX_MAIL_BYTES
    data = session.fetch(
        entry.uid, MAX_MAIL_BYTES if is_whole and not is_too_large else IDENTIFYING_BYTES
    )
    if data is None:
        return None
    digest = sha256(f"{connection.name} {entry.size} ".encode() + data[:IDENTIFYING_BYTES]).digest()
    parsed = parse_mail(data)
    subject, text = (mask_text(agent, value) for value in (parsed.subject, parsed.text))
    parsed = parsed._replace(subject=subject, text=text)
    if is_too_large:
        notice = f"It exceeds {MAX_MAIL_BYTES >> 20} MiB, so its attachments are left out."
        parsed = parsed._replace(attachments=(), notices=(*parsed.notices, notice))
    record = StoredMail(
        canonical.encode_base32(digest[:_ID_BYTES]),
        connection.name,
        "found",
        folder,
        entry.uid,
        size=entry.size,
        received_at=entry.received_at_ms,
        stored_at=agent.clock.wall_ms(),
    )
    return FetchedMail(copy_headers(record, parsed), parsed, is_too_large)


def locate_mail(
    agent: LocalPeer,
    connection: Connection,
    session: ImapSession,
    mail: StoredMail,
    folders: Sequence[str],
) -> FetchedMail | None:
    """Select that of some folders which has a mail, and return the mail, or None if none has."""
    for folder in sorted(folders, key=lambda name: name != mail.folder):
        session.select(folder)
        for entry in _list_candidates(session, folder, mail):
            fetched = fetch_mail(agent, connection, session, folder, entry)
            if fetched and _is_same_mail(mail, fetched.record):
                return fetched
    return None


def _is_same_mail(stored: StoredMail, fetched: StoredMail) -> bool:
    if stored.state in OWN_STATES:  # Its id is not a hash.
        return fetched.message_id == stored.message_id
    return fetched.id == stored.id


def _list_candidates(session: ImapSession, folder: str, mail: StoredMail) -> Iterator[MailEntry]:
    if folder == mail.folder:
        yield MailEntry(mail.uid, mail.size, mail.received_at)
    yield from session.search(size=mail.size, limit=_MAX_CANDIDATES)[0]


def find_sending_address(session: ImapSession, addresses: Sequence[str]) -> str:
    """Return the first of some addresses from which Sent has a mail, or "".

    Raises:
        SomaError: The server fails.
    """
    for folder in session.list_special_folders("sent") if addresses else ():
        session.select(folder)
        for address in addresses:
            entries = session.search(sender=address, limit=_MAX_CANDIDATES)[0]  # Parts match too.
            headers = session.fetch_headers([entry.uid for entry in entries])
            if any(parse_mail(header).sender == address for header in headers.values()):
                return address
    return ""


def check_mailbox(
    agent: LocalPeer, connection: Connection, routines: Sequence[Routine]
) -> tuple[list[SomaError], list[str]]:
    """Try both logins and the watched folders, and return the failures and the warnings."""
    errors: list[SomaError] = []
    warnings = []
    try:
        with open_session(agent, connection) as session:
            for kind, loss in (
                ("sent", "does not save the mails that it sends"),
                ("drafts", "leaves no drafts"),
            ):
                if not session.find_special_folder(kind):
                    warnings.append(
                        f"{connection.name} has no folder {kind.title()}, so the agent {loss};"
                        " create that folder in your mail program"
                    )
            for routine in routines:
                if routine.mailbox == connection.name:
                    session.select(routine.mail_folder)
    except SomaError as error:
        errors.append(error)
    try:
        if connection.smtp:
            use_login(agent, connection, lambda login: check_smtp_login(connection.smtp, login))
    except SomaError as error:
        errors.append(error)
    return errors, warnings
