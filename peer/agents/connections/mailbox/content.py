"""Turn the parts of a mail into one text and a list of files.

Inline text parts are joined in their order, and an enclosed mail is shown with its main headers.
Of alternative versions one text is shown, but the files of all are kept.
"""

from __future__ import annotations

import mimetypes
import re
from typing import NamedTuple

from peer.agents.connections.mailbox.cleaning import (
    clean_line,
    clean_text,
)
from peer.agents.connections.mailbox.headers import decode_words, parse_parameters
from peer.agents.connections.mailbox.html_text import convert_html
from peer.agents.connections.mailbox.parts import MESSAGE_TYPES, Part, decode_body
from peer.platform.encoding import decode_bytes

MAX_TEXT_CHARS = 200_000
MAX_TEXT_BYTES = 2_000_000  # Of all text parts together, including markup.
MAX_FILES = 100
MAX_FILE_NAME_BYTES = 120
_MAX_PLACEHOLDER_CHARS = 400
_MAX_ENCLOSED_HEADER_CHARS = 1_000
_TEXT_TYPES = ("text/plain", "text/html", "text/enriched", "text/richtext", "text/markdown")
_REPORT_TYPES = (
    "message/delivery-status",
    "message/global-delivery-status",
    "message/disposition-notification",
    "message/feedback-report",
    "message/global-headers",
    "text/rfc822-headers",
)
_UNREADABLE_TYPES = {
    "multipart/encrypted": "The mail is encrypted, so its content cannot be read.",
    "application/pkcs7-mime": "The content is packed with S/MIME, which cannot be read.",
    "application/x-pkcs7-mime": "The content is packed with S/MIME, which cannot be read.",
    "application/ms-tnef": "A file is in Outlook's own format (TNEF), which is not unpacked.",
    "message/partial": "This is one piece of a mail that was split, and it is not joined.",
    "message/external-body": "A part is stored elsewhere, and it is not downloaded.",
}
_LONG_TEXT = "The text is too long, so its end is left out."
_CONTROL_CHARACTER = re.compile(r"[\x01-\x08\x0e-\x1a]")
_LINK = re.compile(r"<[^<>\s]*>")
_UNSAFE_IN_NAME = re.compile(r"""[<>:"|?*$`;&'!]""")
_DEVICE_NAME = re.compile(r"(?:con|prn|aux|nul|com\d|lpt\d)(?:\.|$)", re.IGNORECASE)


class MailFile(NamedTuple):
    """An attachment. In a parsed mail, its name is safe as a file name, and unique."""

    name: str
    data: bytes


def read_content(mail: Part, notices: list[str]) -> tuple[str, tuple[MailFile, ...]]:
    """Return a mail's text and attachments, and add a sentence to `notices` for each omission."""
    reader = _ContentReader(notices)
    text = reader.read(mail)
    if len(text) > MAX_TEXT_CHARS:
        notices.append(_LONG_TEXT)
    return text[:MAX_TEXT_CHARS], tuple(reader.files.values())


