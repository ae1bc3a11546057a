"""Composed mail is 7-bit, and the standard library reads back what was put in."""

from __future__ import annotations

import email
import email.policy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.agents.connections.mailbox.composing import MAX_REFERENCES, compose_mail
from peer.agents.connections.mailbox.parsing import MailFile, parse_mail
from soma_protocol.errors import UsageError

DEFAULTS: dict[str, Any] = {
    "sender": "bookings@example.org",
    "to": ["guest@example.com"],
    "subject": "May",
    "text": "Hello",
    "message_id": "<ours@example.org>",
    "now_ms": 1_799_000_000_000,
}


def compose_and_read(**arguments) -> Any:
    data = compose_mail(**DEFAULTS | arguments)
    assert data.isascii()
    assert all(len(line) <= 998 and b"\n" not in line for line in data.split(b"\r\n"))
    return email.message_from_bytes(data.replace(b"\r\n", b"\n"), policy=email.policy.default)


@given(
    subject=st.text(st.characters(categories=["L", "N", "P", "S"]), min_size=1, max_size=200),
    text=st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\r")),
    name=st.text(st.characters(categories=["L", "N"]), min_size=1, max_size=130),
    data=st.binary(),
)
def test_content_survives(subject, text, name, data):
    mail = compose_and_read(subject=subject, text=text, files=[MailFile(f"{name}.pdf", data)])
    (file,) = mail.iter_attachments()
    assert mail["Subject"] == subject
    assert mail.get_body().get_content() == text.removesuffix("\n") + "\n"
    assert (file.get_filename(), file.get_content()) == (f"{name}.pdf", data)


def test_reply_names_its_thread_and_itself_even_with_long_ids():
    ids = [f"<{'x' * 150}{number}@example.com>" for number in range(30)]
    data = compose_mail(**DEFAULTS, in_reply_to=ids[-1], references=ids, cc=["b@example.com"])
    mail = parse_mail(data)
    assert mail.references == (ids[0], *ids[2 - MAX_REFERENCES :], mail.message_id)
    assert (mail.cc, mail.automatic) == (("b@example.com",), "")
    assert f"In-Reply-To: {ids[-1]}\r\n".encode() in data


@pytest.mark.parametrize(("parent", "mark"), [("<1@x>", "auto-replied"), ("", "auto-generated")])
def test_automatic_mail_is_marked(parent, mark):
    assert compose_and_read(in_reply_to=parent, is_automatic=True)["Auto-Submitted"] == mark


@pytest.mark.parametrize("subject", ["=?utf-8?q?a=0ABcc:_thief@example.net?=", "x" * 2_000])
def test_awkward_subject_arrives_as_it_was_approved(subject):
    assert compose_and_read(subject=subject)["Subject"] == subject


@pytest.mark.parametrize("line_break", ["\n", "\r", "\x85", "\u2028"])
@pytest.mark.parametrize(
    "name", ["sender", "to", "cc", "subject", "message_id", "in_reply_to", "references", "files"]
)
def test_header_in_an_argument_is_refused(name, line_break):
    text = f"<a@example.org>{line_break}Bcc: <thief@example.net>"
    lists = {"to": [text], "cc": [text], "references": [text], "files": [MailFile(text, b"")]}
    change: dict[str, Any] = {name: lists.get(name, text)}
    with pytest.raises(UsageError):
        compose_mail(**DEFAULTS | change)
