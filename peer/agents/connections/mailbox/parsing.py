"""Read a mail from a stranger: who sent it, what it answers, and what it says.

`parse_mail` accepts any bytes. It takes time and memory in proportion to their size, up to fixed
limits, so it needs no process of its own. It states in a notice what it cannot read.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal, NamedTuple

from peer.agents.connections.mailbox.cleaning import clean_line
from peer.agents.connections.mailbox.content import MailFile, read_content
from peer.agents.connections.mailbox.headers import (
    MESSAGE_ID,
    decode_words,
    split_addresses,
    split_tokens,
)
from peer.agents.connections.mailbox.parts import MAX_HEADER_CHARS, Part, split_mail
from peer.home.text import truncate
from soma_protocol.errors import UsageError

__all__ = ["NO_TEXT", "AutomaticKind", "MailFile", "ParsedMail", "parse_addresses", "parse_mail"]

AutomaticKind = Literal["", "bounce", "automatic reply", "list"]

MAX_MAIL_BYTES = 64_000_000
MAX_REFERENCES = 50
MAX_ADDRESSES = 100  # Of one header.
MAX_LINE_CHARS = 1_000  # Of the subject, and of the authentication results.
MAX_NAME_CHARS = 200  # Of the sender's name, and of the date.
NO_TEXT = "The mail has no readable text."
_DAEMON = re.compile(
    r"(?:^|[<\s\"])(?:mailer[-_]?daemon|post_?master)(?:[@>\s\"]|$)", re.IGNORECASE
)
_LIST_HEADERS = ("list-id", "list-post", "list-unsubscribe", "list-help", "mailing-list")
_AUTOMATIC_HEADERS = ("x-autoreply", "x-autorespond", "x-autoresponder", "x-autoreply-from")
_RETURNED_HEADER = re.compile(
    r"^[> \t]{0,10}(?:message-id|references):(.*(?:\n[ \t].*)*)", re.IGNORECASE | re.MULTILINE
)
_DMARC_FAILURE = re.compile(r"(?:^|[;\s])dmarc\s?=\s?fail", re.IGNORECASE)
_AUTHENTICATION_RESULT = re.compile(r"(?:^|;)\s?(dmarc|dkim|spf|auth)\s?=\s?(\w+)")


class ParsedMail(NamedTuple):
    """A mail. Its sender chose every value, so none proves anything.

    Attributes:
        message_id: With its angle brackets, or "".
        references: The IDs of the mails that it answers, oldest first. For a bounce, they include
            the ID and references of the returned mail.
        sender: The address in `From`, or "" if it is missing, invalid or one of several.
        sender_name: The display name in `From`.
        reply_to: The valid addresses in `Reply-To`. All addresses are in lower case.
        to: Those in `To`.
        cc: Those in `Cc`.
        subject: One line.
        date: The `Date` header as it was written.
        text: Plain text, including any enclosed mail, without control characters.
        attachments: The files, including inline images and those of enclosed mails.
        automatic: The kind of a mail that no program should answer (RFC 3834), or "".
        authentication: The topmost `Authentication-Results` header, as one line.
        fails_authentication: Whether that header reports that DMARC failed or, without a verdict
            of DMARC, that SPF or DKIM failed and neither passed.
        notices: A sentence for each thing that is left out or unreadable.
    """

    message_id: str = ""
    references: tuple[str, ...] = ()
    sender: str = ""
    sender_name: str = ""
    reply_to: tuple[str, ...] = ()
    to: tuple[str, ...] = ()
    cc: tuple[str, ...] = ()
    subject: str = ""
    date: str = ""
    text: str = ""
    attachments: tuple[MailFile, ...] = ()
    automatic: AutomaticKind = ""
    authentication: str = ""
    fails_authentication: bool = False
    notices: tuple[str, ...] = ()


def parse_mail(data: bytes) -> ParsedMail:
    """Parse a mail, or the first bytes of one. No input raises an error."""
    notices: list[str] = []
    if len(data) > MAX_MAIL_BYTES:
        notices.append("The mail is too large, so its end is left out.")
    mail = split_mail(data[:MAX_MAIL_BYTES], notices)
    text, attachments = read_content(mail, notices)
    if not text:
        notices.append(NO_TEXT)
    sender, sender_name = _read_sender(mail, notices)
    automatic = _classify(mail)
    authentication = clean_line(mail.get_header("authentication-results"))
    return ParsedMail(
        message_id=_read_message_id(mail),
        references=_list_references(mail, text, is_bounce=automatic == "bounce"),
        sender=sender,
        sender_name=truncate(sender_name, MAX_NAME_CHARS),
        reply_to=_read_addresses(mail, "Reply-To", notices),
        to=_read_addresses(mail, "To", notices),
        cc=_read_addresses(mail, "Cc", notices),
        subject=truncate(decode_words(mail.get_header("subject")), MAX_LINE_CHARS),
        date=truncate(clean_line(mail.get_header("date")), MAX_NAME_CHARS),
        text=text,
        attachments=attachments,
        automatic=automatic,
        authentication=truncate(authentication, MAX_LINE_CHARS),
        fails_authentication=_fails_authentication(authentication),
        notices=tuple(dict.fromkeys(notices)),
    )


def parse_addresses(addresses: str | Sequence[str]) -> tuple[str, ...]:
    """Return the distinct addresses of one or more comma-separated lists, in lower case.

    Display names are dropped.

    Raises:
        UsageError: An entry is not a valid address, or has a line break.
    """
    remedy = "use the form name@example.org, with commas between addresses"
    valid_addresses = []
    for text in [addresses] if isinstance(addresses, str) else addresses:
        if not text.replace("\t", " ").isprintable():
            raise UsageError("an address has a line break or an invisible character", remedy)
        for entry in split_addresses(text):
            # A name with an address in it would show the approver another recipient.
            is_misleading = "@" in entry.name and entry.name.lower() != entry.address
            if not entry.address or is_misleading:
                raise UsageError(f"{truncate(entry.text, 80)!r} is not a mail address", remedy)
            valid_addresses.append(entry.address)
        if ":" in split_tokens(text):
            raise UsageError(f"{truncate(text, 80)!r} is not a list of mail addresses", remedy)
    return tuple(dict.fromkeys(valid_addresses))


def _join_values(mail: Part, name: str) -> str:
    return ", ".join(mail.headers.get(name, ()))[:MAX_HEADER_CHARS]


def _read_sender(mail: Part, notices: list[str]) -> tuple[str, str]:
    value = _join_values(mail, "from")
    # An unquoted comma in a display name gives an entry without an address.
    entries = [entry for entry in split_addresses(value) if "@" in entry.text]
    if len({entry.address for entry in entries}) == 1 and entries[0].address:
        return entries[0].address, entries[0].name
    notices.append("The mail does not have exactly one valid sender address.")
    return "", decode_words(value)


def _read_addresses(mail: Part, name: str, notices: list[str]) -> tuple[str, ...]:
    entries = split_addresses(_join_values(mail, name.lower()))
    addresses = tuple(dict.fromkeys(entry.address for entry in entries if entry.address))
    if any("@" in entry.text and not entry.address for entry in entries):
        notices.append(f"An invalid address in {name} is left out.")
    if len(addresses) > MAX_ADDRESSES:
        notices.append(f"Only the first {MAX_ADDRESSES} addresses in {name} are kept.")
    return addresses[:MAX_ADDRESSES]


def _read_message_id(mail: Part) -> str:
    value = mail.get_header("message-id")
    match = MESSAGE_ID.search(value) or MESSAGE_ID.fullmatch(f"<{value}>")
    return match[0] if match else ""


def _list_references(mail: Part, text: str, *, is_bounce: bool) -> tuple[str, ...]:
    values = [mail.get_header("references"), mail.get_header("in-reply-to")]
    if is_bounce:
        # The returned mail is a part of its own, or its headers are in the text.
        values += _RETURNED_HEADER.findall(text)
        for part in list(mail.walk())[1:]:
            values += [part.get_header("references"), part.get_header("message-id")]
    references = list(dict.fromkeys(MESSAGE_ID.findall(" ".join(values))))
    del references[1 : max(1, len(references) - MAX_REFERENCES + 1)]  # The first names the thread.
    return tuple(references)


def _classify(mail: Part) -> AutomaticKind:
    is_report = mail.get_keyword("content-type") == "multipart/report"
    report_type = mail.parameters.get("report-type", "delivery-status").lower()
    precedences = {mail.get_keyword("precedence"), mail.get_keyword("x-precedence")}
    if (
        (is_report and "delivery-status" in report_type)
        or any(part.media_type == "message/delivery-status" for part in mail.children)
        or "x-failed-recipients" in mail.headers
        or _DAEMON.search(mail.get_header("from"))
    ):
        return "bounce"
    if any(name in mail.headers for name in _LIST_HEADERS) or "list" in precedences:
        return "list"
    suppressed = mail.get_header("x-auto-response-suppress").lower()
    if (
        is_report
        or mail.get_keyword("auto-submitted") not in ("", "no")
        or any(name in mail.headers for name in _AUTOMATIC_HEADERS)
        or precedences & {"auto_reply", "junk"}
        or mail.get_keyword("x-apple-action") == "vacation"
        or re.search(r"\b(?:all|autoreply)\b", suppressed)
    ):
        return "automatic reply"
    if mail.get_header("return-path").replace(" ", "") == "<>":
        return "bounce"
    return "list" if "bulk" in precedences else ""


def _fails_authentication(header: str) -> bool:
    # The header repeats the sender's own words. A failure counts wherever it stands, so that they
    # cannot hide it, and a pass counts only outside comments and quoted strings.
    if _DMARC_FAILURE.search(header):
        return True
    tokens = (token for token in split_tokens(header.lower()) if token[0] not in '("<')
    results = _AUTHENTICATION_RESULT.findall(clean_line("".join(tokens)))
    verdicts = {verdict for _, verdict in results}
    return "pass" not in verdicts and bool(verdicts & {"fail", "softfail", "hardfail"})
