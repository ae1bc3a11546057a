"""Tests for the description of quarantined entries and the suggested remedies."""

from __future__ import annotations

from dataclasses import dataclass, replace

import pytest

from peer.kernel.mail.quarantine import describe_content, get_claimed_author, suggest_remedy
from peer.kernel.storage.mail.quarantine import QuarantineEntry
from soma_protocol import canonical
from soma_protocol.remote_text import RemoteText

LOCAL_ADDRESS = "scout@lab"


@dataclass(frozen=True)
class Entry:
    """A builder for quarantine entries with default values."""

    file: str = "peers/scout/inbox/core.abcdefgh.1.page"
    rule: str = "PAGE-4"
    author: str | None = "core@lab"
    data: bytes = b"x"
    size: int = -1
    item: str | None = None

    @property
    def stored(self) -> QuarantineEntry:
        size = len(self.data) if self.size < 0 else self.size
        return QuarantineEntry(
            7,
            self.file,
            self.author,
            self.rule,
            RemoteText("because", None),
            size,
            self.data,
            self.item,
            0,
            1,
        )


PAGE = canonical.encode(
    {"signed": {"type": "soma/page/1", "author": "core@lab", "audience": "all", "seq": 3}}
)
DESCRIPTIONS = [
    (b"", "an empty file"),
    (bytes(9), "only NUL bytes, as some drives leave after a power cut"),
    (b"half of", "bytes that begin with half of"),
    (b"x" * 99, "bytes that begin with " + "x" * 60 + "…"),
    (b"\xff\x00", "bytes that begin with \\xff\x00"),
    (b"[1]", "JSON, but not an object: list"),
    (b"{}", "JSON, but not a signed document, with no fields"),
    (b'{"b":1,"signed":7}', "JSON, but not a signed document, with the fields b, signed"),
    (b'{"kind":"poem"}', "an item of kind poem"),
    (PAGE, "claims to be soma/page/1: author core@lab, audience all, seq 3"),
    (b'{"signed":{"seq":true,"type":"soma/x/1"}}', "claims to be soma/x/1"),
]


@pytest.mark.parametrize(("data", "expected"), DESCRIPTIONS)
def test_describe_content_summarizes_each_type_of_quarantined_data(
    data: bytes, expected: str
) -> None:
    assert describe_content(Entry(data=data).stored) == expected


def test_describe_content_reports_when_quarantined_bytes_were_not_stored() -> None:
    assert describe_content(Entry(data=b"", rule="PAGE-13").stored) == "no content was stored"
    assert "512 bytes, discarded" in describe_content(Entry(data=b"", size=512).stored)


def test_describe_content_truncates_long_field_values() -> None:
    data = canonical.encode({"signed": {"type": "x" * 5_000, "author": "y" * 5_000}})
    assert len(describe_content(Entry(data=data).stored)) < 400


def test_authorless_quarantined_file_is_attributed_to_steward_or_unknown_by_its_path() -> None:
    assert get_claimed_author(Entry().stored) == "core@lab"
    assert (
        get_claimed_author(Entry(author=None, file="orders/0123456789abcdef.json").stored)
        == "a steward"
    )
    assert get_claimed_author(Entry(author=None, file="elsewhere").stored) == "an unknown author"


REMEDIES = [
    (Entry(), "core will resend the genuine page"),
    (Entry(file="peers/core/heartbeat.json", rule="HB-3"), "core will rewrite the file"),
    (Entry(rule="PAGE-11"), "`peer member admit core`, then run `peer message quarantine retry 7`"),
    (Entry(rule="RCPT-4"), "`peer member admit core`"),
    (Entry(rule="ENV-7"), "upgrade soma-network, then run `peer message quarantine retry 7`"),
    (Entry(rule="ITEM-2"), "core wrote an invalid item"),
    (Entry(rule="ACT-3", item="a"), "`peer doctor`, then run `peer message quarantine retry 7`"),
    (
        Entry(author=LOCAL_ADDRESS, file="peers/scout/outbox/feed/abcdefgh.1.page"),
        "in your own folder",
    ),
    (Entry(author=None, file="orders/0123456789abcdef.json"), "who can write to orders/"),
    (Entry(author=None, file="charter/1.roster.01234567.json"), "who can write to charter/"),
    (
        Entry(file="peers/core/heartbeat.json", rule="LAYOUT-9"),
        "`peer tick --as core` on its machine",
    ),
    (Entry(rule="PAGE-13"), "core will resend the genuine page"),
]


@pytest.mark.parametrize(("entry", "expected"), REMEDIES, ids=lambda value: str(value)[:60])
def test_suggested_remedy_matches_quarantine_rule_and_file_location(
    entry: Entry, expected: str
) -> None:
    assert expected in suggest_remedy(entry.stored, LOCAL_ADDRESS)
    assert "\n" not in suggest_remedy(replace(entry, rule="X-1").stored, LOCAL_ADDRESS)
