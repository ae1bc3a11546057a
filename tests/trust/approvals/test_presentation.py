"""The fields of an approval are shown so that no value hides, imitates or displaces another."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.interfaces.formatting.approvals import format_call_rows
from peer.interfaces.formatting.terminal import display_width
from peer.trust.approvals.presentation import (
    escape_name,
    escape_value,
    format_editable,
    parse_assignments,
    parse_edit,
)
from peer.trust.approvals.store import Approval

PIECES = (
    *("\n", "\r\n", "\r", "\t", "\u2028", "\x85", "\x1b[2J", "\u202e", "\u200b", "\0", "\xa0"),
    *("amount: 5", "amount", ": ", '"', " " * 16, " " * 70, "x" * 60, "漢" * 30, "\n" * 50),
)
TEXTS = st.lists(st.sampled_from(PIECES), max_size=10).map("".join)


def render(fields: dict[str, Any], *, is_full: bool = False) -> tuple[list[str], bool]:
    approval = Approval("id", "call", "", "", text="POST /refunds on shop", fields=fields)
    return format_call_rows(approval, 76, is_full=is_full)


@given(st.dictionaries(TEXTS, TEXTS | st.lists(TEXTS, max_size=2), max_size=4), st.booleans())
def test_no_name_or_value_imitates_a_field_or_leaves_the_screen(
    others: dict[str, Any], is_full: bool
) -> None:
    """ASK-40."""
    rows, _ = render(others | {"amount": 999}, is_full=is_full)
    assert [row for row in rows if row.startswith("amount:")] == ["amount: 999"]
    assert all(row.isprintable() and display_width(row) <= 76 for row in rows)


@pytest.mark.parametrize(
    "padding",
    [
        {"note": "line\n" * 2_000},
        {"note": ". " * 7_000},
        {"note": ["a@example.org"] * 900},
        {"n" * 7_000: 1},
        {f"note{number}": "line\n" * 20 for number in range(49)},
        {f"{number}{'n' * 150}": 1 for number in range(49)},
    ],
)
def test_padding_is_folded_and_keeps_a_short_field_at_the_top(padding: dict[str, Any]) -> None:
    """ASK-40."""
    fields = padding | {"amount": 999} | {f"z{name}": value for name, value in padding.items()}
    rows, is_folded = render(fields)
    assert (rows[1], is_folded) == ("amount: 999", True)
    assert len(rows) < 40 + 4 * len(fields)
    assert render(fields, is_full=True)[1] is False


def test_text_keeps_its_lines_and_counts_its_blank_space() -> None:
    text = "Dear Ann,\r\n\r\nthe key is\r\n" + "\n" * 500 + " " * 5_000 + "here."
    rows, is_folded = render({"text": text})
    lines = ["Dear Ann,", "", "the key is", "<500 blank lines>", "<5000 spaces>here."]
    assert ([row[4:] for row in rows[2:]], is_folded) == (lines, False)


@pytest.mark.parametrize(
    "lookalike",
    ["p\u0430y@a.org", "pay@\uff41.org", "pay@a.org ", "pay@a.org\n", "pay\ufe0f@a.org"],
)
def test_lookalike_name_or_value_is_shown_in_ascii(lookalike: str) -> None:
    """ASK-40."""
    for shown in (escape_name(lookalike), *escape_value(lookalike)):
        assert shown.isascii()
        assert shown.strip() != "pay@a.org"


@pytest.mark.parametrize("text", ["Größe 5 m²", "Привет, Ann", "東京2027年", "❤️ 👩‍👧"])
def test_ordinary_text_is_not_escaped(text: str) -> None:
    assert escape_value(text) == [text]


@pytest.mark.parametrize(("value", "text"), [(None, "null"), (True, "true"), (["a"], '["a"]')])
def test_text_is_distinguished_from_another_type(value: Any, text: str) -> None:
    assert escape_value(value) != escape_value(text)


@given(TEXTS)
def test_value_that_a_browser_returns_untouched_is_no_correction(text: str) -> None:
    assert parse_edit(text, format_editable(text).replace("\n", "\r\n")) is None


def test_edit_keeps_the_line_ends_and_invisible_characters_that_it_leaves_alone() -> None:
    text = "a\u200cb\r\nfour\xa0pm"
    edited = format_editable(text).replace("four", "three")
    assert parse_edit(text, edited) == text.replace("four", "three")


def test_name_and_value_of_an_assignment_may_contain_an_equals_sign() -> None:
    corrections = parse_assignments({"a": 1, "b=c": 2}, ["a=x=y", "b=c=3"])
    assert corrections == {"a": "x=y", "b=c": "3"}


def test_rare_latin_letter_is_escaped_only_in_an_address() -> None:
    """ASK-40."""
    assert escape_value("bob@\u0261mail.com") == ["bob@<261>mail.com"]
    assert escape_value("https://g\u0131thub.com") == ["https://g<131>thub.com"]
    assert escape_value("Y\u0131lmaz") == ["Y\u0131lmaz"]
