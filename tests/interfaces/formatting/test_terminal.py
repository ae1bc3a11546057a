"""Untrusted text cannot control a terminal or hide content, and wrapped rows fit."""

from __future__ import annotations

import json
import unicodedata

import orjson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.home.sanitize import escape_json, sanitize_text
from peer.interfaces.formatting.terminal import MIN_COLUMNS, display_width, pad_to_width, wrap_line

HOSTILE_TEXTS = (
    "\x1b[2J\x1b]0;title\x07",
    "a\rb",
    "a\x08b",
    "a\tb",
    "\x9b31m",
    "\u202egnp.exe",
    "a\u0600b",
    "a\U00013430b",
    "\u2066x\u2069",
    "zero\u200bwidth",
    "\ufeffbom",
    "soft\xadhyphen",
    "\u2028line",
    "\U000e0041tag",
    "\u115ffill",
    "\u3164",
    "\ud800",
    "a\u200db",
    "e" + "\u0301" * 50,
    "\x00",
    "\x7f",
    "\u061c",
    "\ufffb",
    "\u2800",
)
texts = st.text(
    st.characters() | st.sampled_from([c for text in HOSTILE_TEXTS for c in text if c != "\ud800"])
)


@pytest.mark.parametrize("text", HOSTILE_TEXTS)
def test_control_and_invisible_characters_become_visible_codes(text: str) -> None:
    sanitized = sanitize_text(text)
    assert "<" in sanitized or text == "a\tb"
    assert_terminal_safe(sanitized)


@pytest.mark.integration
@given(texts)
def test_sanitized_text_never_contains_control_characters(text: str) -> None:
    assert_terminal_safe(sanitize_text(text))


def assert_terminal_safe(sanitized: str) -> None:
    sanitized.encode()  # This raises for surrogates.
    for before, char in zip(" " + sanitized, sanitized, strict=False):
        assert char == "\n" or ord(char) >= 0x20, repr(char)
        assert not 0x7F <= ord(char) < 0xA0
        assert unicodedata.bidirectional(char) not in (
            "LRE",
            "RLE",
            "LRO",
            "RLO",
            "PDF",
            "LRI",
            "RLI",
            "FSI",
            "PDI",
        )
        if char == "\u200d":
            assert ord(before) > 0x2000, "only between emoji"
        assert char not in "\u200b\u200c\u200e\u200f\u2028\u2029\u2060\ufeff\u3164\u115f"
        assert not 0xE0000 <= ord(char) < 0xE1000


def test_ordinary_text_in_any_script_is_unchanged() -> None:
    for text in (
        "plain",
        "Grüße",
        "日本語です",
        "ภาษาไทย",
        "עברית",
        "العربية",
        "👩‍👩‍👧 ❤️ 🇩🇪",
        "é",
        "a\nb",
    ):
        assert sanitize_text(text) == text


def test_sanitizing_text_replaces_tabs_with_spaces() -> None:
    assert sanitize_text("a\tb") == "a       b"


@given(texts)
def test_escaped_json_decodes_to_original_text(text: str) -> None:
    try:
        document = orjson.dumps({"text": text}).decode()
    except TypeError:
        return
    escaped = escape_json(document)
    assert json.loads(escaped) == {"text": text}
    assert_terminal_safe(escaped)


def test_display_width_counts_wide_and_combining_characters() -> None:
    assert [display_width(t) for t in ("abc", "日本", "é", "e\u0301", "🙂", "ｱ", "")] == [
        3,
        4,
        1,
        1,
        2,
        1,
        0,
    ]
    assert pad_to_width("日本", 6) == "日本  "


@given(texts, st.integers(1, 120))
def test_wrapped_lines_fit_the_terminal_width_and_keep_all_text(text: str, columns: int) -> None:
    sanitized = sanitize_text(text.replace("\n", " "))
    rows = wrap_line(sanitized, columns)
    assert rows
    assert all(display_width(row) <= max(columns, MIN_COLUMNS) for row in rows)
    assert "".join(rows).replace(" ", "") == sanitized.replace(" ", "")


def test_wrap_line_prefers_breaking_at_spaces() -> None:
    assert wrap_line("the quick brown fox jumps over it", 20) == [
        "the quick brown fox",
        "jumps over it",
    ]
    assert wrap_line("x" * 45, 20) == ["x" * 20, "x" * 20, "x" * 5]
    assert wrap_line("日本語" * 7, 20) == ["日本語日本語日本語日", "本語日本語日本語日本", "語"]
    assert wrap_line("a " + "x" * 25 + " b", 20) == ["a", "x" * 20, "xxxxx b"]
    assert wrap_line("short", None) == ["short"]
    assert wrap_line("e\u0301" * 21, 20) == ["e\u0301" * 20, "e\u0301"]
    assert wrap_line(" " * 50, 20) == [""]