class _ContentReader:
    """The files of one mail by case-folded name, and the budget of its text."""

    def __init__(self, notices: list[str]) -> None:
        self.files: dict[str, MailFile] = {}
        self._notices = notices
        self._text_bytes_left = MAX_TEXT_BYTES

    def read(self, part: Part) -> str:
        if part.media_type in _UNREADABLE_TYPES:
            self._notices.append(_UNREADABLE_TYPES[part.media_type])
        if part.media_type == "multipart/alternative":
            return self._read_alternatives(part)
        if part.media_type.startswith("multipart/"):
            return "\n\n".join(filter(None, map(self.read, part.children)))
        if part.media_type in MESSAGE_TYPES:
            return "".join(map(self._read_enclosed_mail, part.children))
        disposition = parse_parameters(part.get_header("content-disposition"))
        name = decode_words(disposition.get("filename") or part.parameters.get("name", ""))
        data = decode_body(part, self._notices)
        is_inline = part.get_keyword("content-disposition") != "attachment"
        is_text = is_inline and part.media_type in _TEXT_TYPES
        if part.media_type in _REPORT_TYPES or (is_text and not name):
            return self._read_text(part, data)
        self._add_file(name, part.media_type, data)
        return self._read_text(part, data) if is_text else ""

    def _read_alternatives(self, part: Part) -> str:
        """Return the plainest version, unless it only stands in for a much longer one."""
        children = sorted(part.children, key=lambda child: child.media_type != "text/plain")
        text = ""
        for child in children:
            if len(text) > _MAX_PLACEHOLDER_CHARS and child.media_type == "text/html":
                continue
            version = self.read(child)
            is_much_longer = len(_LINK.sub("", version)) > 2 * len(text)
            if not text or (len(text) <= _MAX_PLACEHOLDER_CHARS and is_much_longer):
                text = version
        return text

    def _read_enclosed_mail(self, mail: Part) -> str:
        lines = ["---------- Attached mail ----------"]
        for name in ("From", "Date", "Subject", "To", "Cc"):
            if value := decode_words(mail.get_header(name.lower())):
                is_long = len(value) > _MAX_ENCLOSED_HEADER_CHARS
                lines.append(f"{name}: {value[:_MAX_ENCLOSED_HEADER_CHARS]}{'…' * is_long}")
        return "\n".join([*lines, "", self.read(mail)]).rstrip()

    def _read_text(self, part: Part, data: bytes) -> str:
        if is_cut := len(data) > self._text_bytes_left:
            self._notices.append(_LONG_TEXT)
            data = data[: self._text_bytes_left]
        self._text_bytes_left -= len(data)
        is_html = part.media_type == "text/html"
        decoded = decode_bytes(data, part.parameters.get("charset", ""), is_cut=is_cut)
        text = decoded.text
        if "\0" in text and len(_CONTROL_CHARACTER.findall(text)) > 10 + len(text) // 20:
            self._notices.append("A text part holds binary data, so it is not shown.")
            return ""
        if decoded.remark:
            self._notices.append("The text's charset is unclear, so some characters may be wrong.")
        text = clean_text(text)
        if is_html:
            text = clean_text(convert_html(text))
        elif part.parameters.get("format", "").lower() == "flowed":
            text = _unwrap_flowed(text, part.parameters.get("delsp", "").lower() == "yes")
        return text.rstrip().lstrip("\n")

    def _add_file(self, name: str, media_type: str, data: bytes) -> None:
        if len(self.files) >= MAX_FILES:
            self._notices.append(f"Only the first {MAX_FILES} attachments are kept.")
            return
        stem, suffix = _split_file_name(name, media_type)
        name, number = stem + suffix, 1
        while name.casefold() in self.files:
            number += 1
            name = f"{stem}-{number}{suffix}"
        self.files[name.casefold()] = MailFile(name, data)


def _split_file_name(name: str, media_type: str) -> tuple[str, str]:
    """Return the stem and suffix of a name that is no path, option, hidden file or device."""
    name = _UNSAFE_IN_NAME.sub("_", clean_line(name).replace("\\", "/").rpartition("/")[2])
    name = name.lstrip(".-~ ").rstrip(". ")
    if not name:
        return "attachment", mimetypes.guess_extension(media_type) or ".bin"
    if _DEVICE_NAME.match(name):
        name = f"_{name}"
    stem, dot, extension = name.rpartition(".")
    if not dot or len(extension) > 10:
        stem, dot, extension = name, "", ""
    stem = stem.encode()[:MAX_FILE_NAME_BYTES].decode(errors="ignore").rstrip(". ")
    return stem, dot + extension


def _unwrap_flowed(text: str, deletes_space: bool) -> str:
    """Join the lines that the sender's program has wrapped (RFC 3676)."""
    pieces: list[str] = []
    open_depth = None  # The quote depth of a paragraph that continues.
    for line in text.split("\n"):
        content = line.lstrip(">")
        depth = len(line) - len(content)
        content = content.removeprefix(" ")
        if depth != open_depth or content == "-- ":
            pieces.append("\n" + ">" * depth + " " * bool(depth and content))
        is_wrapped = content.endswith(" ") and content != "-- "
        pieces.append(content[:-1] if is_wrapped and deletes_space else content)
        open_depth = depth if is_wrapped else None
    return "".join(pieces)
