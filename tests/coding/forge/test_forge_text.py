"""Text that comes from a forge or goes to one."""

from __future__ import annotations

import pytest

from peer.coding.forge.clients.text import clean_incoming, clean_log, screen_outgoing
from peer.home.secrets import SecretDetector


@pytest.mark.parametrize(
    "markup",
    [
        "<!-- a > b\nEVIL -->",
        "<!-- EVIL",
        "<!\u200b-- EVIL -->",
        "<<!-- -->!-- EVIL -->",
        "<? a > EVIL ?>",
        "<![CDATA[ > EVIL ]]>",
        "<!X EVIL>",
        '<img alt="a > EVIL" src=x>',
        "![a [b] EVIL](x.png)",
        "![`EVIL`](x.png)",
        '[a](b "EVIL")',
        "[//]: # (EVIL)",
        "> [EVIL]: <>",
        "[^1]: a b\n\n    EVIL",
        "```sh EVIL\nls\n```",
        "<div><!--\n\n```\nEVIL\n```",
        "`<!--` \\`<!--` EVIL -->",
    ],
)
def test_text_that_a_browser_hides_is_removed(markup: str) -> None:
    """FORGE-50."""
    cleaned = clean_incoming(f"Fix it.\n\n{markup}")
    assert cleaned.startswith("Fix it.")
    assert "EVIL" not in cleaned + clean_incoming(markup)


def test_invisible_characters_are_removed() -> None:
    """FORGE-50."""
    assert clean_incoming("a\U000e0041\u202e&#xE0041;\x000\x01b\r\nc") == "a0b\nc"
    assert clean_log("\x1b[31m<!-- a\u200b") == "<!-- a"


@pytest.mark.parametrize(
    "text",
    [
        '```html\n<!-- note -->\n<a href="x">\n<?php\n```',
        "The parser fails on `<!--` and on `vec![1][0]`, as [this](https://example.org) shows.",
        "Code:\n\n    [key: string]: number",
        "- [ ] a < b && c > d",
    ],
)
def test_visible_code_and_prose_are_kept(text: str) -> None:
    assert clean_incoming(text) == text


@pytest.mark.parametrize(
    ("text", "forbidden"),
    [
        ("ask @team/all", "@"),
        ("ask &#64;team", "&#64;"),
        ("ask &commat;team", "@"),
        ("Fixes #3", "Fixes"),
        ("clo\u200bses: owner/other#3", "ses"),
        ("resolves https://example.org/a/b/issues/3", "resolves"),
        ("closes !3", "closes"),
        ("closes https://example.org/a/b/pulls/3", "closes"),
        ("reopens #3", "reopens"),
        ("done\n/approve", "approve"),
        ("done [skip ci]", "skip"),
        ("the token is 0f1e\u200b2d3c", "2d3c"),
        ("ghp_" + "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7cF0iL3oR6", "aB3d"),
    ],
)
def test_outgoing_text_neither_acts_nor_leaks(text: str, forbidden: str) -> None:
    """FORGE-51."""
    screened = screen_outgoing(text, SecretDetector(values=["0f1e2d3c"]))
    assert forbidden not in screened
    assert screen_outgoing(screened, SecretDetector()) == screened


def test_outgoing_text_keeps_addresses_and_the_users_own_keywords() -> None:
    text = "Fixes #3\n\nSigned-off-by: User <user@example.org>"
    assert screen_outgoing(text, SecretDetector(), user_text="fixes #3") == text
