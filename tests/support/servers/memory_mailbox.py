"""A mailbox in memory, with as much of IMAP (RFC 3501) and SMTP (RFC 5321) as the examples need.

Both servers listen on loopback ports, accept any login, and relay no mail.
"""

from __future__ import annotations

import imaplib
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from email import message_from_bytes, policy
from email.message import EmailMessage
from email.utils import formatdate, make_msgid
from functools import partial
from select import select
from socketserver import BaseRequestHandler, StreamRequestHandler, ThreadingTCPServer
from typing import NamedTuple

from peer.home.clock import SystemClock

ADDRESS = "bookings@example.org"
_IDLE_POLL_S = 0.2


class _Mail(NamedTuple):
    data: bytes
    internal_date: str


class Mailbox:
    """The state of both servers. A mail's UID is its position in its folder, counted from 1.

    Attributes:
        imap_url: The value for a connection's key `imap`.
        smtp_url: The value for its key `smtp`.
        sent: The mails that the SMTP server has accepted.
    """

    def __init__(self) -> None:
        self.imap_url = self.smtp_url = ""
        self.sent: list[EmailMessage] = []
        self.folders: dict[str, list[_Mail]] = {"INBOX": [], "Sent": [], "Drafts": []}

    def deliver(self, sender: str, subject: str, text: str) -> None:
        """Let a mail arrive in the inbox."""
        mail = EmailMessage(policy.SMTP)
        mail["From"], mail["To"], mail["Subject"] = sender, ADDRESS, subject
        mail["Date"], mail["Message-ID"] = formatdate(), make_msgid(domain="example.com")
        mail.set_content(text)
        self.append("INBOX", mail.as_bytes())

    def append(self, folder: str, data: bytes) -> None:
        """Add a mail to a folder."""
        arrival = imaplib.Time2Internaldate(SystemClock().wall_ms() / 1000)
        self.folders[folder].append(_Mail(data, arrival))


class _Session(StreamRequestHandler):
    def __init__(self, mailbox: Mailbox, *arguments: object) -> None:
        self.mailbox = mailbox
        with suppress(ConnectionError):  # A client may be killed.
            super().__init__(*arguments)  # type: ignore[arg-type]

    def send(self, line: str) -> None:
        self.wfile.write(f"{line}\r\n".encode())


class _SmtpSession(_Session):
    def handle(self) -> None:
        self.send("220 ready")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.send("354 go on")
                self._accept_mail()
            else:
                self.send("250 ok")

    def _accept_mail(self) -> None:
        data = b""
        for line in self.rfile:
            if line == b".\r\n":
                self.mailbox.sent.append(message_from_bytes(data, policy=policy.default))
                self.send("250 accepted")
                return
            data += line.removeprefix(b".")


class _ImapSession(_Session):
    def handle(self) -> None:
        self._mails: list[_Mail] = []
        self._announced_count = 0
        self.send("* OK ready")
        for line in self.rfile:
            tag, command, arguments = (*line.decode().strip().split(" ", 2), "")[:3]
            self._run(command.upper(), arguments)
            self.send(f"{tag} OK done")

    def _run(self, command: str, arguments: str) -> None:
        folder = arguments.partition(" ")[0].strip('"')
        match command:
            case "CAPABILITY":
                self.send("* CAPABILITY IMAP4rev1 IDLE")
            case "LIST":
                for name in self.mailbox.folders:
                    self.send(f'* LIST () "/" {name}')
            case "SELECT" | "EXAMINE":
                self._mails = self.mailbox.folders[folder]
                self._announce()
                self.send("* OK [UIDVALIDITY 1]")
            case "APPEND":
                self.send("+ go on")
                self.mailbox.append(folder, self.rfile.read(int(re.findall(r"\d+", arguments)[-1])))
                self.rfile.readline()
            case "IDLE":
                self._idle()
            case "UID" if arguments.startswith("SEARCH"):
                self._search(arguments)
            case "UID":
                self._fetch(arguments)

    def _announce(self) -> None:
        self._announced_count = len(self._mails)
        self.send(f"* {self._announced_count} EXISTS")

    def _idle(self) -> None:
        self.send("+ idling")
        while not select([self.connection], [], [], _IDLE_POLL_S)[0]:
            if len(self._mails) > self._announced_count:
                self._announce()
        self.rfile.readline()

    def _search(self, criteria: str) -> None:
        """Find the mails that contain each quoted text. The client checks UIDs and dates itself."""
        texts = [text.encode() for text in re.findall(r'"([^"]*)"', criteria)]
        mails = enumerate(self._mails, 1)
        uids = [str(uid) for uid, mail in mails if all(text in mail.data for text in texts)]
        self.send(" ".join(["* SEARCH", *uids]))

    def _fetch(self, arguments: str) -> None:
        for uid in map(int, arguments.split()[1].split(",")):
            data, arrival = self._mails[uid - 1]
            start = f"* {uid} FETCH (UID {uid} RFC822.SIZE {len(data)} INTERNALDATE {arrival}"
            if "BODY" in arguments:
                self.send(f"{start} BODY[] {{{len(data)}}}")
                self.wfile.write(data)
                self.send(")")
            else:
                self.send(f"{start})")


@contextmanager
def _serve_locally(create_handler: Callable[..., BaseRequestHandler]) -> Iterator[str]:
    """Serve each connection in a thread during the `with` block, and yield `HOST:PORT`."""
    with ThreadingTCPServer(("127.0.0.1", 0), create_handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextmanager
def serve_mailbox() -> Iterator[Mailbox]:
    """Serve a new mailbox in threads during the `with` block."""
    mailbox = Mailbox()
    with (
        _serve_locally(partial(_ImapSession, mailbox)) as imap_address,
        _serve_locally(partial(_SmtpSession, mailbox)) as smtp_address,
    ):
        mailbox.imap_url, mailbox.smtp_url = f"imap://{imap_address}", f"smtp://{smtp_address}"
        yield mailbox
