"""Check mail addresses and the routines that watch a mailbox, and describe its risks."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from peer.agents.definition.config import Connection, Routine
from soma_protocol.errors import UsageError

ADDRESS = r"[a-z0-9!#$%&'*+/=?^_`{|}~.-]{1,64}@[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?"


def parse_address(text: str) -> str:
    """Return an e-mail address in lower case, or raise `UsageError`, which does not quote it."""
    if not re.fullmatch(ADDRESS, text.lower()):
        raise UsageError(
            "the address is invalid",
            'use the form "bookings@example.org"; a name belongs in display_name',
        )
    return text.lower()


def check_mail_routine(
    routine: Routine, earlier: Sequence[Routine], connections: Sequence[Connection]
) -> None:
    """Raise `UsageError` unless a routine's `mail` names a folder that no earlier one watches."""
    mailboxes = {connection.name: connection for connection in connections if connection.imap}
    if routine.mailbox not in mailboxes:
        raise UsageError(
            "it names no mailbox",
            f"use {' or '.join(mailboxes)}" if mailboxes else "add a connection that has imap",
        )
    if routine.watch or routine.when:
        raise UsageError("a routine for mail has no `watch` or `when`", "add another routine")
    place = mailboxes[routine.mailbox].account, routine.mail_folder
    for other in (other for other in earlier if other.mail):
        if (mailboxes[other.mailbox].account, other.mail_folder) == place:
            raise UsageError(
                f"the routine {other.name} watches this folder, and each mail starts one turn",
                "combine their texts",
            )


def list_mailbox_risks(connection: Connection) -> Iterator[str]:
    """Yield the warnings about the rules of a mailbox."""
    if connection.may_send_unasked():
        yield (
            f"any sender of a mail to {connection.address} can learn what is in the agent's"
            " instructions, notes, granted folders and other connections, and in those of the"
            " teammates that it asks, because it answers unasked; other requests are hidden"
        )
    if connection.may_send_unasked(["send"]):
        yield "a mail can mislead it into sending other mails to any address that its rule allows"
